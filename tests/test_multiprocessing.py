"""Tests ``pyboinc.multiprocessing`` and ``pyboinc.concurrent``, which replace their namesakes."""

from __future__ import annotations

import concurrent.futures
import copy
import multiprocessing
import multiprocessing.pool
import pickle
import sys
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import served_pools
from masters import Workdir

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


@pytest.mark.slow
def test_pythons_own_executor_accepts_a_context() -> None:
    with concurrent.futures.ProcessPoolExecutor(1, mp.get_context("spawn")) as pool:
        assert pool.submit(abs, -1).result() == 1


GUARDED = """
import pyboinc.multiprocessing as mp
from pyboinc.multiprocessing import Pool, cpu_count

context = mp.get_context("spawn")

def square(number):
    assert mp.current_process().name and cpu_count() and context.get_start_method() == "spawn"
    return number * number

if __name__ == "__main__":
    mp.freeze_support()
    {setup}
    with {pool} as pool:
        print(isinstance(pool, mp.pool.Pool), sum(pool.map(square, range(4))))
"""

UNGUARDED = """
import pyboinc.multiprocessing as mp

def square(number):
    assert mp.current_process().name
    return number * number

{setup}
pool = {pool}
total = sum(pool.map(square, range(4)))
print(isinstance(pool, mp.pool.Pool), total)
with open("ends.txt", "a") as file:
    file.write("end")
"""

SCRIPTS = {
    "module": GUARDED.format(setup="", pool="mp.Pool(min(2, mp.cpu_count()))"),
    "start method": GUARDED.format(setup="mp.set_start_method('spawn')", pool="Pool(1)"),
    "context": GUARDED.format(setup="", pool="context.Pool(1)"),
    "unguarded": UNGUARDED.format(setup="", pool="mp.Pool(1)"),
    "unguarded context": UNGUARDED.format(setup="", pool="mp.get_context('spawn').Pool(1)"),
    # The pool starts a new interpreter instead of a fork, which loads the context first.
    "unguarded, unsafe to fork": UNGUARDED.format(
        setup="from pyboinc.executor.local import program_copy as c; c._is_fork_unsafe = bool",
        pool="mp.pool.Pool(1, context=mp.get_context('fork'))",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("script", [name for name in SCRIPTS if name != "unguarded context"])
def test_script_runs_locally_without_warnings(tmp_path: Path, script: str) -> None:
    """As with Python's pools, local workers that are spawned need a main guard."""
    workdir = Workdir(tmp_path, {"app.py": SCRIPTS[script]})
    ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
    assert (ran.code, ran.stdout, served_pools.stderr_messages(ran)) == (0, "True 14\n", [])
    assert "4 of 4 handled" in ran.stderr
    if script.startswith("unguarded"):
        assert (workdir / "ends.txt").read_text() == "end"


@pytest.mark.slow
@pytest.mark.parametrize("script", ["context", "unguarded", "unguarded context"])
def test_script_runs_on_hosts(tmp_path: Path, script: str) -> None:
    ran = served_pools.run(Workdir(tmp_path, {"app.py": SCRIPTS[script]}), "app.py")
    assert ran.stdout == "True 14\n"
    assert "4 of 4 handled" in ran.stderr
    assert "warning" not in ran.stderr


@pytest.mark.slow
@pytest.mark.parametrize("script", ["context", "unguarded"])
def test_script_passes_a_simulation(tmp_path: Path, script: str) -> None:
    workdir = Workdir(tmp_path, {"app.py": SCRIPTS[script]})
    command = [sys.executable, "-m", "pyboinc", "simulate", "app.py", "--strict"]
    ran = workdir.run(command=[*command, "--select=baseline,portability"])
    assert ran.code == 0, ran


@pytest.mark.slow
def test_script_keeps_a_flag_that_it_parses_before_it_makes_a_pool(tmp_path: Path) -> None:
    setup = (
        "import argparse; parser = argparse.ArgumentParser(); parser.add_argument('--seed'); "
        "parser.parse_args()"
    )
    workdir = Workdir(tmp_path, {"app.py": UNGUARDED.format(setup=setup, pool="mp.Pool(1)")})
    command = [sys.executable, "app.py", "--seed", "mustard"]
    ran = workdir.run(command=command, environ={"PYBOINC_BACKEND": "local"})
    assert (ran.code, ran.stdout) == (0, "True 14\n"), ran
