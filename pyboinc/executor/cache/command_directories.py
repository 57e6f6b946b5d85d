"""Checks whether a directory in which a cached call started a subprocess has changed.

The subprocess may have listed that directory, so the call depends on its entries.  But hosts often
return output files to the same directory, and those must not invalidate the calls that made them.
So a new entry is ignored if it was returned

* by the same function, or
* by a later stage of the same run, provided that this function reads no returned files.

An entry that the current run has returned before it reaches the call is never ignored, since the
call could read it.

A *stage* is the calls of one function.
"""

from __future__ import annotations

import os
from collections.abc import Set
from pathlib import Path

from pyboinc.executor.call_reads import MISSING, Dependency, Reads, of_kind
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.reuse.record import ReadKind, StateReader
from pyboinc.shipping.analysis.missed_files import with_directories
from pyboinc.slave.calls.observers.hashed_names import hash_of_name, split_hashes
from pyboinc.slave.portable_paths import absolute_path, relative_name
from pyboinc.utils.filesystem import disk


class CommandDirectories:
    """Checks the jobs in *directory*; *last_run* has the numbers of the last run's jobs."""

    def __init__(self, directory: JobDirectory, last_run: Set[int]) -> None:
        self._directory = directory
        self._last_run = last_run
        # Cached at first use, which is before this run returns any files of the same function.
        self._is_unchanged: dict[tuple[str, Dependency, str], bool] = {}

    def without_unchanged(self, job: SpooledCall, reads: Reads, old_files: bytes) -> Reads:
        """Return the *reads* of a job's archive, except directories that have gained only outputs.

        *old_files* has the hashes of the names that existed when the archive was packed.
        """
        remaining = {}
        for dependency, state in reads.items():
            kind, name = dependency
            key = job.slave, dependency, state  # a pool's slave is named after its function
            if kind is ReadKind.COMMAND_DIRECTORY and key not in self._is_unchanged:
                self._is_unchanged[key] = state in self._earlier_states(job, reads, name, old_files)
            if not self._is_unchanged.get(key):
                remaining[dependency] = state
        return remaining

    def _earlier_states(
        self, job: SpooledCall, reads: Reads, name: str, old_files: bytes
    ) -> set[str | None]:
        """Return the states that the directory *name* may have had without the ignored entries."""
        root = str(self._directory.path)
        directory = absolute_path(name, root)
        if not os.path.isdir(directory):
            return set()
        old_hashes = split_hashes(old_files)
        of_earlier_stages = with_directories(RETURNED_PATHS)  # what this run has returned so far
        paths = (absolute_path(read, root) for read in of_kind(reads, ReadKind.PATH))
        reads_outputs = any(map(self._directory.creators.get, filter(os.path.isfile, paths)))

        def is_ignored(path: str) -> bool:
            is_new = hash_of_name(relative_name(path, root)) not in old_hashes
            creator = self._creator_of(path)
            if creator is None or not is_new or path in of_earlier_stages:
                return False
            is_same_run = {job.sequence, creator.sequence} <= self._last_run
            return creator.slave == job.slave or (is_same_run and not reads_outputs)

        entries = (os.path.join(directory, entry) for entry in disk.listing_if_any(Path(directory)))
        # `StateReader` leaves an entry out of the listing if it is mapped to False.
        ignored = dict.fromkeys(map(os.path.realpath, filter(is_ignored, entries)), False)
        listing = StateReader(root, ignored).state(ReadKind.LISTING, directory)
        return {listing, MISSING} if is_ignored(directory) else {listing}

    def _creator_of(self, path: str) -> SpooledCall | None:
        sequence = self._directory.creators.get(path)
        spool = self._directory.spool
        return spool.call(int(sequence)) if sequence and int(sequence) < len(spool) else None
