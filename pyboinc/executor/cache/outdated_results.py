"""Finds and removes the cached results of a pool that newer ones have replaced.

A run mentions them if they take much space, ``pyboinc status`` shows their size, and ``pyboinc
clean --outdated`` removes them.  A job's results are *outdated* if the last run did not use them
and one of these holds:

* they have failed a *spot check* (a call that is computed again to test the cache), or were
  computed only for one, or
* the last run called a function of the same name, but with other code or variables, or
* the last run has newer results for all the job's calls.

Results for other arguments of an unchanged function are not outdated.

Large arguments and results are stored as *parts*: files that are named by their digest, and that
several jobs may share.  A part is outdated if only outdated jobs name it.
"""

from __future__ import annotations

import os
import pickle
import re
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from pyboinc import codec
from pyboinc.executor.cache.run_history import RunHistory
from pyboinc.executor.cache.stored_jobs import read_archive, read_call_keys
from pyboinc.jobs.jobdir import OUTPUT, JobDirectory
from pyboinc.jobs.jobdir.paths import PARTS_DIRECTORY
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.shipping.archive.job_kind import JobKind
from pyboinc.utils.filesystem import disk

_NO_RESULTS = codec.encode(([], {}))
"""The content that replaces an outdated output.  Deleting it would make the job look unfinished."""

_PART_NAME_PATTERN = re.compile(PARTS_DIRECTORY.encode() + rb"/([0-9a-f]{64})")

_OUTPUT_TAIL_BYTES = 256
"""An output that is stored as a part ends with the name of that part."""


class OutdatedResults(NamedTuple):
    """The outdated *outputs* by job, the *parts* that only they need, and the *size* of both."""

    outputs: dict[int, Path]
    parts: list[Path]
    size: int

    def remove(self, directory: JobDirectory) -> None:
        """Free the space.  The caller must hold the lock of *directory*."""
        RunHistory(directory).reject(self.outputs)
        disk.publish_all(dict.fromkeys(self.outputs.values(), _NO_RESULTS))
        for part in self.parts:
            disk.remove(part)


def find_outdated(directory: JobDirectory) -> OutdatedResults:
    """Return what is outdated in *directory*, without changing anything."""
    jobs = list(directory.spool.calls(0, len(directory.spool)))
    outputs = {
        outcome.sequence: parent / outcome.file
        for outcome, parent in directory.outcomes().items()
        if outcome.kind == OUTPUT
    }
    rejected = RunHistory(directory).rejected
    # These jobs' results were removed by an earlier `pyboinc clean`.
    removed = {job for job in rejected & outputs.keys() if _tail_of(outputs[job]) == _NO_RESULTS}
    jobs = [job for job in jobs if JobKind.of(job.slave).is_pool and job.sequence not in removed]
    with_results = [job for job in jobs if job.sequence in outputs]
    outdated = _outdated_jobs(directory, with_results, rejected)
    sequences = {job.sequence for job in outdated}

    part_names = _parts_named_by(directory, outdated, outputs)
    if part_names:
        others = [job for job in jobs if job.sequence not in sequences]
        part_names -= _parts_named_by(directory, others, outputs)
    parts = [directory.state / PARTS_DIRECTORY / name for name in sorted(part_names)]
    outdated_outputs = {sequence: outputs[sequence] for sequence in sequences}
    size = sum(map(disk.size_of, [*outdated_outputs.values(), *parts]))
    return OutdatedResults(outdated_outputs, parts, size)


def _outdated_jobs(
    directory: JobDirectory, jobs: list[SpooledCall], rejected: set[int]
) -> list[SpooledCall]:
    """Return those *jobs* that the rules above make outdated; *rejected* has job numbers."""
    last_run = set(directory.program.jobs())
    unused = [job for job in jobs if job.sequence not in last_run]
    if not unused:
        return []
    current_digests: dict[str, set[str]] = defaultdict(set)  # by function
    newest_jobs: dict[bytes, int] = {}  # by key
    for job in jobs:
        if job.sequence in last_run:
            current_digests[job.slave].add(_function_digest(directory, job))
            newest_jobs |= dict.fromkeys(read_call_keys(directory, job), job.sequence)

    def is_outdated(job: SpooledCall) -> bool:
        digests = current_digests[job.slave]
        is_edited = digests and _function_digest(directory, job) not in digests
        if job.sequence in rejected or is_edited:
            return True
        keys = read_call_keys(directory, job)
        # An older job may list a call that it never ran, because this job took it over.
        return bool(keys) and all(newest_jobs.get(key, -1) > job.sequence for key in keys)

    return list(filter(is_outdated, unused))


def _function_digest(directory: JobDirectory, job: SpooledCall) -> str:
    return read_archive(directory.bundle_path(job.bundle)).function_digest


def _parts_named_by(
    directory: JobDirectory, jobs: Iterable[SpooledCall], outputs: dict[int, Path]
) -> set[str]:
    names: set[bytes] = set()
    for job in jobs:
        _add_parts_named_in(directory.spool.data(job), directory, names)
        if job.sequence in outputs:
            names.update(_PART_NAME_PATTERN.findall(_tail_of(outputs[job.sequence])))
    return {name.decode() for name in names}


def _add_parts_named_in(data: bytes, directory: JobDirectory, names: set[bytes]) -> None:
    """Add to *names* the parts that *data* refers to, following references in pickled parts."""
    new_names = set(_PART_NAME_PATTERN.findall(data)) - names
    names |= new_names
    for name in new_names:
        path = directory.state / PARTS_DIRECTORY / name.decode()
        with suppress(FileNotFoundError), path.open("rb") as file:
            if file.read(1) == pickle.PROTO:
                _add_parts_named_in(file.read(), directory, names)


def _tail_of(path: Path) -> bytes:
    with suppress(FileNotFoundError), path.open("rb") as file:  # a running master may move it
        file.seek(max(0, file.seek(0, os.SEEK_END) - _OUTPUT_TAIL_BYTES))
        return file.read()
    return b""
