"""Logs which files a master reads and changes from the time that it starts handling results.

A handler's change to a file must never invalidate the recorded calls.  For example, ``make_calls``
may read a list of finished work that a handler wrote, in order to skip that work.  A resumed run
must still continue with the same calls, or its answer would lack the earlier results.  In contrast,
if the user changes a file that handlers only read, the calls made by handlers and by later phases
become invalid.  The next run uses this log to tell the two cases apart.

Each line is ``[edition, name, value, kind]``.  The name is a path, relative if it is inside the job
directory.  The kind is omitted for file contents, and a later line overrides an earlier one of the
same name and kind::

    [0, "best.txt", false]               the file was changed; the value says if it existed before
    [0, "weights.csv", "9f86d0"]         the file was only read, and had this state
    [0, "done.db", ["60303a"]]           an open database with this state, which may yet change
    [0, "inputs", "2c26b4", "folders"]   another kind of read (a ReadKind), here a listing
    [0, "a.txt", true, "removed"]        a flag (a _Mark) is set; false would clear it
"""

from __future__ import annotations

import json
import os
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from enum import StrEnum
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

from pyboinc.jobs.jobdir.paths import JobPaths
from pyboinc.jobs.jobdir.previous import CHANGED_BY_HANDLERS_FILE
from pyboinc.reuse.listener import LISTENER
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.record import ReadKind, StateReader, find_changes
from pyboinc.reuse.recorder import Recorder, may_be_data
from pyboinc.shipping.analysis.file_digests import wait_for_clock_tick
from pyboinc.system.descriptors import path_of_descriptor, writable_descriptors
from pyboinc.utils.filesystem import disk

_MAX_LOG_BYTES = 256 << 20


class _Mark(StrEnum):
    """A flag that the log can set for a file."""

    EVER_REMOVED = "removed"
    """A handler has removed the file at some time.  So if it is missing, the user didn't delete it.
    """
    LEFT_ABSENT = "left absent"
    """The handlers' last change removed the file.  So if it exists, the user has put it there."""
    CHANGED_BETWEEN_PHASES = "between phases"
    """The program has changed the file after a phase had ended, and so outside any handler."""
    PROGRAM_ENDED = "ended"
    """The program has ended.  This is not about a file, so it is logged with an empty name."""


