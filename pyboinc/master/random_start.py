"""Makes an unseeded program draw the same random numbers in every run of a batch.

A resumed program keeps its recorded calls but repeats any draws that precede them, such as the
choice of a test set.  Without this module, its answer would mix two different draws.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any

from pyboinc.config import original_arguments
from pyboinc.config.table import BY_NAME
from pyboinc.jobdir.previous import RANDOM_AT_START_FILE
from pyboinc.jobdir.stored_files import write_if_changed
from pyboinc.reuse.random_states import random_states, restore_random_states
from pyboinc.users_files import users_file

_NEW_DRAW_FLAGS = {"--fresh": "PYBOINC_FRESH", "--keep-results": "PYBOINC_KEEP_RESULTS"}
"""The flags with which the user asks for new random draws, and their environment variables."""

_initial_states: dict[str, Any] = {}


def restore_initial_random_states() -> None:
    """Restore ``random`` and ``numpy.random`` to their states at the program's first start.

    This runs when the program imports PyBOINC, before it draws any numbers.  What it will pass to
    ``pyboinc_master`` is still unknown, so only a job directory beside the program is found.
    """
    program = Path(users_file(sys.modules["__main__"]))
    if program.name and not _asks_for_new_draws():
        states = _recorded_states(program.parent / ".pyboinc").get(program.name)
        if states is not None:
            restore_random_states(states)
    _initial_states.clear()
    _initial_states.update(random_states())


def _asks_for_new_draws() -> bool:
    return any(
        flag in original_arguments() or _is_on(os.environ.get(variable, "0"))
        for flag, variable in _NEW_DRAW_FLAGS.items()
    )


def _is_on(text: str) -> bool:
    try:
        return bool(BY_NAME["fresh"].read(text))
    except ValueError:  # reported later, when the settings are loaded
        return False


def record_initial_random_states(state_directory: Path) -> None:
    """Record the states that the random generators had at the start of this run."""
    program = Path(users_file(sys.modules["__main__"])).name
    if program and _initial_states:
        states = _recorded_states(state_directory) | {program: _initial_states}
        write_if_changed(state_directory / RANDOM_AT_START_FILE, json.dumps(states).encode())


def _recorded_states(state_directory: Path) -> dict[str, Any]:
    try:
        states: dict[str, Any] = json.loads((state_directory / RANDOM_AT_START_FILE).read_bytes())
    except (OSError, ValueError):
        return {}
    return states
