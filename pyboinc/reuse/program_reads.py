"""Records what a master program reads and writes outside its result handlers.

The calls that the program makes may depend on anything that it has read, so the next run checks all
of it for changes.  Recording starts when the program imports pyboinc.  Everything is collected in
:data:`PROGRAM_READS`, from which the program's fingerprint takes it.

These reads are not recorded:

* A pipe that was empty at start-up, and that only ``os.read`` or C code reads.
* A database that SQLite opens with ``ATTACH``, and a file that ``os.open`` opens with ``dir_fd``.
* A file that only C code opens, in an outside directory that the program does not otherwise use, or
  in a folder that is too large or too busy to watch.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import cache
from glob import escape
from typing import Any

from pyboinc import system
from pyboinc.process_events import POPEN, PROCESS_EVENTS
from pyboinc.reuse.databases import OpenedDatabases
from pyboinc.reuse.folder_files import list_files, without_standard_streams
from pyboinc.reuse.listener import LISTENER, current_request
from pyboinc.reuse.native_code import NATIVE_CODE
from pyboinc.reuse.os_hooks import STANDARD_INPUT, standard_input_progress
from pyboinc.reuse.record import ReadKind
from pyboinc.reuse.recorder import Recorder, is_hidden_path, may_be_data, program_directory
from pyboinc.reuse.variables.reachable_variables import users_modules
from pyboinc.shipping.analysis.file_digests import file_fingerprint
from pyboinc.worker.reads.call_stack import Requester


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


class ProgramReads(Recorder):
    """What the program has read so far; ``written`` has what it wrote before making its calls."""

    def __init__(self) -> None:
        super().__init__()
        self.audit_hooks = {
            **dict.fromkeys(PROCESS_EVENTS, self._on_process),
            "builtins.input/result": lambda answer: self.terminal_input.append(str(answer)),
            "socket.connect": self._on_connect,
            POPEN: self._on_subprocess,
            "ctypes.dlopen": self.on_library,
        }
        self.names: dict[ReadKind, set[str]] = {kind: set() for kind in ReadKind}
        """The paths, glob patterns and environment variables that were read."""
        self.new_directories: set[str] = set()
        """The directories that it has created, or would have if they had not existed."""
        self.terminal_input: list[str] = []
        self.incomparable_sources: set[str] = set()
        """A description of each source that a later run cannot compare, such as a server."""
        self.early_variables: set[str] = set()
        """The globals that were set before recording started, perhaps from unobserved reads."""
        self._has_started_process = False
        self.databases = OpenedDatabases()
        self.earlier_contents = EarlierContents()
        # The callback from `end_phase`; None until the first phase has ended.
        self._report_to_last_phase: Callable[[str], None] | None = None
        self._initial_input_progress = standard_input_progress()

    def forget(self) -> None:
        ProgramReads.__init__(self)

    def on_read(self, kind: ReadKind, name: str) -> None:
        self.names[kind].add(name)
        if kind is ReadKind.CONTENT:
            self.earlier_contents.read_files.add(name)

    def on_stream(self, path: str) -> None:
        """Record a read from a stream such as standard input.

        A redirected file can be compared in the next run, but a pipe or a terminal cannot.
        """
        if os.path.isfile(path):
            self.names[ReadKind.CONTENT].add(path)
        else:
            self.incomparable_sources.add(f"what comes through {path}")

    def on_database(self, path: str) -> None:
        self.databases.add(path)
        if os.path.isfile(path):
            self.names[ReadKind.CONTENT].add(path)

    def on_change(self, path: str) -> None:
        """Record a change to *path*; after a phase, pass it to the callback of ``end_phase``."""
        if self._report_to_last_phase is None:
            self.written.add(path)
        elif may_be_data(path):
            self._report_to_last_phase(path)

    def on_new_directory(self, path: str) -> None:
        super().on_new_directory(path)
        self.new_directories.add(path)

    def on_write(self, path: str, also_reads: bool, appends: bool) -> None:
        super().on_write(path, also_reads, appends)
        self.earlier_contents.record_write(path, also_reads, appends, by_handler=False)

    def on_rename(self, source: str, target: str) -> None:
        self.on_write(target, also_reads=False, appends=False)

    def on_kernel_events(self, files: list[tuple[str, bool]]) -> None:
        """Record files that a C library or another program may have read or written.

        Python does not see such accesses, but the kernel (inotify) reports them.  *files* has each
        path, and whether the file was changed.
        """
        read_files = self.names[ReadKind.CONTENT]
        self.written |= {path for path, was_changed in files if was_changed} - read_files
        unchanged = {path for path, _ in files} - self.written
        read_files |= {path for path in unchanged if may_be_data(path) and not is_hidden_path(path)}

    def assume_native_reads(self) -> None:
        """Record the files that native code may have read, if the kernel does not report them.

        Only their sizes and dates are compared, because most of them are not inputs.
        """
        if system.CAN_WATCH_FILES:
            return
        if not (self._has_started_process or NATIVE_CODE.has_loaded_library()):
            return
        files = list_files([program_directory()], LISTENER.further_directories)
        if files is None:
            self.incomparable_sources.add("what C code has read in a folder with many files")
            return
        known = self.written | self.names[ReadKind.CONTENT]
        for path in without_standard_streams(files):
            if path not in known and may_be_data(path) and not is_hidden_path(path):
                self.names[ReadKind.METADATA].add(path)

    def _on_connect(self, _socket: Any, address: Any) -> None:
        if isinstance(address, tuple):
            self.incomparable_sources.add(f"what {address[0]}:{address[1]} says")

    def _on_process(self, *_: Any) -> None:
        self._has_started_process = True

    def _on_subprocess(self, program: Any, *_: Any) -> None:
        self._on_process()
        if current_request().caller == Requester.PROGRAM:
            self.incomparable_sources.add(f"what {os.path.basename(os.fsdecode(program))} says")

    def detect_use_of_standard_input(self) -> None:
        """Record standard input as read if it was consumed unobserved, as by C code."""
        if standard_input_progress() > self._initial_input_progress:
            self.on_stream(STANDARD_INPUT)

    def end_phase(self, report_change: Callable[[str], None]) -> None:
        """Call *report_change* with each file that the program changes from now on."""
        self._report_to_last_phase = report_change
        self.databases.take_changed()  # discard the changes that were made during the phase

    def report_changed_databases(self) -> None:
        """Report the databases that the program has changed since its last phase ended."""
        if self._report_to_last_phase is not None:
            for path in self.databases.take_changed():
                self._report_to_last_phase(path)

    def patterns_looked_for(self) -> list[str]:
        """Return glob patterns for all files that the program read, listed or tested for."""
        files = map(escape, self.names[ReadKind.CONTENT])
        listings = (f"{escape(directory)}/*" for directory in self.names[ReadKind.LISTING])
        return [*self.names[ReadKind.MATCHES], *files, *listings]


PROGRAM_READS = ProgramReads()


@cache  # so that it runs only once
def start_recording() -> None:
    """Start recording; called when a master program imports pyboinc."""
    LISTENER.install()
    for module_name, module in users_modules().items():
        prefix = "" if module_name == "__main__" else f"{module_name}."
        PROGRAM_READS.early_variables |= {prefix + name for name in vars(module)}
    if not system.CAN_WATCH_FILES:
        NATIVE_CODE.watch()
    LISTENER.watch_folder(program_directory())
    for argument in filter(os.path.isfile, sys.argv[1:]):
        LISTENER.extend_watch(os.path.abspath(argument))
    LISTENER.recorder = PROGRAM_READS
