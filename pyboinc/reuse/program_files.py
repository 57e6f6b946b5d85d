"""Notes which files the program's own process changes, from the time that it imports PyBOINC.

Such files are not the data of its run, so their changes lead to no question.  A master also warns
if its handlers add to what an earlier run has left in a file.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

from pyboinc.reuse.databases import OpenedDatabases
from pyboinc.reuse.listener import LISTENER
from pyboinc.reuse.os_hooks import standard_input_progress
from pyboinc.reuse.record import ReadKind
from pyboinc.reuse.recorder import Recorder, may_be_data
from pyboinc.reuse.runs.write_log import WriteKind
from pyboinc.shipping.analysis.file_digests import file_fingerprint
from pyboinc.system.descriptors import path_of_descriptor, writable_descriptors

WriteListener = Callable[[WriteKind, Iterable[str]], None]


class EarlierContents:
    """Collects the files in which result handlers build on content that an earlier run left.

    A resumed master replays its results, so such a file may end up with each result twice.
    The master warns about that.  Opens outside the handlers are tracked too,
    because the program may open a file for its handlers, or may empty it first.
    """

    def __init__(self) -> None:
        self.appended_files: list[str] = []
        """Non-empty files from an earlier run that handlers append to."""
        self.rewritten_files: dict[str, str | None] = {}
        """Files that were read, then overwritten by a handler, with a hash of the old content."""
        self.read_files: set[str] = set()
        # Files with old content that are open for appending, and that handlers may yet write to.
        self._opened_to_append: set[str] = set()
        # Files that need no further checks: they are listed above, or this run has overwritten
        # them.
        self._decided: set[str] = set()

    def record_write(self, path: str, also_reads: bool, appends: bool, by_handler: bool) -> None:
        """Classify a file that is about to be written as appended to, rewritten, or replaced."""
        if also_reads:
            self.read_files.add(path)
        is_old = path not in self._decided and os.path.isfile(path) and os.path.getsize(path) > 0
        if is_old and appends:
            self._opened_to_append.add(path)
            if by_handler:
                self.record_use_by_handlers(path)
            return
        if is_old and by_handler and path in self.read_files:
            self.rewritten_files[path] = file_fingerprint(path)
        self._decided.add(path)

    def record_use_by_handlers(self, path: str) -> None:
        """Record that handlers can write to the open file *path*, whoever opened it."""
        if path in self._opened_to_append and path not in self._decided:
            self._decided.add(path)
            self.appended_files.append(path)


class ProgramFileLog(Recorder):
    """What the program has written so far."""

    def __init__(self) -> None:
        super().__init__()
        self.audit_hooks = {"builtins.input/result": self.on_stream}
        self.new_directories: set[str] = set()
        """The directories that it has created, or would have if they had not existed."""
        self.databases = OpenedDatabases()
        self.earlier_contents = EarlierContents()
        self.has_made_calls = False
        """Whether a master's first ``make_calls`` has returned, or was skipped."""
        self._is_in_handler = False
        self._has_read_stream = False
        self._initial_input_progress = standard_input_progress()
        self._paths: dict[WriteKind, set[str]] = defaultdict(set)
        self._reported: set[tuple[WriteKind, str]] = set()
        self._listeners: dict[Path, WriteListener] = {}

    def forget(self) -> None:
        ProgramFileLog.__init__(self)

    def paths(self) -> set[str]:
        return set().union(
            *(self._paths[kind] for kind in WriteKind if kind is not WriteKind.ADDITION)
        )

    def report_to(self, job_directory: Path, listener: WriteListener) -> None:
        """Pass all writes, so far and from now on, to the *listener* for this *job_directory*."""
        self._listeners[job_directory] = listener
        self._reported.clear()
        for kind, paths in list(self._paths.items()):
            is_preparation = kind in (WriteKind.BY_PROGRAM, WriteKind.REMOVAL)
            listener(WriteKind.BEFORE_RUN if is_preparation else kind, paths.copy())

    def _add(self, kind: WriteKind, path: str) -> None:
        if (kind, path) not in self._reported and (may_be_data(path) or path.endswith(".py")):
            self._reported.add((kind, path))
            self._paths[kind].add(path)
            for listener in self._listeners.values():
                listener(kind, [path])

    @property
    def has_read_input(self) -> bool:
        """Whether the program, or its C code, has read from standard input or another pipe."""
        return self._has_read_stream or standard_input_progress() > self._initial_input_progress

    def on_read(self, kind: ReadKind, name: str) -> None:
        if kind is ReadKind.CONTENT:
            self.earlier_contents.read_files.add(name)

    def on_stream(self, path: str) -> None:
        self._has_read_stream = True

    def on_database(self, path: str) -> None:
        self.databases.add(path)
        self._add(WriteKind.ADDITION, path)
        self.earlier_contents.read_files.add(path)

    def on_change(self, path: str) -> None:
        self.written.add(path)
        if self._is_in_handler:
            self._add(WriteKind.BY_HANDLER, path)
        else:
            self._add(WriteKind.AFTER_CALLS if self.has_made_calls else WriteKind.BY_PROGRAM, path)

    def on_new_directory(self, path: str) -> None:
        super().on_new_directory(path)
        self.new_directories.add(path)

    def on_write(self, path: str, also_reads: bool, appends: bool) -> None:
        self.written.add(path)
        if not also_reads:  # such a file is often only read, as by numpy.memmap
            self.on_change(path)
        if appends:
            self._add(WriteKind.APPEND, path)
            self._add(WriteKind.ADDITION, path)
        if may_be_data(path):
            self.earlier_contents.record_write(path, also_reads, appends, self._is_in_handler)

    def on_removal(self, path: str) -> None:
        self.written.add(path)
        self._add(WriteKind.REMOVAL, path)

    def on_rename(self, source: str, target: str) -> None:
        self.on_removal(source)
        self.on_write(target, also_reads=False, appends=False)

    def find_changed_databases(self) -> None:
        """Note the writes to SQLite databases, which Python does not report."""
        for path in self.databases.take_changed():
            self.on_change(path)

    def find_open_files(self) -> None:
        """Note the files that are open for writing, to which the program may add at any time."""
        for descriptor in writable_descriptors():
            with suppress(OSError):  # it has no path, or a thread has just closed it
                path = path_of_descriptor(descriptor)
                # A database or a memory map is often only read, although it is open for writing.
                is_read = path in self.earlier_contents.read_files and path not in self.paths()
                if os.path.isfile(path) and may_be_data(path) and not is_read:
                    self.earlier_contents.record_use_by_handlers(path)
                    self.on_change(path)
                    self._add(WriteKind.APPEND, path)

    @contextmanager
    def in_handler(self) -> Iterator[None]:
        """Record the writes of the handler that runs inside this context."""
        self._is_in_handler = True
        try:
            with LISTENER.reporting_to(self):
                yield
        finally:
            self._is_in_handler = False
            self.find_changed_databases()


PROGRAM_FILES = ProgramFileLog()


@cache  # so that it runs only once
def start_recording() -> None:
    """Start recording; called when a program imports a master or a pool."""
    LISTENER.install()
    LISTENER.recorder = PROGRAM_FILES
