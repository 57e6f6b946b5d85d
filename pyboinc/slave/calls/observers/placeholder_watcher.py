"""Turns inotify's events into the verdicts that ``placeholders.py`` lists.

It watches single files rather than directories, and each only until its verdict.  So it follows
links and renamed directories, and a program's output causes no events.

The events are those of the manual page inotify(7).
"""

from __future__ import annotations

import os
import select
from _thread import allocate_lock, start_new_thread
from contextlib import suppress
from typing import Callable

from pyboinc.slave.calls.observers.job_events import OWN_ACCESS
from pyboinc.slave.stamps import PLACEHOLDER_CONTENT, READ_MARK, Stamp, is_placeholder
from pyboinc.system.inotify import Inotify, InotifyEvent, parse_events

_READS = InotifyEvent.ACCESS | InotifyEvent.CLOSE_NOWRITE | InotifyEvent.MOVE_SELF

# These events are judged when the call ends.  An open may be a read through mmap, which has no
# event of its own.  But HDF5, for example, also opens a file before it truncates it.
_UNDECIDED = InotifyEvent.OPEN | InotifyEvent.ATTRIB

_CHECKED_BYTES = 16  # at the end of the content, since a program may write over its beginning

_EVENT_BUFFER_BYTES = 1 << 16

_INTERVAL_SECONDS = 1.0
"""The time before each call of ``on_read``: a program that copies a directory misses many files."""


class PlaceholderWatcher:
    """Once a placeholder has been read, calls *on_read* again and again, in a thread of its own."""

    def __init__(self, on_read: Callable[[], None] | None) -> None:
        self._inotify = Inotify()
        if self._inotify.descriptor < 0:
            raise OSError("this user has too many inotify instances")
        self._paths: dict[int, str] = {}  # by watch
        self._undecided: dict[int, int] = {}  # the events so far, by watch
        self._read: set[str] = set()
        self.has_lost_events = False
        self._lock = allocate_lock()
        self._closing, self._to_close = os.pipe()  # closing the write end makes the thread end
        start_new_thread(self._wait_for_read, (on_read,))

    def add(self, path: str) -> None:
        """Watch *path* if it is a placeholder.  If that fails, remove it and raise ``OSError``."""
        with self._lock, OWN_ACCESS:
            if not is_placeholder(path):
                self._count_if_not_overwritten(path)
            elif os.lstat(path).st_mode & READ_MARK:  # it was read before the job was restarted
                self._read.add(path)
            else:
                try:
                    watch = self._inotify.add_watch(path, _READS | _UNDECIDED | InotifyEvent.MODIFY)
                except OSError:
                    os.unlink(path)
                    raise
                self._paths[watch] = path

    def read(self) -> list[str]:
        """Return the paths of the placeholders that have been read."""
        with self._lock:
            self._take_events()
            return sorted(self._read)

    def decide_open_cases(self) -> None:
        """At the end of a call, judge the files that it has only opened or touched."""
        with self._lock:
            self._take_events()
            for watch in list(self._paths if self.has_lost_events else self._undecided):
                if not is_placeholder(self._paths[watch]):
                    self._count_if_not_overwritten(self._end_watch(watch))
                elif self._undecided.pop(watch, 0) & InotifyEvent.OPEN:
                    self._read.add(self._end_watch(watch))

    def close(self) -> None:
        """Make the thread end, and free the watches."""
        os.close(self._to_close)

    def _take_events(self) -> None:
        with suppress(BlockingIOError):
            while True:
                events = os.read(self._inotify.descriptor, _EVENT_BUFFER_BYTES)
                for watch, mask, _ in parse_events(events):
                    self.has_lost_events |= mask == InotifyEvent.Q_OVERFLOW
                    if watch in self._paths:
                        self._on_event(watch, mask)

    def _on_event(self, watch: int, mask: int) -> None:
        if mask & _READS:
            path = self._end_watch(watch)
            self._read.add(path)
            if is_placeholder(path):
                with suppress(OSError):
                    os.chmod(path, os.lstat(path).st_mode | READ_MARK)
        elif mask & InotifyEvent.MODIFY:
            path = self._end_watch(watch)
            self._count_if_not_overwritten(path)
            if not os.path.lexists(os.path.dirname(path)):
                self._read.add(path)  # its directory may have moved, so that it cannot be checked
        elif mask & InotifyEvent.IGNORED:  # the file is gone
            self._end_watch(watch)
        else:
            self._undecided[watch] = self._undecided.get(watch, 0) | mask

    def _end_watch(self, watch: int) -> str:
        self._inotify.remove_watch(watch)
        self._undecided.pop(watch, None)
        return self._paths.pop(watch)

    def _count_if_not_overwritten(self, path: str) -> None:
        """Count a modified file as read if it still has the end of its original content."""
        ending = PLACEHOLDER_CONTENT[-_CHECKED_BYTES:]
        stamp = Stamp.of(path)
        if stamp and stamp.is_regular:  # opening a pipe could wait for ever
            with OWN_ACCESS, suppress(OSError), open(path, "rb") as file:
                file.seek(len(PLACEHOLDER_CONTENT) - len(ending))
                if file.read(len(ending)) == ending:
                    self._read.add(path)

    def _wait_for_read(self, on_read: Callable[[], None] | None) -> None:
        """Run the thread: wait for the first read, then repeat *on_read* until :meth:`close`."""
        descriptors = [self._inotify.descriptor, self._closing]
        while self._closing not in select.select(descriptors, [], [])[0]:
            if self.read() and on_read is not None:
                while not select.select([self._closing], [], [], _INTERVAL_SECONDS)[0]:
                    on_read()
        for descriptor in descriptors:
            os.close(descriptor)
