"""Receives what Python reports about the running call: its files and subprocesses."""

from __future__ import annotations

import os
import re
import shutil
import time
from functools import partial
from typing import Any

from pyboinc import process_events
from pyboinc.executor import call_reads
from pyboinc.executor.local.private_files.lock_files import is_named_like_lock
from pyboinc.executor.local.private_files.private_view import PrivateView
from pyboinc.executor.local.recording.native_use import NativeFileUse
from pyboinc.executor.local.recording.read_set import ReadSet, unescape
from pyboinc.executor.local.recording.write_set import Removals, WriteSet
from pyboinc.executor.paths_in_text import expand_home
from pyboinc.file_events import path_of
from pyboinc.reuse import os_hooks
from pyboinc.reuse.record import ReadKind
from pyboinc.reuse.recorder import Recorder, may_be_data
from pyboinc.slave.files_left import is_log_file

_SHELL_SEPARATOR_PATTERN = re.compile(r"[\s'\"=<>|;&()]+")


class CallEvents(Recorder):
    """Sorts Python's events into the running call's ``reads``, ``writes`` and ``removals``.

    *overlay* is the job's private view of the files, or None if it uses the real ones.  *native*
    finds the files of C code and subprocesses.
    """

    def __init__(
        self,
        job_directory: str,
        overlay: PrivateView | None,
        native: NativeFileUse,
    ) -> None:
        super().__init__()
        self._root = os.path.join(job_directory, "")
        self._overlay = overlay
        self._native = native
        # Save these now, because a call may change them.
        self._initial_directory = call_reads.state_of(call_reads.WORKING_DIRECTORY, self._root)
        self._initial_search_path = os.get_exec_path()
        self.audit_hooks = {
            "os.symlink": self._on_link,
            "os.link": self._on_hard_link,
            "ctypes.dlopen": self.on_library,
            **{name: partial(self._on_subprocess, name) for name in process_events.START_EVENTS},
        }
        self.reset()

    def reset(self) -> None:
        """Prepare for the next call."""
        self.reads = ReadSet(self._root)
        self.writes = WriteSet(self.reads, self._overlay)
        self.removals = Removals()
        self._native.reset(self.reads, self.writes)
        # Reads of files that this process wrote are not recorded.  Other processes may change a
        # real file between calls, so forget those writes.  Nobody else can change a private file.
        if self._overlay is None:
            self.written = set()
        self.writes.by_python = self.written

    def on_read(self, kind: ReadKind, name: str) -> None:
        """Record that the call reads *name*: a path, a glob pattern or a variable, by *kind*."""
        overlay = self._overlay
        if overlay is not None and kind in (ReadKind.MATCHES, ReadKind.METADATA):
            overlay.on_lookup(unescape(name))
        if kind is ReadKind.ENVIRONMENT:
            self.reads.add_variable(name)
        elif kind is ReadKind.LINK_TARGET:
            if overlay is None or not overlay.is_shared(name):
                self.reads.add(name, kind)
        elif kind is ReadKind.MATCHES:
            self.reads.add_pattern(name)
        elif kind is ReadKind.LISTING and overlay is not None and overlay.is_handling_event:
            # The overlay is listing a subprocess's directory, as the subprocess may do too.
            self.reads.add(name, ReadKind.COMMAND_DIRECTORY)
        else:
            self.reads.files.add(name)
            self.reads.add(name)

    def on_quoted_source(self, path: str) -> None:
        self._native.quoted_sources.add(path)

    def on_relative_path(self, path: str) -> None:
        """Make the call depend on the working directory, if it has used that to find data."""
        if may_be_data(path):
            self.reads.states.setdefault(call_reads.WORKING_DIRECTORY, self._initial_directory)

    def on_database(self, path: str) -> None:
        self._native.watch_database(path)

    def on_change(self, path: str) -> None:
        self.written.add(path)
        if may_be_data(path):
            self.writes.changed[path] = None

    def on_write(self, path: str, also_reads: bool, appends: bool) -> None:
        self.writes.released_locks.discard(path)
        # A log only grows, and nothing depends on it.  But a file that is written afresh may be an
        # output although it is named like a log.
        if appends and is_log_file(path.removeprefix(self._root)):
            self.written.add(path)
            self._native.named_files.pop(path, None)
        else:
            self.writes.before_write(path, appends)
            super().on_write(path, also_reads, appends)

    def on_new_directory(self, path: str) -> None:
        if not os.path.lexists(path):
            self.writes.new_directories.add(path)
        self.on_change(path)

    def on_rename(self, source: str, target: str) -> None:
        self.on_write(target, also_reads=False, appends=False)

    def on_removal(self, path: str) -> None:
        if path in self.written and is_named_like_lock(path):
            self.writes.released_locks.add(path)
        self.removals.has_link |= os.path.islink(path)
        if path in self.writes.new_directories:
            self.removals.new_directories.add(path)
        elif self._is_new_file(path):
            self.removals.new_files.add(path)
        super().on_removal(path)

    def _is_new_file(self, path: str) -> bool:
        """Whether another program has written *path* during the call, and no older one is known."""
        if path in self.written or self._native.has_existed(path):
            return False
        # A file's modification time can be set to anything, but doing so changes its ctime.
        is_changed = os.path.isfile(path) and self.writes.is_recent(path)
        return is_changed and self.writes.started_at < os.stat(path).st_mtime_ns <= time.time_ns()

    def _on_link(self, _source: Any, link: Any, *directories: int) -> None:
        """Count a new *link* as a written file; the last of the *directories* is its ``dir_fd``."""
        if self._overlay is None and (path := path_of(link, directories[-1])):
            self.on_change(path)

    def _on_hard_link(self, source: Any, link: Any, *directories: int) -> None:
        """Count the *source* as read, because reads through a written file are not recorded."""
        path = path_of(source, directories[0])
        if path and path not in self.written and may_be_data(path):
            self.on_read(ReadKind.CONTENT, path)
        self._on_link(source, link, *directories)

    def _on_subprocess(self, event: str, *arguments: Any) -> None:
        """Record the programs and files that a command line names, and the environment."""
        if not (start := process_events.decode(event, arguments)):
            return
        directory = start.directory or ""
        environment = start.environment
        words = {start.executable}
        for word in start.arguments:
            words |= {word, *_SHELL_SEPARATOR_PATTERN.split(word)}  # it may be a shell command
        words = set(map(expand_home, words))

        self._native.watch_command(os.path.join(directory, word) for word in words)
        search_path = os.get_exec_path(environment) if environment else os.get_exec_path()
        for word in words:
            self._add_program(word, directory, search_path)

        if start.directory is None:  # the subprocess inherits the working directory
            self.on_relative_path(os.getcwd())
        # Unless it gets its own environment, the subprocess inherits all variables.
        if environment is None or environment is os.environ:
            for name in (os_hooks.ALL_VARIABLES, *os_hooks.variable_names()):
                self.reads.add(name, ReadKind.INHERITED_VARIABLE)

    def _add_program(self, word: str, directory: str, search_path: list[str]) -> None:
        """Record *word* of a command line as a dependency, if it names an executable.

        *directory* is the working directory of the command, and *search_path* is its ``PATH``.
        """
        command = os.path.join(directory, word) if os.sep in word else word
        path = os.path.abspath(shutil.which(command, path=os.pathsep.join(search_path)) or "")
        if os.path.isfile(path) and path not in self.written:
            if os.sep not in word and search_path == self._initial_search_path:
                # Store just the name, so that the next run searches PATH for it again.
                self.reads.add(word, ReadKind.PROGRAM)
            elif path not in self._native.named_files:
                self.reads.add(call_reads.name_of_program(path, self._root), ReadKind.PROGRAM)