class HandlerLog:
    """The log of one *edition* in *job_directory*: loads the earlier lines, and appends more."""

    def __init__(self, job_directory: Path, edition: int) -> None:
        self._path = JobPaths(job_directory).state / CHANGED_BY_HANDLERS_FILE
        self._directory_status = os.stat(self._path.parent)
        self._edition = edition
        self._file: disk.AppendLog | None = None
        self.changed_files: dict[str, bool] = {}
        """Maps each changed file to whether it existed before."""
        self._paths = StateReader(job_directory, self.changed_files)
        # For each mark, the names of the files that have it.
        self._marked: dict[str, set[str]] = {mark: set() for mark in _Mark}
        self._states_when_read: dict[ReadKind, dict[str, str]] = defaultdict(dict)
        self._read_in_this_run: set[tuple[ReadKind, str]] = set()
        # The state that each database had when it was opened.
        self._unchanged_databases: dict[str, str] = {}
        self._load()

    def _load(self) -> None:
        for (kind, name), value in _read_log(self._path, self._edition).items():
            match value:
                # The cases are the forms of a line that the module's docstring lists.
                case is_set if kind in self._marked:
                    if is_set:
                        self._marked[kind].add(name)
                case bool(existed_before):
                    self.changed_files[name] = existed_before
                case str(state):
                    self._states_when_read[ReadKind(kind)][name] = state
                case [state] if state == self._current_state(ReadKind.CONTENT, name):
                    self._states_when_read[ReadKind.CONTENT][name] = state
                case _:  # a master changed an open database, and was killed before logging that
                    self.changed_files[name] = True
        for name in self._marked[_Mark.LEFT_ABSENT]:
            was_input = self.changed_files.get(name)
            if was_input and os.path.lexists(self._paths.path_of(name)):
                del self.changed_files[name]  # the user has put a new input file there

    # Recording.

    def record_read(self, kind: ReadKind, path: str) -> None:
        name = path if kind is ReadKind.ENVIRONMENT else self._paths.name_of(path)
        if (kind, name) in self._read_in_this_run or self._is_changed(name):
            return
        self._read_in_this_run.add((kind, name))
        state = self._current_state(kind, name)
        if self._states_when_read[kind].get(name) != state:
            self._states_when_read[kind][name] = state
            self._append(name, state, kind)

    def record_database(self, path: str) -> None:
        """Record the state of an open SQLite database, which handlers may read or change."""
        name = self._paths.name_of(path)
        if name not in self._unchanged_databases and not self._is_changed(name):
            # Ensure that the next write gives these files a different timestamp.
            wait_for_clock_tick(path, f"{path}-wal")
            self._unchanged_databases[name] = self._current_state(ReadKind.CONTENT, name)
            self._append(name, [self._unchanged_databases[name]])

    def record_change(self, path: str) -> None:
        """Record that the program is about to create or change the file *path*."""
        name = self._paths.name_of(path)
        self._unchanged_databases.pop(name, None)
        self._mark(name, _Mark.LEFT_ABSENT, is_set=False)
        if name not in self.changed_files:
            self.changed_files[name] = os.path.lexists(path)
            self._append(name, self.changed_files[name])

    def record_removal(self, path: str) -> None:
        self.record_change(path)
        self._mark(self._paths.name_of(path), _Mark.EVER_REMOVED)
        self._mark(self._paths.name_of(path), _Mark.LEFT_ABSENT)

    def record_change_between_phases(self, path: str) -> None:
        """Record a file that the program changes between two phases.

        The program may save a phase's result there, in order to skip that phase in its next run.
        """
        self.record_change(path)
        self._mark(self._paths.name_of(path), _Mark.CHANGED_BETWEEN_PHASES)

    def record_program_end(self) -> None:
        self._mark("", _Mark.PROGRAM_ENDED)

    def close(self) -> None:
        """Record the unchanged databases as merely read, and close the log."""
        for name, state in self._unchanged_databases.items():
            self._append(name, state)
        self._unchanged_databases.clear()
        if self._file is not None:
            self._file.close()
            self._file = None

    def _mark(self, name: str, mark: _Mark, is_set: bool = True) -> None:
        if (name in self._marked[mark]) != is_set:
            self._marked[mark] ^= {name}
            self._append(name, is_set, mark)

    def _append(self, name: str, value: object, kind: str = ReadKind.CONTENT) -> None:
        if self._file is None:
            parent = self._path.parent
            with disk.wrap_os_errors("use", parent):
                status = parent.stat() if parent.exists() else None
            if status is None or not os.path.samestat(status, self._directory_status):
                return  # the directory was moved, and the path may now belong to another batch
            self._file = disk.AppendLog(self._path)
        fields = [self._edition, name, value]
        if kind != ReadKind.CONTENT:
            fields.append(kind)
        # Write the newline first, because a crash may have left the previous line incomplete.
        self._file.append(f"\n{json.dumps(fields)}".encode())
        self._file.flush()

    # Queries, with which a resumed master decides whether its recorded calls are still valid.

    def has_program_ended(self) -> bool:
        return bool(self._marked[_Mark.PROGRAM_ENDED])

    def was_changed_between_phases(self, patterns: Iterable[str]) -> bool:
        """Whether a file that matches one of the glob *patterns* was changed between phases."""
        relative_patterns = [self._paths.name_of(pattern) for pattern in patterns]
        names = self._marked[_Mark.CHANGED_BETWEEN_PHASES]
        return any(fnmatch(name, pattern) for name in names for pattern in relative_patterns)

    def have_inputs_changed(self) -> bool:
        """Whether anything that handlers only read has changed since they read it."""
        record = {
            kind: {name: state for name, state in states.items() if not self._is_changed(name)}
            for kind, states in self._states_when_read.items()
        }
        return any(find_changes(record, self._current_state))

    def changes_to_ignore(self, recreated: Container[str]) -> dict[str, bool]:
        """Return ``changed_files`` without the pre-existing files that the user has deleted.

        The caller treats the returned files as unchanged.  Deleting a pre-existing file, however,
        is a real change to the program's input.  *recreated* has the paths of files that were
        missing until this run created them, so they count as deleted although they exist now.
        """
        changes = {}
        for name, existed in self.changed_files.items():
            path = self._paths.path_of(name)
            is_missing = path in recreated or not os.path.lexists(path)
            if existed and is_missing and name not in self._marked[_Mark.EVER_REMOVED]:
                continue  # the user deleted it
            changes[name] = existed
        return changes

    def _current_state(self, kind: ReadKind, name: str) -> str:
        return self._paths.state(kind, name) or ""

    def _is_changed(self, name: str) -> bool:
        """Whether handlers changed the file *name*, or created a directory that contains it."""
        parents_existed = (self.changed_files.get(str(path), True) for path in Path(name).parents)
        return name in self.changed_files or not all(parents_existed)


