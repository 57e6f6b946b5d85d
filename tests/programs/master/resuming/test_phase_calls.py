"""Tests that a resumed run has the calls and variables of the current edition, in every phase.

A resumed master reuses the calls that it has recorded, and restores the variables that
``make_calls`` had set.  Here that variable is the list ``notes``.  ``run`` runs a master as if in a
new process.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path
from threading import Lock

import pytest
from fakes import scripted
from fakes.scripted import run

from pyboinc import pyboinc_call, pyboinc_master
from pyboinc.errors import CheckpointMismatch
from pyboinc.reuse.program_files import PROGRAM_FILES
from pyboinc.reuse.variables import reachable_variables


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A job directory with two slaves, whose jobs go to the fake project in ``scripted``."""
    # Only for speed: each run repeats this lookup for every module that pytest has imported.
    monkeypatch.setattr(reachable_variables, "users_file", cache(reachable_variables.users_file))
    scripted.install(scripted.Project(), monkeypatch)
    return scripted.make_directory(tmp_path / "job", ["app_slave.py", "other_slave.py"])


def calls(slave: str, notes: list[object], note: object = "") -> Callable[[], None]:
    """Return a ``make_calls`` that appends *note* to *notes*, and calls *slave* once."""

    def make_calls() -> None:
        notes.append(note)
        pyboinc_call(slave, 0)

    return make_calls


def run_two_phases(directory: Path, notes: list[object], handled: list[int]) -> None:
    PROGRAM_FILES.forget()  # files that the test has read must not count as read by the master
    try:
        first = calls("app_slave.py", [])
        second = calls("other_slave.py", notes, "second")
        pyboinc_master(first, handled.append, backend="scripted", directory=directory)
        pyboinc_master(second, handled.append, directory=directory)
    finally:
        scripted.forget()


def test_variables_of_later_phase_are_restored(directory: Path) -> None:
    run_two_phases(directory, [], [])
    notes: list[object] = []
    run_two_phases(directory, notes, [])
    assert notes == ["second"]


def test_changed_slave_of_later_phase_stops_the_first(directory: Path) -> None:
    run_two_phases(directory, [], [])
    (directory / "other_slave.py").write_text("import pyboinc, json\n")
    handled: list[int] = []
    with pytest.raises(CheckpointMismatch):
        run_two_phases(directory, [], handled)
    assert handled == []


def test_unserializable_variable_is_set_again_without_warning(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for lock in (Lock(), Lock()):
        notes: list[object] = []
        run(directory, calls("app_slave.py", notes, lock), print)
        assert notes == [lock]
    assert "cannot restore" not in capsys.readouterr().err


def test_variables_of_new_edition_are_restored(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(directory, calls("app_slave.py", [], "old"), print)
    # Another command line counts as a changed program, so the master starts a new edition.
    monkeypatch.setattr(sys, "argv", ["app_master.py", "changed"])
    for _ in range(2):
        notes: list[object] = []
        run(directory, calls("app_slave.py", notes, "new"), print)
        assert notes == ["new"]
