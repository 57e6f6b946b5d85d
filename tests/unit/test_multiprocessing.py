"""Tests ``pyboinc.multiprocessing`` and ``pyboinc.concurrent``, which replace their namesakes."""

from __future__ import annotations

import copy
import multiprocessing
import multiprocessing.pool
import pickle
import sys
from importlib import import_module
from typing import Any
from unittest.mock import Mock

import pytest

import pyboinc
import pyboinc.multiprocessing as mp

METHODS = multiprocessing.get_all_start_methods()


@pytest.mark.parametrize(
    ("module", "own_names"),
    [
        ("multiprocessing", {"Pool", "get_context"}),
        ("multiprocessing.pool", {"Pool"}),
        ("concurrent.futures", {"ProcessPoolExecutor"}),
    ],
)
def test_only_the_names_that_lead_to_a_pool_differ_from_pythons(
    module: str, own_names: set[str]
) -> None:
    ours: dict[str, Any] = {}
    pythons: dict[str, Any] = {}
    exec(f"from pyboinc.{module} import *", ours)
    exec(f"from {module} import *", pythons)
    assert ours.keys() == pythons.keys()
    assert {name for name in ours if ours[name] is not pythons[name]} == own_names
    assert all(ours[name] is getattr(pyboinc, name) for name in own_names - {"get_context"})
    assert set(dir(import_module(f"pyboinc.{module}"))) >= ours.keys() - {"__builtins__"}


def test_result_classes_are_pythons() -> None:
    assert mp.pool.AsyncResult is multiprocessing.pool.AsyncResult


def test_submodule_is_imported_on_first_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "multiprocessing.dummy", raising=False)
    monkeypatch.delattr(multiprocessing, "dummy", raising=False)
    from pyboinc.multiprocessing import dummy

    assert dummy is sys.modules["multiprocessing.dummy"]


@pytest.mark.parametrize("name", ["Poool", "__wrapped__", "no.such", ""])
def test_unknown_name_is_an_attribute_error(name: str) -> None:
    assert not hasattr(mp, name)
    assert not hasattr(mp.pool, name)


@pytest.mark.parametrize("method", METHODS)
def test_pool_of_a_context_is_pyboincs_with_that_context(
    method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pyboinc, "Pool", pool_class := Mock())
    pool = mp.get_context(method).Pool(2, print, directory="results")
    assert pool is pool_class.return_value
    pool_class.assert_called_once_with(
        2, print, directory="results", context=multiprocessing.get_context(method)
    )


@pytest.mark.parametrize("method", METHODS)
def test_context_is_otherwise_like_pythons(method: str) -> None:
    ours, pythons = mp.get_context(method), multiprocessing.get_context(method)
    assert isinstance(ours, type(pythons))
    assert (ours.get_start_method(), ours.Process) == (method, pythons.Process)
    assert type(pythons).Pool is multiprocessing.context.BaseContext.Pool


@pytest.mark.parametrize("method", METHODS)
def test_every_way_to_a_context_leads_to_pyboincs(method: str) -> None:
    context = mp.get_context(method)
    assert context.get_context() is context
    assert mp.get_context("spawn").get_context(method) is context
    assert copy.deepcopy(context) is context
    assert pickle.loads(pickle.dumps(context)) is context


def test_unknown_start_method_is_refused_as_by_python() -> None:
    with pytest.raises(ValueError, match="cannot find context for 'teleport'"):
        mp.get_context("teleport")
