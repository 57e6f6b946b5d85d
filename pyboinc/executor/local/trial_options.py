"""Tells the process of a local trial how to run it.

That process starts from the program copy, which is older than the calls that it is to try.  So the
options are passed in a file.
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
"""The environment variable that is set for a sandbox while the local trial may be running too."""

HIDDEN_PROGRAM = "PYBOINC_SLOT_HIDDEN_PROGRAM"
"""The environment variable with the name of a program that a sandbox is to lack."""

READABLE_PATHS = "PYBOINC_TRIAL_READABLE_PATHS"
"""The variable with a JSON list of the user's paths that a sandbox's Python code may read."""

VISIBLE_PATHS = "PYBOINC_TRIAL_VISIBLE_PATHS"
"""The variable that gives a sandbox a host's view of the files; a JSON list of the exceptions."""

IMPORT_ONLY = "PYBOINC_TRIAL_IMPORT_ONLY"
"""The environment variable that makes a sandbox exit before it runs any call."""


class TrialOptions(NamedTuple):
    directories: Sequence[str]
    """The directories that get overlays."""
    seconds: int
    """After this time, the trial is interrupted; 0 for never."""
    awaited_symptom: str = ""
    """The identity of a symptom at which it is interrupted too."""

    def save(self, state_directory: str) -> None:
        path = _path_in(state_directory)
        disk.make_directory(path.parent)
        write_if_changed(path, json.dumps(self).encode())

    @classmethod
    def load(cls, state_directory: str) -> TrialOptions:
        return cls(*json.loads(_path_in(state_directory).read_bytes()))


def _path_in(state_directory: str) -> Path:
    return Path(state_directory, PARTS_DIRECTORY, "trial")
