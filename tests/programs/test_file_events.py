"""Tests the decoding of audit events about files, and the code that relies on it.

An *observer* is a part of PyBOINC that watches a program's file operations through an audit hook.
The simulator's guard is one of them: it keeps a simulated program from changing the user's
real files.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from disks import file_touches
from source import IMPORT_PATH

from pyboinc import file_events

HOOKS: list[Callable] = []


@pytest.fixture(scope="module", autouse=True)
def _audit_hook() -> None:
    """Install one audit hook that calls the functions in HOOKS, as hooks can't be removed again."""

    def dispatch(name: str, arguments: tuple) -> None:
        for hook in HOOKS:
            hook(name, arguments)

    sys.addaudithook(dispatch)


@contextmanager
def hooked(hook: Callable) -> Iterator[None]:
    """Call *hook* for each audit event in the ``with`` block."""
    HOOKS.append(hook)
    try:
        yield
    finally:
        HOOKS.clear()


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """An empty file whose name needs escaping in a URI."""
    path = tmp_path / "home" / "app" / "100% of é?.db"
    path.parent.mkdir(parents=True)
    path.touch()
    return path


@pytest.mark.parametrize("observer", file_touches.CHECKS)
def test_observer_handles_every_way_to_touch_a_file(tmp_path: Path, observer: str) -> None:
    """``file_touches.py`` runs as a script, and prints nothing unless it finds a problem."""
    command = [sys.executable, "-m", file_touches.__name__, observer, str(tmp_path)]
    # The script forks, which is only safe if numpy has not started any threads.
    environment = {**os.environ, "OPENBLAS_NUM_THREADS": "1", "PYTHONPATH": IMPORT_PATH}
    process = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert (process.stdout.splitlines(), process.returncode) == ([], 0), process.stderr


@pytest.mark.parametrize("address", ["", ":memory:", "file::memory:", "file:name?mode=memory"])
def test_database_in_memory_is_no_file(address: str) -> None:
    assert file_events.decode("sqlite3.connect", (address,)) is None
