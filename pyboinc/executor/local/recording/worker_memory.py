"""Makes each call depend on everything that its worker process has read before.

A call that takes its data from a cache in memory opens no file, but its result still depends on
that file.  Any library may have such a cache, so all of a process's earlier reads count.

Storing them with each result would take quadratic space.  They are saved once instead, as a linked
list of files in the job directory.  Each file, or *link*, is named by its digest, and has some new
reads and the name of the link before it.  A result holds only the name of the last link.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from pyboinc.executor.call_reads import (
    EARLIER_READS,
    UNKNOWN,
    Dependency,
    Reads,
    as_record,
    reads_in,
)
from pyboinc.jobs.jobdir.paths import PARTS_DIRECTORY
from pyboinc.jobs.state_names import STATE_DIRECTORY
from pyboinc.reuse.keys.hashing import digest
from pyboinc.reuse.record import ReadKind


class WorkerMemory:
    """The reads of the calls that this process has run in *job_directory*."""

    def __init__(self, job_directory: str) -> None:
        self._job_directory = job_directory
        self._known: set[tuple[Dependency, str]] = set()
        self._unsaved: list[Reads] = []  # what goes into the next link
        self._last_link = ""  # empty until the first link is saved

    def keep(self, reads: Reads) -> None:
        """Make all calls that end from now on depend on *reads*."""
        if new_reads := dict(read for read in reads.items() if read not in self._known):
            self._known.update(new_reads.items())
            self._unsaved.append(new_reads)

    def end_call(self, reads: Reads) -> Reads:
        """Return the one dependency that stands for all reads before this call.

        The call's own *reads* are kept for later calls.
        """
        if not (reads or self._known):
            return {}
        if self._unsaved:
            self._save_link()
        self.keep(reads)  # saved only if another call follows
        return {EARLIER_READS: self._last_link}

    def _save_link(self) -> None:
        data = json.dumps([self._last_link, list(map(as_record, self._unsaved))]).encode()
        self._last_link = digest(data).hex()
        self._unsaved = []
        path = _path_of(self._job_directory, self._last_link)
        with suppress(OSError):  # without the file, the results that name it are recomputed
            os.makedirs(path.parent, exist_ok=True)
            path.write_bytes(data)


def load_link(job_directory: str, name: str) -> tuple[str, list[Reads]]:
    """Return the name of the link before *name* ("" for the first), and this link's reads.

    The reads are a list, because a file may have been read in several states.  A link that is
    missing or damaged has a read that always counts as changed.
    """
    try:
        previous, records = json.loads(_path_of(job_directory, name).read_bytes())
    except (OSError, ValueError):
        return "", [{Dependency(ReadKind.UNKNOWN, "what a worker had read"): UNKNOWN}]
    # Earlier releases stored pairs of a name and a state.
    records = [record if isinstance(record, dict) else dict([record]) for record in records]
    return previous, list(map(reads_in, records))


def _path_of(job_directory: str, name: str) -> Path:
    return Path(job_directory, STATE_DIRECTORY, PARTS_DIRECTORY, "reads", name)
