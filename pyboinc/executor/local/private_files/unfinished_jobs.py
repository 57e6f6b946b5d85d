"""Preserves the private files of a job that crashed or was killed, such as a solver's restart file.

A job's private files are in the upper layers of its overlays.  These are kept in a scratch
directory, together with a file that describes the running job.

If the job dies, the job server moves both into a subdirectory.  If the job server is killed too,
they stay where they are.  The pool finds them in either place, and makes the job's changes to the
real files.

If a killed call has only appended to files, those appends are dropped, since the call is made
again.  If it has also written a whole file, all its changes are kept.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from pyboinc.executor.own_files import Change, ChangeCollector
from pyboinc.system.overlays import SCRATCH_MOUNT, Overlay

_JOB_FILE = "job"
"""The file that describes the running job.  Its first JSON line is
``[instance, start time, directories]``.  A line ``[path, size]`` follows for each file that the job
appends to."""


class UnfinishedJob(NamedTuple):
    """One attempt at the job with the number *sequence*, whose files are in *directory*.

    *roots* has the number of each overlay, and the user's directory that it covers.
    *append_offsets* has the original size of each file that the job appended to.
    """

    began_at: int
    sequence: int
    directory: Path
    roots: list[tuple[int, str]]
    append_offsets: dict[str, int]

    def changes(self) -> Iterator[Change]:
        """Yield the attempt's changes, except those that would overwrite a newer file."""
        directory = str(self.directory)
        collector = ChangeCollector(directory, self.append_offsets, mounted_at=directory)
        for position, root in self.roots:
            overlay = Overlay(position, root, f"{directory}/upper{position}", lower=root)
            if not os.path.isdir(overlay.upper):
                continue
            for change in collector.changes_in(overlay):
                path = f"{root}/{change.name}"
                is_newer = os.path.lexists(path) and os.lstat(path).st_ctime_ns > self.began_at
                if change.is_append or not is_newer:
                    yield change

    def forget(self) -> None:
        """Remove the description of this attempt, so that it is not found again."""
        (self.directory / _JOB_FILE).unlink()


def record_start(instance: str, overlays: Sequence[Overlay]) -> None:
    """In a job: describe the attempt named *instance*, so that its files are found if it dies."""
    roots = [(overlay.position, overlay.path) for overlay in overlays]
    _write_line([instance, time.time_ns(), roots], "w")


def record_append(path: str, size: int) -> None:
    """In a job: note that it appends to *path*, which has *size* bytes so far."""
    _write_line([path, size], "a")


def record_end() -> None:
    os.unlink(f"{SCRATCH_MOUNT}/{_JOB_FILE}")


def _write_line(fields: Sequence[object], mode: str) -> None:
    with open(f"{SCRATCH_MOUNT}/{_JOB_FILE}", mode, encoding="ascii") as file:
        file.write(json.dumps(fields) + "\n")


def set_aside(overlays: Sequence[Overlay]) -> None:
    """In the job server: move what a dead job wrote out of the upper layers."""
    directory = f"{SCRATCH_MOUNT}/unfinished-{time.time_ns()}"
    for overlay in overlays:
        upper = f"{directory}/upper{overlay.position}"
        os.makedirs(upper)
        for name in os.listdir(overlay.upper):
            with suppress(PermissionError):  # a directory that the call made read-only
                os.rename(f"{overlay.upper}/{name}", f"{upper}/{name}")
    with suppress(FileNotFoundError):
        os.rename(f"{SCRATCH_MOUNT}/{_JOB_FILE}", f"{directory}/{_JOB_FILE}")


def find_unfinished(scratch: Path, includes_running: bool) -> list[UnfinishedJob]:
    """Return the attempts that left files in *scratch*, oldest first.

    With *includes_running*, also return those that no job server has set aside.  They are either
    still running, or were killed together with their server.
    """
    files = [*scratch.glob(f"*/*/{_JOB_FILE}")]
    files += scratch.glob(f"*/{_JOB_FILE}") if includes_running else ()
    jobs = []
    for file in files:
        # A job may have been killed before it had written the first line of this file.
        with suppress(OSError, ValueError):
            lines = file.read_text("ascii").split("\n")[:-1]
            (instance, began_at, roots), *offsets = map(json.loads, lines)
            _, sequence, _ = instance.rsplit("_", 2)  # instances are named BATCH_SEQUENCE_NUMBER
            jobs.append(UnfinishedJob(began_at, int(sequence), file.parent, roots, dict(offsets)))
    return sorted(jobs)
