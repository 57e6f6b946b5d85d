"""Runs pools whose calls use a lock, a shared variable or a manager's proxy, which hosts lack.

The quick tests are in ``test_unsendable_objects.py``.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from pools.served_pools import run
from runs.masters import Workdir

GLOBALS = """
import multiprocessing, sys
from pyboinc import ProcessPoolExecutor

lock = multiprocessing.Lock()

def locked(x):
    with lock:
        return x

def counted(x):
    return counter.value + x

def stored(x):
    return table.get(x)

def looked_up(mapping):
    return mapping.get(1)

if __name__ == "__main__":
    counter = multiprocessing.Value("i", 5)
    with multiprocessing.Manager() as manager:
        table = manager.dict()
        with ProcessPoolExecutor(SETTINGS) as pool:
            future = pool.submit(CALL)
            print(future.exception() or future.result())
"""


def outcome_of(call: str, directory: Path, settings: str = "", code: int = 2) -> tuple[str, str]:
    """Submit one *call* of the script above; return its result or error, and the stderr."""
    script = GLOBALS.replace("CALL", call).replace("SETTINGS", settings)
    ran = run(Workdir(directory, {"fit.py": script}), "fit.py", code=code)
    return ran.stdout, ran.stderr


def test_lock_that_hosts_create_by_importing_the_script_only_warns(tmp_path: Path) -> None:
    result, stderr = outcome_of("locked, 3", tmp_path, code=0)
    assert result == "3\n"
    assert "the variable lock is a multiprocessing Lock" in stderr
    assert "each job creates its own" in stderr


def test_shared_variable_that_hosts_lack_is_named(tmp_path: Path) -> None:
    error, stderr = outcome_of("counted, 3", tmp_path, code=0)
    assert error == "name 'counter' is not defined\n"
    assert "the variable counter is a multiprocessing Value" in stderr


@pytest.mark.parametrize(
    ("call", "settings", "place"),
    [
        ("stored, 3", "", "the variable table"),
        ("looked_up, table", "", "argument 1 of looked_up()"),
        ("abs, 3", "initializer=looked_up, initargs=(table,)", "initializer argument 1"),
    ],
)
def test_proxy_of_a_manager_is_named(tmp_path: Path, call: str, settings: str, place: str) -> None:
    error, _ = outcome_of(call, tmp_path, settings)
    assert f"{place} is a multiprocessing manager's DictProxy" in error
    assert "Traceback" not in error
