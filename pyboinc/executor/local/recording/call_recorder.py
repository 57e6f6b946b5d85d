"""Records, for each call of a worker process, which files and programs it has used.

``CallEvents`` collects what Python reports during a call, and ``NativeFileUse`` what C code and
subprocesses have done.  :class:`CallRecorder` combines both when the call ends.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterable
from contextlib import AbstractContextManager
from types import FunctionType
from typing import Any

from pyboinc import system
from pyboinc.codec.class_checks import PLAIN_TYPES
from pyboinc.executor import call_reads
from pyboinc.executor.call_reads import Reads
from pyboinc.executor.local.private_files.private_view import PrivateView
from pyboinc.executor.local.recording.call_events import CallEvents
from pyboinc.executor.local.recording.file_journal import FileJournal
from pyboinc.executor.local.recording.inotify_watcher import InotifyWatcher
from pyboinc.executor.local.recording.native_use import FileWatcher, NativeFileUse
from pyboinc.executor.local.recording.polling_watcher import PollingWatcher
from pyboinc.process_hooks import WatchedArguments
from pyboinc.reuse.listener import Listener
from pyboinc.reuse.record import ReadKind

_NAMELESS_TYPES = {*PLAIN_TYPES, FunctionType} - {str}  # values that cannot name a file


class CallRecorder:
    """Records one call after another, from now until this process ends.

    *overlay* is the job's private view of the files, or None if it uses the real files.
    """

    def __init__(self, job_directory: str, overlay: PrivateView | None) -> None:
        watcher = overlay or _watch_real_files(job_directory)
        self._native = NativeFileUse(watcher)
        self.events = CallEvents(job_directory, overlay, self._native)
        self._modules = set(sys.modules)
        sys.argv = _ReportingArgv(sys.argv, lambda: self.events.reads.add("", ReadKind.ARGUMENTS))
        self._listener = Listener(self.events)
        self._listener.install()

    def paused(self) -> AbstractContextManager[None]:
        """Record nothing that this thread does inside this context."""
        return self._listener.paused_in_this_thread()

    def begin_call(self, databases: Iterable[str]) -> None:
        """Start a call that may use open connections to the SQLite *databases*."""
        with self.paused():
            for path in databases:
                self._native.watch_database(path)
            if not isinstance(self._native.watcher, PrivateView):
                self._native.watcher.begin_call()
                self.events.writes.started_at = time.time_ns()

    def watch_arguments(self, arguments: Iterable[Any]) -> None:
        """Watch the files named anywhere in *arguments*, which a C library may use unobserved."""
        for argument in arguments:
            if type(argument) not in _NAMELESS_TYPES:
                with self.paused():
                    self._native.watch_argument(argument)

    def end_call(self) -> Reads:
        """Return what the call that has just ended has read and written; prepare for the next."""
        with self.paused():
            self._collect_unreported()
            self.events.writes.record_states()
            self.events.removals.forget_scratch(self.events.reads)
        reads = self.events.reads.states
        self.events.reset()
        return reads

    def _collect_unreported(self) -> None:
        """Add what no event reports: imports, and the files of native code."""
        reads = self.events.reads
        if len(sys.modules) != len(self._modules):
            modules = set(sys.modules)
            reads.states |= call_reads.reads_of_modules(modules - self._modules, reads.root)
            self._modules = modules
        self._native.collect()


def _watch_real_files(job_directory: str) -> FileWatcher:
    journal = FileJournal(job_directory)
    directories = dict.fromkeys([job_directory, os.getcwd()])
    watcher: FileWatcher
    if system.CAN_WATCH_FILES:
        watcher = InotifyWatcher(directories, journal)
    else:
        watcher = PollingWatcher(job_directory, directories)
    journal.record_opens()
    return watcher


class _ReportingArgv(WatchedArguments):
    """A ``sys.argv`` that reports when it is read, and that is pickled as a plain list."""

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)  # this counts as a read, since a call's child process gets it
