"""Finds the files that one function's call has written, and another function has then changed.

In such a pipeline, the file no longer is as the first call left it.  If that call's result were
reused and a later call recomputed, the later one would apply its change a second time.

A file that several calls of the first function write is shared, like a database, and is not meant.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from pyboinc.executor.call_reads import dependency_of
from pyboinc.executor.job_output import JobOutput


class FileWrite(NamedTuple):
    """The call with this *key*, of *function*, has written the file *path*."""

    path: str
    function: str
    key: bytes
    may_be_update: bool
    """False if the call is known to have replaced the file without looking at it."""
    call: tuple[int, int] = (0, 0)
    """The sequence of the call's job, and its position there."""


def paths_written(output: JobOutput, position: int, roots: Sequence[str]) -> dict[str, bool]:
    """Return the files that a local call wrote, each with whether that may have been an update.

    *roots* are the directories that have private files, beginning with the job directory.
    """
    real = (dependency_of(name).subject for name in output.real_writes(position))
    paths = {os.path.join(roots[0], name): True for name in real}
    for change in output.private_writes(position):
        if change.kind == "file" and change.root < len(roots):
            is_update = change.is_append or change.basis in ("read", "unobserved")
            paths[os.path.join(roots[change.root], change.name)] = is_update
    return paths


def find_updates(writes: Iterable[FileWrite]) -> Iterator[FileWrite]:
    """Yield those of a run's *writes*, given in order, that change another function's file."""
    by_path: dict[str, list[FileWrite]] = defaultdict(list)
    for write in writes:
        by_path[write.path].append(write)
    for first, *later in by_path.values():
        if all(write.function != first.function or write.key == first.key for write in later):
            by_others = (write for write in later if write.function != first.function)
            yield from (write for write in by_others if write.may_be_update)
