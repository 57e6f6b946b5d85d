"""Finds the real files that C libraries and other programs open during a call.

inotify reports every open in a directory, but not the process.  The program and its workers record
the opens of their Python code in the file journal.  Each open beyond those counts for all calls
that were running: some of them may then be recomputed needlessly.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from pyboinc.executor.file_journal import FileJournal
from pyboinc.worker.directory_watcher import DirectoryWatcher, InotifyEvent

_WRITES = InotifyEvent.CLOSE_WRITE | InotifyEvent.CREATE

_EVENTS = InotifyEvent.OPEN | _WRITES | InotifyEvent.CLOSE_NOWRITE
"""Closes are included because inotify merges equal events that follow one another."""


class UnobservedFiles:
    """Watches the trees under *directories*."""

    def __init__(self, directories: Iterable[str], journal: FileJournal) -> None:
        self._journal = journal
        self._watcher = DirectoryWatcher([])
        self._watcher.start()
        self._watcher.watch_roots(directories, _EVENTS)
        journal.new_lines("opened")  # these have no events
        self._is_blind = self._watcher.has_missed_events
        self._announced: Counter[str] = Counter()  # in the journal, but not opened yet

    def watch(self, directory: str) -> None:
        self._watcher.watch(directory, events=_EVENTS)

    def covers(self, path: str) -> bool:
        """Whether :meth:`take` would report *path*."""
        return self._watcher.covers(path)

    def take(self) -> dict[str, bool] | None:
        """Return the files opened since the last call, and whether each was opened for writing.

        Return None if the system has run out of resources for watching.
        """
        opens: Counter[str] = Counter()
        written = set()
        for path, event in self._watcher.read_raw_events(of_directories=True):
            if not event & InotifyEvent.ISDIR:
                opens[path] += event == InotifyEvent.OPEN
                if event & _WRITES:
                    written.add(path)
            elif event & InotifyEvent.CREATE:
                for file in self._watcher.watch_tree(path, _EVENTS):
                    opens[file] += 1
                    written.add(file)
        # A line precedes its open, so it may be read before the event, but never after it.
        announced = Counter(self._journal.new_lines("opened"))
        opens -= self._announced
        self._announced = announced - opens
        has_missed = self._watcher.has_missed_events
        self._watcher.has_missed_events = False
        if has_missed or self._is_blind:
            return None
        return {path: path in written for path in opens - announced}
