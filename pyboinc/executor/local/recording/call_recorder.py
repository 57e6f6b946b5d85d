"""Records, for each call of a worker process, what it depends on and which side effects it had.

``CallEvents`` collects what Python reports during a call, and ``NativeFileUse`` what C code and
subprocesses have done.  :class:`CallRecorder` combines both when the call ends.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Iterable
from contextlib import AbstractContextManager
from types import FunctionType
from typing import Any, NamedTuple

from pyboinc import system
from pyboinc.codec.class_checks import PLAIN_TYPES
from pyboinc.executor import call_reads, effects
from pyboinc.executor.call_reads import Reads
from pyboinc.executor.local.private_files.private_view import PrivateView
from pyboinc.executor.local.recording.call_events import CallEvents
from pyboinc.executor.local.recording.file_journal import FileJournal
from pyboinc.executor.local.recording.inotify_watcher import InotifyWatcher
from pyboinc.executor.local.recording.native_use import FileWatcher, NativeFileUse
from pyboinc.executor.local.recording.polling_watcher import PollingWatcher
from pyboinc.executor.local.recording.worker_memory import WorkerMemory
from pyboinc.process_hooks import WatchedArguments
from pyboinc.reuse.listener import LISTENER, Listener
from pyboinc.reuse.record import ReadKind

_STOP_SECONDS = 0.2
"""How long a thread may take to end if the call has just told it to, as by cancelling a timer."""

_NAMELESS_TYPES = {*PLAIN_TYPES, FunctionType} - {str}  # values that cannot name a file


class RecordedCall(NamedTuple):
    """The fields of a ``CallRecord`` that the recorder provides."""

    reads: Reads
    effect: str
    uncertain_writes: tuple[str, ...] = ()


class CallRecorder:
    """Records one call after another, from now until this process ends.

    *overlay* is the job's private view of the files, or None if it uses the real files.  *is_trial*
    means that the reads will decide which files are sent to other computers.
    """

    def __init__(
        self, job_directory: str, overlay: PrivateView | None, is_trial: bool = False
    ) -> None:
        LISTENER.recorder = None  # disable the recorder that this fork inherited from the program
        self._journal = FileJournal(job_directory)
        watcher = overlay or _watch_real_files(job_directory, self._journal)
        self._native = NativeFileUse(watcher, self._journal, is_trial)
        self.events = CallEvents(job_directory, overlay, self._journal, self._native, is_trial)
        # A job with an overlay has a process of its own, so its output has all the earlier reads.
        self._memory = WorkerMemory(job_directory) if overlay is None else None
        # The job's archive lists the modules that are already imported.
        self._modules = set(sys.modules)
        self._leftover_threads = LeftoverThreads()
        self.has_initializer_written = False
        """Whether the pool's initializer wrote a file, as it would again for a spot check."""
        sys.argv = _ReportingArgv(sys.argv, lambda: self.events.reads.add("", ReadKind.ARGUMENTS))
        self._listener = Listener(self.events)
        self._listener.install()

    def paused(self) -> AbstractContextManager[None]:
        """Record nothing that this thread does inside this context."""
        return self._listener.paused_in_this_thread()

    def end_initializer(self) -> None:
        """Make every later call depend on what the pool's initializer has read.

        The files that it wrote are left out, because each new process writes them again.
        """
        if self._memory is None:
            return
        reads = self.events.reads
        outputs = self.events.writes.changed
        with self.paused():
            self._collect_unreported()
            self.has_initializer_written = any(map(os.path.isfile, outputs))
        for path in outputs:
            reads.discard(path)
        reads.add_entries(outputs)
        self._memory.keep(reads.states)
        self.events.reset()

    def begin_call(self, databases: Iterable[str]) -> None:
        """Start a call that may use open connections to the SQLite *databases*."""
        with self.paused():
            self.events.channels.forget_closed()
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

    def end_call(self) -> RecordedCall:
        """Return what the call that has just ended has read and done, and prepare for the next."""
        events = self.events
        effect = effects.RUNNING_THREAD if self._leftover_threads.outlast_grace_period() else ""
        with self.paused():
            if self._memory is not None and self._has_only_computed():
                return RecordedCall(self._memory.end_call(reads={}), effect)
            self._collect_unreported()
            effect_on_files = self._record_files()
            if self._memory is not None:
                self._add_earlier_reads(self._memory)
        effect = effect or events.channels.effect() or effect_on_files
        call = RecordedCall(events.reads.states, effect, tuple(self._native.uncertain_writes))
        events.reset()
        return call

    def _has_only_computed(self) -> bool:
        """Whether the call has done nothing that is recorded, as is usual for very short calls."""
        has_imported = len(sys.modules) != len(self._modules)
        return not has_imported and self.events.is_quiet() and self._native.is_quiet()

    def _collect_unreported(self) -> None:
        """Add what no event reports: imports, the files of native code, and files left open."""
        reads = self.events.reads
        if len(sys.modules) != len(self._modules):
            modules = set(sys.modules)
            reads.states |= call_reads.reads_of_modules(modules - self._modules, reads.root)
            self._modules = modules
        self._native.collect()
        # Files left open matter only in a long-lived worker; private ones end with the job.
        if self.events.writes.changed and self._memory is not None:
            self.events.channels.add_open_files(self.events.writes.changed)

    def _record_files(self) -> str:
        """Turn the call's writes and listings into dependencies; return its effect on files."""
        reads = self.events.reads
        writes = self.events.writes
        removals = self.events.removals
        has_updated_shared_file = writes.has_updated_shared_file()
        scratch = removals.scratch_directories()
        writes.record_states(scratch)
        self._journal.append("scratch", (path for path in scratch if path.startswith(reads.root)))
        has_removed_file = removals.forget_scratch(reads)
        reads.add_entries(writes.by_python.union(writes.changed))

        if has_updated_shared_file:
            return effects.LOCKED_UPDATE
        if has_removed_file:
            return effects.REMOVAL
        if self._blind_watcher():
            return effects.UNWATCHED
        return effects.UPDATE if any(map(os.path.isfile, writes.updated)) else ""

    def _blind_watcher(self) -> PollingWatcher | None:
        """Return the watcher if it only polls, and so has missed what native code has opened."""
        watcher = self._native.watcher
        return watcher if isinstance(watcher, PollingWatcher) and not watcher.is_quiet() else None

    def _add_earlier_reads(self, memory: WorkerMemory) -> None:
        """Make the call depend on what its worker has read before, and remember its own reads."""
        reads = self.events.reads
        writes = self.events.writes
        self._journal.append("used", reads.files - writes.changed.keys())
        inputs = call_reads.without_kind(reads.states, ReadKind.WRITTEN, ReadKind.UNOPENED)
        if watcher := self._blind_watcher():
            memory.keep(watcher.take_possible_reads(writes.by_python))
            # If the folders were not listed after this call, the next listing covers it.
            inputs.pop(call_reads.UNWATCHED, None)
        reads.states |= memory.end_call(inputs)


