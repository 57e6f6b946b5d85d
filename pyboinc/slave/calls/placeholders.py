"""Lets the kernel report which unsent files a call reads, in whatever language or process.

Each file in the job's outline gets a small *placeholder*, on which inotify watches the first event:

=========================================  ==================================================
The placeholder is                         So the call
=========================================  ==================================================
read, mapped, executed or renamed          has missed the file
appended to                                has missed the file, whose beginning would be lost
overwritten or removed                     does not need the file
=========================================  ==================================================

Python code that asks for a file by name is observed by ``unsent_files.py``, which first removes the
placeholder.  Without inotify there are none, because a program would take them for data unnoticed.
"""

from __future__ import annotations

import os
import select
from _thread import allocate_lock, start_new_thread
from contextlib import suppress
from typing import Callable

from pyboinc import system
from pyboinc.slave.stamps import PLACEHOLDER, PLACEHOLDER_CONTENT, is_placeholder

from .outline import Outline

_EVENT_BUFFER_BYTES = 1 << 16


class Placeholders:
    """The placeholders for the *outline* of a job.  *path_of* makes a name an absolute path."""

    def __init__(self, outline: Outline | None, root: str, path_of: Callable[[str], str]) -> None:
        outline = outline or Outline()
        self.covers_all_files = outline.is_complete
        """Whether every file that this host could get is watched."""
        paths = map(path_of, outline.names)
        self._to_create = [path for path in paths if path.startswith(os.path.join(root, ""))]
        self._executable = set(map(path_of, outline.executable))
        self._process = os.getpid()
        self._watcher: _FirstEvents | None = None
        self.on_read: Callable[[], None] = lambda: None
        """Called in a thread of its own when a placeholder has been read."""

    @property
    def are_watched(self) -> bool:
        """In a fork this is false, so that the kernel reports whatever a fork misses."""
        return self._watcher is not None and self._process == os.getpid()

    def create(self) -> None:
        """Create those that are not there yet.  Call this before each call."""
        paths, self._to_create = self._to_create, []
        try:
            for path in paths:
                self._create(path)
        except (OSError, ImportError):  # the system lacks inotify or ctypes, or is at a limit
            self.covers_all_files = False

    def _create(self, path: str) -> None:
        watcher = self._watcher = self._watcher or _FirstEvents(self.on_read)
        if not os.path.lexists(path):
            os.makedirs(os.path.dirname(path), exist_ok=True)
            _write_placeholder(path, mode=0o755 if path in self._executable else 0o644)
        if is_placeholder(path):
            watcher.watch_or_remove(path)
        elif _begins_as_placeholder(path):  # an interrupted attempt has appended to it
            watcher.add_read(path)

    def remove(self, path: str) -> None:
        """Remove the placeholder at *path*, if there is one, until the next call."""
        if self.is_at(path):
            with suppress(FileNotFoundError):  # another thread was first
                os.unlink(_unobserved(path))
                self._to_create.append(path)

    def is_at(self, path: str) -> bool:
        return self.are_watched and is_placeholder(path)

    def read(self) -> list[str]:
        """Return the paths of the placeholders that have been read."""
        return self._watcher.read() if self._watcher and self.are_watched else []

    def close(self) -> None:
        if self._watcher and self.are_watched:
            self._watcher.close()
            self._watcher = None


class _FirstEvents:
    """Watches single files rather than directories, so that a program's output causes no events."""

    def __init__(self, on_read: Callable[[], None]) -> None:
        if not system.CAN_WATCH_FILES:
            raise OSError("this system has no inotify")
        from pyboinc.system.inotify import Inotify

        self._inotify = Inotify()
        if self._inotify.descriptor < 0:
            raise OSError("this user has too many inotify instances")
        self._paths: dict[int, str] = {}  # by watch
        self._read: set[str] = set()
        self._lock = allocate_lock()
        self._closing, self._to_close = os.pipe()
        start_new_thread(self._wait_for_read, (on_read,))

    def watch_or_remove(self, path: str) -> None:
        from pyboinc.system.inotify import InotifyEvent

        mask = InotifyEvent.ACCESS | InotifyEvent.CLOSE_NOWRITE | InotifyEvent.MOVE_SELF
        mask |= InotifyEvent.MODIFY | InotifyEvent.ONESHOT
        try:
            with self._lock:
                self._paths[self._inotify.add_watch(path, mask)] = path
        except OSError:
            os.unlink(_unobserved(path))
            raise

    def add_read(self, path: str) -> None:
        with self._lock:
            self._read.add(path)

    def read(self) -> list[str]:
        with self._lock:
            with suppress(BlockingIOError):
                while True:
                    self._take(os.read(self._inotify.descriptor, _EVENT_BUFFER_BYTES))
            return sorted(self._read)

    def _take(self, events: bytes) -> None:
        from pyboinc.system.inotify import InotifyEvent, parse_events

        for watch, mask, _ in parse_events(events):
            path = self._paths.pop(watch, None)
            if path is None or mask == InotifyEvent.IGNORED:
                continue
            if mask != InotifyEvent.MODIFY or _begins_as_placeholder(path):
                self._read.add(path)

    def _wait_for_read(self, on_read: Callable[[], None]) -> None:
        descriptors = [self._inotify.descriptor, self._closing]
        while self._closing not in select.select(descriptors, [], [])[0]:
            if self.read():
                on_read()
        for descriptor in descriptors:
            os.close(descriptor)

    def close(self) -> None:
        """Make the thread end, and free the watches."""
        os.close(self._to_close)


def _write_placeholder(path: str, mode: int) -> None:
    with open(os.open(_unobserved(path), os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        file.write(PLACEHOLDER_CONTENT)
    os.utime(path, ns=(PLACEHOLDER.modified_at, PLACEHOLDER.modified_at))


def _begins_as_placeholder(path: str) -> bool:
    with suppress(OSError), open(_unobserved(path), "rb") as file:
        return file.read(len(PLACEHOLDER_CONTENT)) == PLACEHOLDER_CONTENT
    return False


def _unobserved(path: str) -> str:
    """Return another spelling of *path*, or the job's observers would blame the call for its use.

    They compare paths with the job's directory, and ``abspath`` keeps two leading slashes.
    """
    return os.sep + path
