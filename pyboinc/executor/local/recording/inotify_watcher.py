"""Finds the files that C libraries and other programs open during a pool's call.

Python reports no audit event for these opens.  Linux's inotify reports every open in a directory,
but not which process made it.  So the worker processes announce the opens of their Python code in a
shared log, the file journal.  Each open that was not announced counts for all running calls.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from pyboinc.executor.local.recording.file_journal import FileJournal
from pyboinc.system.inotify import InotifyEvent
from pyboinc.worker.reads.directory_watcher import DirectoryWatcher

_WRITES = InotifyEvent.CLOSE_WRITE | InotifyEvent.CREATE

_EVENTS = InotifyEvent.OPEN | _WRITES | InotifyEvent.CLOSE_NOWRITE
"""The events to watch.

inotify merges equal events that follow one another (inotify(7), "Notes"), so two opens of a file
would count as one.  The close between them keeps them apart.
"""


class InotifyWatcher:
    """Finds the opens under *directories* that no Python code has announced in *journal*."""

    def __init__(self, directories: Iterable[str], journal: FileJournal) -> None:
        self._journal = journal
        self._watcher = DirectoryWatcher([])
        self._watcher.start()
        self._watcher.watch_roots(directories, _EVENTS)
        # Skip the opens that were announced before watching began, because they have no events.
        journal.new_entries()
        self._is_watch_incomplete = self._watcher.has_missed_events
        self._announced: Counter[str] = Counter()  # in the journal, but not opened yet
        self._announced_writes: set[str] = set()  # in the lines that were read last

    def watch(self, directory: str) -> None:
        self._watcher.watch(directory, events=_EVENTS)

    def covers(self, path: str) -> bool:
        """Whether :meth:`take` would report *path*."""
        return self._watcher.covers(path)

    def _is_complete(self) -> bool:
        return not (self._watcher.has_missed_events or self._is_watch_incomplete)

    def is_quiet(self) -> bool:
        """Whether it is certain that no file was opened since the last :meth:`take`."""
        return self._is_complete() and not self._watcher.may_have_events()

    def begin_call(self) -> None:
        """Discard the files that other processes opened while this one was idle."""
        self.take()

    def take(self) -> dict[str, bool] | None:
        """Return the files with unannounced opens since this method was last called.

        Each path is mapped to whether the file was written.  Return None if opens may have been
        missed, because the system has run out of resources for watching.
        """
        if self.is_quiet():  # the usual case for short calls, which must be quick
            return {}
        events = list(self._watcher.read_raw_events(of_directories=True))
        if not events and self._is_complete():
            return {}

        opens: Counter[str] = Counter()
        written = set()
        found = set()
        for path, event in events:
            if not event & InotifyEvent.ISDIR:
                opens[path] += event == InotifyEvent.OPEN
                if event & _WRITES:
                    written.add(path)
            elif event & InotifyEvent.CREATE:
                # Files in a new directory may have been created before it was watched.
                for file in self._watcher.watch_tree(path, _EVENTS):
                    opens[file] += 1
                    written.add(file)
                    found.add(file)

        is_complete = self._is_complete()
        # An open is announced before it happens.  So its announcement may be read before its event,
        # but never after it.  Announcements without an event are therefore kept for the next time.
        entries = self._journal.new_entries()
        announced = Counter(path for kind, path, *_ in entries if kind == "opened")
        announced_writes = {path for kind, path, *_ in entries if kind == "changed"}
        # The opens of a file that was only found had no events, so a read does not explain it.
        unexplained = found - announced_writes - self._announced_writes
        self._announced_writes = announced_writes
        opens -= self._announced
        self._announced = announced - opens
        self._watcher.has_missed_events = False
        if not is_complete:
            return None
        return {path: path in written for path in (*(opens - announced), *unexplained)}
