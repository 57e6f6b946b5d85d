"""Passes options to the processes of a *trial*, a local test run of calls meant for hosts.

The local run starts from a fork of the program that was made before the options were chosen, so
they are passed in a file.  The sandbox gets its options through the environment variables below.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from pyboinc.jobs.jobdir.archive_store import write_if_changed
from pyboinc.jobs.jobdir.paths import PARTS_DIRECTORY
from pyboinc.utils.filesystem import disk

BESIDE_LOCAL = "PYBOINC_TRIAL_BESIDE_LOCAL"
"""Set while the local run may be in progress too."""

HIDDEN_PROGRAM = "PYBOINC_SLOT_HIDDEN_PROGRAM"
"""The name of an external program that the sandbox must not find."""

READABLE_PATHS = "PYBOINC_TRIAL_READABLE_PATHS"
"""A JSON list of the user's paths that Python code in the sandbox may read."""

VISIBLE_PATHS = "PYBOINC_TRIAL_VISIBLE_PATHS"
"""If set, the user's files are hidden as on a host, except for the paths in this JSON list."""

IMPORT_ONLY = "PYBOINC_TRIAL_IMPORT_ONLY"
"""If set, the sandbox exits after importing the script, before it runs any call."""


class TrialOptions(NamedTuple):
    """The options of a trial's local run."""

    directories: Sequence[str]
    """The directories in which the trial's writes are kept private."""
    seconds: int
    """After this time, the trial is interrupted; 0 for never."""
    awaited_symptom: str = ""
    """The identity of a symptom that also interrupts the trial; see ``trial_symptoms.py``."""

    def save(self, state_directory: str) -> None:
        path = _path_in(state_directory)
        disk.make_directory(path.parent)
        write_if_changed(path, json.dumps(self).encode())

    @classmethod
    def load(cls, state_directory: str) -> TrialOptions:
        return cls(*json.loads(_path_in(state_directory).read_bytes()))


def _path_in(state_directory: str) -> Path:
    return Path(state_directory, PARTS_DIRECTORY, "trial")
