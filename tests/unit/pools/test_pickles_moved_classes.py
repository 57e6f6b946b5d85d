"""Stored pickles and keys name some classes and functions by modules that no longer exist."""

import pickle

import pytest

from pyboinc.pools import pickles
from pyboinc.pools.pool import Pool
from pyboinc.reuse.keys import object_keys

STORED_NAMES = [
    ("pyboinc.backends.attempts", "Attempt"),
    ("pyboinc.backends.jobs", "Job"),
    ("pyboinc.backend_api.attempts", "Attempt"),
    ("pyboinc.backend_api.jobs", "Failure"),
    ("pyboinc.executor.private_files.own_files", "Change"),
    ("pyboinc.worker.own_files", "Change"),
    ("pyboinc.executor.own_files", "Change"),
    ("pyboinc.executor.pickles", "load_call_with_objects"),
]


@pytest.mark.parametrize(("module", "name"), STORED_NAMES)
def test_moved_class_is_loaded(module, name):
    assert pickles.loads(f"c{module}\n{name}\n.".encode()).__name__ == name


def test_key_of_a_function_has_the_stored_name_of_its_helper():
    assert b"pyboinc.reuse.object_keys" in pickle.dumps(object_keys._token)


def test_key_has_the_stored_name_of_a_pool():
    assert object_keys.Dependencies().register(Pool) == "pyboinc.executor.pool:Pool"