def _watch_real_files(job_directory: str, journal: FileJournal) -> FileWatcher:
    directories = dict.fromkeys([job_directory, os.getcwd()])
    watcher: FileWatcher
    if system.CAN_WATCH_FILES:
        watcher = InotifyWatcher(directories, journal)
    else:
        watcher = PollingWatcher(job_directory, directories)
    journal.record_opens(is_program=False)
    return watcher


class _ReportingArgv(WatchedArguments):
    """A ``sys.argv`` that reports when it is read, and that is pickled as a plain list."""

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)  # this counts as a read, since a call's child process gets it


class LeftoverThreads:
    """Detects threads that a call has started and left running.

    What such a thread does after a call has returned can't be attributed to a call, so a cache
    could not reproduce it.  Daemon threads and those of a ``ThreadPoolExecutor`` do not count,
    because they stay when they have nothing to do.
    """

    def __init__(self) -> None:
        self._earlier = set(threading.enumerate())
        self._running: set[threading.Thread] = set()  # at the last check

    def outlast_grace_period(self) -> bool:
        """Give new threads a moment to end, and return whether any thread still runs."""
        pooled = getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", ())
        threads = {
            thread
            for thread in threading.enumerate()
            if not thread.daemon and thread not in self._earlier and thread not in pooled
        }
        threads.discard(threading.current_thread())
        deadline = time.monotonic() + _STOP_SECONDS
        for thread in filter(threading.Thread.is_alive, threads - self._running):
            thread.join(max(deadline - time.monotonic(), 0.0))
        self._running = set(filter(threading.Thread.is_alive, threads))
        return bool(self._running)
