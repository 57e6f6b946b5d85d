"""Collects whatever a pool's calls write on a host, if the setting ``outputs`` is not given.

The user has not asked for these files by name, and some may be scratch files.  So a file that
cannot be returned just stays behind, with a warning.  It fails its call only if the call returns
None, because its files are then all that it leaves.  The files stay in place for later calls.
"""

from __future__ import annotations

import os
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Iterable, Iterator, Mapping

from pyboinc.codec.output_files import check_names, problem_with_name
from pyboinc.errors import RejectedResult, SlaveError
from pyboinc.slave.files_left import describe_loss, is_hidden, is_idle_database_file, may_be_result
from pyboinc.slave.output_files import find_open
from pyboinc.slave.portable_paths import relative_name

from .call_files import CallFiles
from .file_writes import FileWrites, Stamp
from .job_options import JobOptions
from .output_patterns import covers, split_parents

if TYPE_CHECKING:
    from .script import ImportedProgram

_SEARCH_SHARE = 0.05
"""The share of a job's time for searching after calls that are not expected to have written."""


class AllWrittenFiles(CallFiles):
    """Finds each call's files by comparing the job's tree with how the call found it."""

    def __init__(
        self, program: ImportedProgram, writes: FileWrites, attachments: Mapping[str, bytes]
    ) -> None:
        super().__init__(program, writes, attachments)
        self._options = JobOptions.of(attachments)
        self._working_directory = os.getcwd()
        self._stamps: dict[str, Stamp] = {}
        self._next_search_at = 0.0
        self._has_unseen_writes = self._options.starts_program
        self._has_deferred_call = False
        self._has_only_files = False  # whether the last call has returned None
        self._early_streams: set[str] | None = None  # those that the first call has left
        self._left: dict[str, None] = {}

    def begin_calls(self) -> None:
        self._writes.found = self._stamps = dict(_stamps_below(self._program.root))

    def collect(self, index: int, result: object) -> bool:
        self._has_only_files = result is None
        if not self._collect(index):
            return False
        # After a trial, the submitting program decides, since it can tell scratch files apart.
        if result is None and not self._options.is_trial:
            for name, problem in self.left_by_call.items():
                if problem and may_be_result(name):
                    shown = self._shown(self._program.path_of(name))
                    raise SlaveError(describe_loss(self._program.manifest["name"], shown, problem))
        return True

    def collect_after_error(self, index: int) -> None:
        """Return them too, because they often tell what went wrong."""
        self._has_only_files = False
        self._collect(index)

    def end_calls(self, index: int) -> None:
        """Return with the last call what was written unseen since the last search."""
        if self._has_deferred_call:  # its files must not count for another
            return
        self._writes.begin_call()
        changes = self._find_changes(searches=True)
        taken = {self._program.path_of(name) for _, name, _ in self.by_call.get(index, ())}
        fresh = {path: size for path, size in changes.items() if path not in taken}
        left = changes.keys() & taken if self._take_all(index, fresh) else changes
        self._left.update(dict.fromkeys(map(self._shown, left)))

    def _collect(self, index: int) -> bool:
        fits = self._take_all(index, self._find_changes(self._must_search()))
        self._has_deferred_call = not fits
        return fits

    def _take_all(self, index: int, changes: Mapping[str, int]) -> bool:
        """Take the files that can be returned; return False if they only fit into another job."""
        problems = {path: self._problem_with(path) for path in changes}
        sizes = {path: changes[path] for path in changes if problems[path] is None}
        if self.by_call and not self._has_room_for(len(sizes), sum(sizes.values())):
            self.must_end_job = True
            if sum(sizes.values()) <= self.max_bytes:
                return False
        if problem := _problem_with_names(self._name_of(path) for path in sizes):
            problems.update(dict.fromkeys(sizes, problem))
            sizes = {}
        for path in sorted(sizes, key=sizes.__getitem__):
            if self._has_room_for(1, sizes[path]):
                self._take(index, path, path in self._writes.offsets)
            else:
                megabytes = 2 * sum(sizes.values()) // 10**6 + 1
                problems[path] = f"is too large to return; give --max-output {megabytes}MB"
        left = {path: problem for path, problem in problems.items() if problem is not None}
        self.left_by_call = {self._name_of(path): left[path] for path in left}
        self._left.update(dict.fromkeys(map(self._shown, left)))
        return True

    def _must_search(self) -> bool:
        """Whether to examine the whole tree, which would take too long after each short call."""
        if self._early_streams is None or self._has_unseen_writes or self._options.is_trial:
            return True
        if self._writes.has_started_program:
            return True
        if any(map(os.path.isdir, self._writes.opened)):  # the call has renamed it
            return True
        # Hosts that must agree cannot decide this by the clock.
        return not self._options.has_quorum and monotonic() >= self._next_search_at

    def _find_changes(self, searches: bool) -> dict[str, int]:
        """Return the changed files, each with the number of bytes that would be returned."""
        writes = self._writes
        if self._early_streams is None:
            self._early_streams = set(writes.streams)
        if searches:
            began_at = monotonic()
            before = self._stamps
            writes.found = self._stamps = stamps = dict(_stamps_below(self._program.root))
            self._next_search_at = began_at + (monotonic() - began_at) / _SEARCH_SHARE
        else:
            paths = sorted(writes.opened | self._early_streams)
            before = {path: self._stamps.pop(path) for path in paths if path in self._stamps}
            stamps = dict(_stamps_of(paths))
            self._stamps.update(stamps)
        # Opening a file to append creates it, which the host's own copy may not show.
        touched = writes.overwritten | (writes.opened & writes.offsets.keys())
        changed = {
            path: stamp
            for path, stamp in stamps.items()
            if (stamp != before.get(path) or path in touched)
            and not self._program.home.belongs_to_library(path)
        }
        self._has_unseen_writes |= bool(changed.keys() - writes.opened - writes.streams)
        # A file that was opened earlier, as at the top of the script, grows by each call's part.
        kept_open = changed.keys() & before.keys() & (writes.streams - writes.opened - writes.begun)
        for path in kept_open if os.name == "nt" else find_open({path: path for path in kept_open}):
            writes.offsets.setdefault(path, before[path].size)
        return {path: stamp.size - writes.offsets.get(path, 0) for path, stamp in changed.items()}

    def _problem_with(self, path: str) -> str | None:
        """Return why a file stays behind; "" if it is a scratch file, and None if it does not."""
        name = self._name_of(path)
        if name in self._options.skipped:
            return ""
        if not self._stamps[path].is_regular:
            return "is a link or a special file, which hosts cannot return; write a regular file"
        if problem := problem_with_name(split_parents(name)[1], allows_hidden=True):
            return f"cannot be returned, as its name {problem}; give it another name"
        only = self._options.only
        if only is not None and not any(covers(pattern, name) for pattern in only):
            return "is not known to be the same on all hosts, as a quorum needs; name it in outputs"
        return None

    def _name_of(self, path: str) -> str:
        return relative_name(path, self._program.directory)

    def _shown(self, path: str) -> str:
        return relative_name(path, self._working_directory)

    def optional_names(self, index: int) -> list[str]:
        if not self._options.has_quorum:
            return []
        names = sorted(name for _, name, _ in self.by_call.get(index, ()))
        return [name for name in names if not (self._has_only_files and may_be_result(name))]

    def limit_to(self, max_bytes: float) -> None:
        while self.by_call and self.size > max_bytes:
            for _, name, content in self.by_call.popitem()[1]:
                self._left[self._shown(self._program.path_of(name))] = None
                self.size -= len(content)

    def names_left(self) -> list[str]:
        return [name for name in self._left if not is_hidden(name)]


def _problem_with_names(names: Iterator[str]) -> str | None:
    try:
        check_names([split_parents(name)[1] for name in names], allows_hidden=True)
    except RejectedResult as error:
        return f"cannot be returned, because {error}; put the call's files into a zip file"
    return None


def _stamps_below(directory: str) -> Iterator[tuple[str, Stamp]]:
    with suppress(OSError):  # a subprocess has just removed it, or it is not readable
        for entry in sorted(os.scandir(directory), key=lambda entry: entry.name):
            is_directory = entry.is_dir(follow_symlinks=False)
            yield from _stamps_below(entry.path) if is_directory else _stamps_of([entry.path])


def _stamps_of(paths: Iterable[str]) -> Iterator[tuple[str, Stamp]]:
    for path in paths:
        stamp = None if f"{os.sep}__pycache__{os.sep}" in path else Stamp.of(path)
        if stamp and not is_idle_database_file(path, stamp.size):
            yield path, stamp
