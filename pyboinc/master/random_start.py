"""Lets a program that does not seed its random numbers draw the same ones in each run of a batch.

A program that goes on has the calls that it made before.  But it draws anew what it draws before
these, such as which people are in the test set, and its answer would be made of both.
"""

from __future__ import annotations

import json
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from pyboinc.config import typed_behind_program
from pyboinc.jobdir.kept_files import write_if_changed
from pyboinc.jobdir.previous import RANDOM_AT_START
from pyboinc.reuse.random_states import random_states, restore_random_states
from pyboinc.users_files import users_file

_WANT_OTHERS = "--fresh", "--keep-results", "PYBOINC_FRESH", "PYBOINC_KEEP_RESULTS"
"""Who sets one of these wants the calls of now, also if they are drawn at random."""

_first_states: dict[str, Any] = {}


def begin_as_before() -> None:
    """Give ``random`` and ``numpy.random`` the states with which the program first began.

    This is called when the program imports PyBOINC, and so before it draws.
    """
    program = Path(users_file(sys.modules["__main__"]))
    settings = {*typed_behind_program(), *os.environ}
    if program.name and settings.isdisjoint(_WANT_OTHERS):
        with suppress(KeyError):
            restore_random_states(_recorded_states(program.parent / ".pyboinc")[program.name])
    _first_states.clear()
    _first_states.update(random_states())


def record_first_states(state_folder: Path) -> None:
    """Record with which states this run of the program has begun."""
    program = Path(users_file(sys.modules["__main__"])).name
    if program and _first_states:
        states = _recorded_states(state_folder) | {program: _first_states}
        write_if_changed(state_folder / RANDOM_AT_START, json.dumps(states).encode())


def _recorded_states(state_folder: Path) -> dict[str, Any]:
    try:
        states: dict[str, Any] = json.loads((state_folder / RANDOM_AT_START).read_bytes())
    except (OSError, ValueError):
        return {}
    return states
