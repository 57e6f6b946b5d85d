"""Stored pickles and keys name some classes and functions by modules that no longer exist."""

import pickle

import pytest

from pyboinc.executor import pickles
from pyboinc.reuse.keys import object_keys


@pytest.mark.parametrize(("module", "name"), pickles._MOVED_CLASSES)
def test_moved_class_is_loaded(module, name):
    assert pickles.loads(f"c{module}\n{name}\n.".encode()).__name__ == name


def test_key_of_a_function_has_the_stored_name_of_its_helper():
    assert b"pyboinc.reuse.object_keys" in pickle.dumps(object_keys._token)