def _read_log(path: Path, edition: int) -> dict[tuple[str, str], Any]:
    """Return the last logged value for each (kind, name) in *edition*."""
    try:
        lines = disk.read_bounded(path, _MAX_LOG_BYTES).splitlines()
    except FileNotFoundError:
        return {}
    values = {}
    for line in lines:
        try:
            line_edition, name, value, *optional_kind = json.loads(line)
        except ValueError:
            continue  # the empty first line, or one cut short by a crash
        if line_edition == edition:
            values[optional_kind[0] if optional_kind else ReadKind.CONTENT, name] = value
    return values


class HandlerRecorder(Recorder):
    """Logs the file accesses of one phase's handlers to *log*.

    ``LISTENER`` observes the file operations of this process, and calls the ``on_...`` methods.
    ``PROGRAM_READS`` is the recorder that it reports to outside the handlers.

    This class also tells ``PROGRAM_READS.earlier_contents`` which files the handlers read and
    write.  A replayed result might be stored twice in such a file, which the master warns about.
    """

    def __init__(self, log: HandlerLog) -> None:
        super().__init__()
        # Files that the program itself wrote do not count as inputs of its handlers.
        self.written = PROGRAM_READS.written
        self.audit_hooks = {"os.link": self._on_new_link, "os.symlink": self._on_new_link}
        self._log = log
        self._databases = PROGRAM_READS.databases
        self._earlier_contents = PROGRAM_READS.earlier_contents

    def record_open_files(self) -> None:
        """Count the files that are already open for writing as changed by the handlers.

        Databases that already existed when they were opened are exempt, because most of them are
        only read.
        """
        for path in _files_open_for_writing():
            if path not in self._databases.reopened and may_be_data(path):
                self._earlier_contents.record_use_by_handlers(path)
                self._log.record_change(path)

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the file accesses of the handler that runs inside this context."""
        for path in self._databases.reopened:
            self._log.record_database(path)
        self._databases.take_changed()  # discard the changes that were made before this handler
        try:
            with LISTENER.reporting_to(self):
                yield
        finally:
            for path in self._databases.take_changed():
                self._log.record_change(path)

    def on_read(self, kind: ReadKind, name: str) -> None:
        """Log a read, unless it is of code: the master detects edited code without this log."""
        if kind is not ReadKind.CODE:
            self._log.record_read(kind, name)
        if kind is ReadKind.CONTENT:
            self._earlier_contents.read_files.add(name)

    def on_stream(self, path: str) -> None:
        """Log the read of a stream that the shell has opened, such as standard input."""
        self._log.record_read(ReadKind.CONTENT, path)

    def on_database(self, path: str) -> None:
        self._databases.add(path)
        if os.path.isfile(path):
            self._log.record_database(path)
        else:
            self._log.record_change(path)

    def on_change(self, path: str) -> None:
        if may_be_data(path):
            self._log.record_change(path)

    def on_write(self, path: str, also_reads: bool, appends: bool) -> None:
        if may_be_data(path):
            self._log.record_change(path)
            self._earlier_contents.record_write(path, also_reads, appends, by_handler=True)

    def on_removal(self, path: str) -> None:
        if may_be_data(path):
            self._log.record_removal(path)

    def on_rename(self, source: str, target: str) -> None:
        self.on_removal(source)
        self.on_write(target, also_reads=False, appends=False)

    def _on_new_link(self, _target: Any, link: Any, *_: Any) -> None:
        self.on_change(os.path.abspath(os.fsdecode(link)))


def _files_open_for_writing() -> list[str]:
    paths = []
    for descriptor in writable_descriptors():
        with suppress(OSError):  # it has no path, or a thread has just closed it
            paths.append(path_of_descriptor(descriptor))
    return list(filter(os.path.isfile, paths))
