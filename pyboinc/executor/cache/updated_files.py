"""Invalidates cached calls when one function writes a file and another then changes it in place.

Such a file no longer is as the first call left it.  If that call were reused and a later one
recomputed, the later one would apply its change a second time.  So after a finished run, the first
call is recomputed, and with it the updates.  A run that resumes an interrupted one reuses both, and
notices if a recomputed call repeats an update.

A *stage* is consecutive writes to a file by one function.  A *chain* is the first function's stage,
with the updates that follow it.

A file counts as *shared*, like a database, and is ignored if the first function writes it in
several calls, or if all calls only append to it without reading it.

Stages that are calls of one function are not recognized.  A file that only C code writes counts as
written by all calls that were running, unless it is an argument of the second stage.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from functools import cached_property
from itertools import groupby, pairwise
from typing import NamedTuple

from pyboinc.executor.cache.stored_jobs import EarlierCall
from pyboinc.executor.call_reads import APPENDED_MARK, READ_AND_APPENDED_MARK
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.own_files import Change
from pyboinc.slave.files_left import is_log_file


class WriteKind(Enum):
    REPLACE = auto()  # overwritten without reading the old content
    UPDATE = auto()  # overwritten, perhaps after reading the old content
    APPEND = auto()  # appended to without reading the old content


class FileWrite(NamedTuple):
    """A write to the file *path* by an earlier *call* of *function*, whose cache key is *key*."""

    path: str
    call: EarlierCall
    function: str
    key: bytes
    kind: WriteKind
    is_certain: bool = True
    """False if the writer may have been another call that ran at the same time."""


class _Chain(NamedTuple):
    """The call that wrote a file *first*, and the *updates* by other functions that followed."""

    first: frozenset[EarlierCall]  # several, if it was repeated
    updates: frozenset[EarlierCall]
    is_latest: bool
    """False if the first function has written the file again afterwards."""
    is_inferred: bool
    """Whether the first writer is only known to be one of several.  A resumed run reuses them."""


def paths_written(output: JobOutput, position: int, roots: Sequence[str]) -> dict[str, WriteKind]:
    """Return the kind of write for each file that a local call wrote.

    *roots* are the directories in which the call's writes went to a private overlay, beginning with
    the job directory.
    """
    paths = {}
    for name, state in output.real_writes(position).items():
        is_blind = state.startswith(APPENDED_MARK) and not state.startswith(READ_AND_APPENDED_MARK)
        kind = WriteKind.APPEND if is_blind else WriteKind.UPDATE
        paths[os.path.join(roots[0], name)] = kind
    for change in output.private_writes(position):
        is_log = change.is_append and is_log_file(change.name)
        if change.kind == "file" and change.root < len(roots) and not is_log:
            paths[os.path.join(roots[change.root], change.name)] = _kind_of(change)
    return paths


def _kind_of(change: Change) -> WriteKind:
    was_read = change.is_dependent_append and not change.is_first_append
    # With a digest of the old content, it may be a rewrite that only looks like an append.
    if change.is_append and not (change.base_digest or was_read):
        return WriteKind.APPEND
    is_update = change.is_append or change.basis in ("read", "unobserved")
    return WriteKind.UPDATE if is_update else WriteKind.REPLACE


class UpdatedFiles:
    """Tracks the files that one function writes and another updates.

    *load_writes* returns the writes of all earlier runs, in order.  It is called only if needed.
    """

    def __init__(self, load_writes: Callable[[], Iterable[FileWrite]]) -> None:
        self._load_writes = load_writes
        self._rewritten: set[str] = set()  # by calls that this run has computed
        # For each file whose first writer was reused: its cached updates that are not reused yet.
        self._stale_updates: dict[str, set[EarlierCall]] = {}

    @cached_property
    def _chains(self) -> dict[str, list[_Chain]]:
        by_path: dict[str, list[FileWrite]] = defaultdict(list)
        paths_by_function: dict[str, set[str]] = defaultdict(set)
        for write in self._load_writes():
            by_path[write.path].append(write)
            paths_by_function[write.function].add(write.path)
        chains = {}
        for path, writes in by_path.items():
            is_only_file = len(paths_by_function[writes[0].function]) == 1
            chains[path] = _find_chains(writes, is_only_file)
        return chains

    def find_outdated(
        self, call: EarlierCall, paths: Iterable[str], is_finished: bool
    ) -> str | None:
        """Return one of the *paths* that *call* has written, if the call must be recomputed.

        *is_finished* means that the call's run has finished.  It is False too if the cache is
        trusted, because the run is then treated like an interrupted one.
        """
        for path in paths:
            for chain in self._chains.get(path, ()):
                if chain.is_inferred and not is_finished:
                    continue
                if call in chain.first and (is_finished or not chain.is_latest):
                    return path
                if call in chain.updates and (path in self._rewritten or not chain.is_latest):
                    return path
        return None

    def record_reused(self, call: EarlierCall, paths: Iterable[str]) -> None:
        for path in paths:
            for chain in self._chains.get(path, ()):
                if call in chain.first:
                    self._stale_updates[path] = set(chain.updates)
            self._stale_updates.get(path, set()).discard(call)

    def record_computed(self, paths: dict[str, WriteKind]) -> str | None:
        """Record a new call's *paths*; return one to which it has applied an update again."""
        self._rewritten.update(paths)
        updated = (path for path, kind in paths.items() if kind is not WriteKind.REPLACE)
        return next(filter(self._stale_updates.get, updated), None)


def _find_chains(writes: Sequence[FileWrite], is_only_file: bool) -> list[_Chain]:
    """Split the *writes* to one file into chains; return none if the file is shared.

    *is_only_file* means that the first function writes no other file, as with a table of results.
    """
    if all(write.kind is WriteKind.APPEND for write in writes):
        return []
    first_function = writes[0].function
    stages = [list(group) for _, group in groupby(writes, lambda write: write.function)]
    if any(
        _is_shared(stage, [] if is_only_file else next_stage)
        for stage, next_stage in pairwise([*stages, []])
        if stage[0].function == first_function
    ):
        return []

    chains: list[_Chain] = []
    first: frozenset[EarlierCall] = frozenset()
    is_inferred = False
    for is_first_stage, group in groupby(writes, lambda write: write.function == first_function):
        stage = list(group)
        updates = frozenset(write.call for write in stage if write.kind is not WriteKind.REPLACE)
        if is_first_stage:
            first = frozenset(write.call for write in stage)
            is_inferred = len({write.key for write in stage}) > 1
            chains = [chain._replace(is_latest=False) for chain in chains]
        elif updates:
            chains.append(_Chain(first, updates, is_latest=True, is_inferred=is_inferred))
    return chains


def _is_shared(stage: Sequence[FileWrite], next_stage: Iterable[FileWrite]) -> bool:
    """Whether several calls of the first *stage* write one file.

    What C code writes is recorded for every call that is running.  Such records are overruled if
    one call of that stage, or else one of the next, is known to have the file to itself.
    """
    if len({write.key for write in stage}) == 1:
        return False
    if known := {write.key for write in stage if write.is_certain}:
        return len(known) > 1
    return len({write.key for write in next_stage if write.is_certain}) != 1
