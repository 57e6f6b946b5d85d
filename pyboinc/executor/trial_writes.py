"""Records the real files that a pool's trials have written, as they do without private files.

Such a file is an output that has arrived early, and must not be taken for one of the user's inputs.
A resumed run makes no trial, so the paths are stored.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from pyboinc.jobdir.paths import JobPaths
from pyboinc.jobdir.text_log import TextLog


class TrialWrites:
    """The absolute paths that were recorded for *job_directory* when this is first used."""

    def __init__(self, job_directory: str) -> None:
        self._log = TextLog(JobPaths(Path(job_directory)).trial_writes)

    def __contains__(self, path: str) -> bool:
        return bool(self._log.get(path))

    def add(self, paths: Iterable[str]) -> None:
        for path in paths:
            self._log.set(path, "written")
