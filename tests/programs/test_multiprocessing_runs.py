"""Runs a script with ``pyboinc.multiprocessing`` locally, on hosts and in a simulation.

The quick tests are in ``test_multiprocessing.py``.
"""

from __future__ import annotations

import concurrent.futures
import sys
from pathlib import Path

import pytest
from pools import served_pools
from runs.masters import Workdir

import pyboinc.multiprocessing as mp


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
        setup="from pyboinc.pools.local import program_copy as c; c._is_fork_unsafe = bool",
        pool="mp.pool.Pool(1, context=mp.get_context('fork'))",
    ),
}


@pytest.mark.parametrize("script", [name for name in SCRIPTS if name != "unguarded context"])
def test_script_runs_locally_without_warnings(tmp_path: Path, script: str) -> None:
    """As with Python's pools, local workers that are spawned need a main guard."""
    workdir = Workdir(tmp_path, {"app.py": SCRIPTS[script]})
    ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
    assert (ran.code, ran.stdout, served_pools.stderr_messages(ran)) == (0, "True 14\n", [])
    assert "4 of 4 handled" in ran.stderr
    if script.startswith("unguarded"):
        assert (workdir / "ends.txt").read_text() == "end"


@pytest.mark.parametrize("script", ["context", "unguarded", "unguarded context"])
def test_script_runs_on_hosts(tmp_path: Path, script: str) -> None:
    ran = served_pools.run(Workdir(tmp_path, {"app.py": SCRIPTS[script]}), "app.py")
    assert ran.stdout == "True 14\n"
    assert "4 of 4 handled" in ran.stderr
    assert "warning" not in ran.stderr


@pytest.mark.parametrize("script", ["context", "unguarded"])
def test_script_passes_a_simulation(tmp_path: Path, script: str) -> None:
    workdir = Workdir(tmp_path, {"app.py": SCRIPTS[script]})
    command = [sys.executable, "-m", "pyboinc", "simulate", "app.py", "--strict"]
    ran = workdir.run(command=[*command, "--select=baseline,portability"])
    assert ran.code == 0, ran


def test_script_keeps_a_flag_that_it_parses_before_it_makes_a_pool(tmp_path: Path) -> None:
    setup = (
        "import argparse; parser = argparse.ArgumentParser(); parser.add_argument('--seed'); "
        "parser.parse_args()"
    )
    workdir = Workdir(tmp_path, {"app.py": UNGUARDED.format(setup=setup, pool="mp.Pool(1)")})
    command = [sys.executable, "app.py", "--seed", "mustard"]
    ran = workdir.run(command=command, environ={"PYBOINC_BACKEND": "local"})
    assert (ran.code, ran.stdout) == (0, "True 14\n"), ran
