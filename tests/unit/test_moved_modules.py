"""The module names of earlier releases can be imported, unpickled and run."""

import pickle
import sys
from importlib import import_module
from importlib.util import find_spec
from inspect import ismodule

import pytest
from source import modules

from pyboinc.jobs.project import policy
from pyboinc.jobs.project.states import Outcome
from pyboinc.moved_modules import MOVED_MODULES, current_names
from pyboinc.reuse.keys import object_keys


def is_public_object(name, value):
    return not (name.startswith("_") or ismodule(value))  # a submodule has an alias of its own


def test_every_former_name_has_the_attributes_of_its_module():
    for former in MOVED_MODULES:
        current = import_module(current_names(f"pyboinc.{former}")[-1])
        public = [name for name, value in vars(current).items() if is_public_object(name, value)]
        alias = import_module(f"pyboinc.{former}")
        assert all(getattr(alias, name) is getattr(current, name) for name in public), former


def test_module_is_patched_through_its_former_name(monkeypatch):
    monkeypatch.setattr(import_module("pyboinc.project.policy"), "REQUEST_SECONDS", 1)
    assert policy.REQUEST_SECONDS == 1


def test_no_module_is_hidden_by_a_former_name():
    assert [module.name for module in modules() if current_names(module.name)] == []


def test_pickle_names_a_module_of_a_moved_package():
    assert pickle.loads(b"cpyboinc.project.states\nOutcome\n.") is Outcome


def test_former_names_are_left_to_an_archives_own_pyboinc(monkeypatch):
    monkeypatch.delitem(sys.modules, "pyboinc.moved_modules")  # as slave/calls/begin.py does
    monkeypatch.delitem(sys.modules, "pyboinc.slave.calls.call_files", raising=False)
    assert find_spec("pyboinc.slave.calls.call_files") is None


def test_key_of_a_function_is_that_of_earlier_releases():
    """Its pickle has the module of a helper.  Keys also depend on the version of Python."""
    assert b"pyboinc.reuse.object_keys" in pickle.dumps(object_keys._token)


def test_missing_module_of_a_moved_package_is_not_found():
    with pytest.raises(ModuleNotFoundError, match="pyboinc.project.missing"):
        import_module("pyboinc.project.missing")
