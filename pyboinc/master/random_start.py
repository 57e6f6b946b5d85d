"""Makes an unseeded program draw the same random numbers in every run of a batch.

A resumed program keeps its recorded calls but repeats any draws that precede them, such as the
choice of a test set.  Without this module, its answer would mix two different draws.
"""

from __future__ import annotations

import json
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from pyboinc.config import original_arguments
from pyboinc.jobdir.previous import RANDOM_AT_START_FILE
from pyboinc.jobdir.stored_files import write_if_changed
from pyboinc.reuse.random_states import random_states, restore_random_states
from pyboinc.users_files import users_file

_NEW_DRAW_SETTINGS = "--fresh", "--keep-results", "PYBOINC_FRESH", "PYBOINC_KEEP_RESULTS"
"""The flags and environment variables with which the user asks for new random draws."""

_first_states: dict[str, Any] = {}


def restore_first_states() -> None:
    """Restore ``random`` and ``numpy.random`` to their states at the program's first start.

    Called when the program imports PyBOINC, and therefore before it draws any numbers.
    """
    program = Path(users_file(sys.modules["__main__"]))
    settings = {*original_arguments(), *os.environ}
    if program.name and settings.isdisjoint(_NEW_DRAW_SETTINGS):
        with suppress(KeyError):
            restore_random_states(_recorded_states(program.parent / ".pyboinc")[program.name])
    _first_states.clear()
    _first_states.update(random_states())


def record_first_states(state_folder: Path) -> None:
    """Record the states of the random generators at the start of this run."""
    program = Path(users_file(sys.modules["__main__"])).name
    if program and _first_states:
        states = _recorded_states(state_folder) | {program: _first_states}
        write_if_changed(state_folder / RANDOM_AT_START_FILE, json.dumps(states).encode())


def _recorded_states(state_folder: Path) -> dict[str, Any]:
    try:
        states: dict[str, Any] = json.loads((state_folder / RANDOM_AT_START_FILE).read_bytes())
    except (OSError, ValueError):
        return {}
    return states
