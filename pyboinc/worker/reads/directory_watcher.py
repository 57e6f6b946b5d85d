"""Watches directories with ``inotify`` to detect the files that C libraries and subprocesses open.

``inotify`` is Linux's interface for file system events.  The kernel does not report which process
opened a file.  However, a pool's job with private files sees the program's directories through an
*overlay file system*, a mount that shows the real files but keeps writes separate.  No other job
uses that mount at the same time, so every event there belongs to that job.
"""

from __future__ import annotations

import errno
import os
import select
from collections.abc import Iterable, Iterator
from itertools import islice

from pyboinc.system.inotify import Inotify, InotifyEvent, parse_events
from pyboinc.utils.filesystem.walking import is_visible, walk_entries
from pyboinc.utils.introspection.user_code import is_users_file

_WRITES = InotifyEvent.MODIFY | InotifyEvent.MOVED_TO | InotifyEvent.CREATE

_MAX_DIRECTORIES = 5000
"""The limit on watched directories; each one adds a few microseconds to every job."""


def walk_directories(roots: Iterable[str]) -> Iterator[str]:
    """Yield the user's directories under *roots*, except hidden ones and symbolic links.

    Each is yielded before its subdirectories are listed.  A caller that watches it at once
    therefore misses no new subdirectory: that is either in the listing, or causes an event.
    """
    for root in filter(os.path.isdir, roots):
        yield root
        yield from (entry.path for entry in walk_entries([root], _is_users_directory))


def _is_users_directory(entry: os.DirEntry[str]) -> bool:
    return entry.is_dir(follow_symlinks=False) and is_visible(entry) and is_users_file(entry.path)


def _directories_up_to_limit(roots: Iterable[str]) -> Iterator[str]:
    """Yield the directories under *roots*; one more than the limit shows that it is exceeded."""
    return islice(walk_directories(roots), _MAX_DIRECTORIES + 1)


class DirectoryWatcher:
    """Reports the files that are opened in *roots* and their subdirectories.

    Create it once and let successive forked jobs share it: closing an inotify instance takes 10 ms.

    For example::

        watcher = DirectoryWatcher(["/home/ada/study"])
        watcher.start(watch_writes=True)
        run_job()
        for path, was_written in watcher.read_events():
            print(path, was_written)
        watcher.stop()
    """

    def __init__(self, roots: Iterable[str]) -> None:
        self._directories = list(_directories_up_to_limit(roots))
        self._inotify = Inotify()
        self._descriptor = self._inotify.descriptor
        self._identity = _identity(self._descriptor)
        self._poller = select.poll()
        if self._descriptor >= 0:
            self._poller.register(self._descriptor, select.POLLIN)
        self._watches: dict[int, str] = {}
        self.has_missed_events = False
        """Whether there are too many directories, or inotify has run out of a resource."""

    def start(self, watch_writes: bool = False, events: int = InotifyEvent.OPEN) -> None:
        """Watch the directories that the constructor found for *events*, and perhaps for writes."""
        self.has_missed_events = self._descriptor < 0 or len(self._directories) > _MAX_DIRECTORIES
        for directory in self._directories:
            self.watch(directory, watch_writes, events)

    def watch(
        self, directory: str, watch_writes: bool = False, events: int = InotifyEvent.OPEN
    ) -> None:
        """Watch one more *directory*, but not its subdirectories."""
        mask = InotifyEvent.MASK_ADD | events | (_WRITES if watch_writes else 0)
        try:
            self._watches[self._inotify.add_watch(directory, mask)] = directory
        except OSError as error:
            self.has_missed_events |= error.errno == errno.ENOSPC

    def covers(self, path: str) -> bool:
        """Whether opening the file *path* causes an event for that path.

        That is not so for a symbolic link, whose event names the target.
        """
        return os.path.dirname(path) in self._watches.values() and not os.path.islink(path)

    def watch_roots(self, roots: Iterable[str], events: int) -> None:
        """Watch the trees under *roots*, even while other processes create directories there."""
        for count, directory in enumerate(_directories_up_to_limit(roots), 1):
            self.watch(directory, events=events)
            self.has_missed_events |= count > _MAX_DIRECTORIES

    def watch_tree(self, root: str, events: int) -> list[str]:
        """Watch the new directory *root* and those below it; return the files already there."""
        files: list[str] = []
        if not os.path.basename(root).startswith("."):
            for directory in walk_directories([root]):
                self.watch(directory, events=events)
                names = next(os.walk(directory), ("", [], []))[2]
                files += [os.path.join(directory, name) for name in names]
        return files

    def may_have_events(self) -> bool:
        """Return False if there is nothing to read; this is much quicker than trying to."""
        return bool(self._poller.poll(0))

    def read_events(self) -> Iterator[tuple[str, bool]]:
        """Yield the path of each file that was opened or written, and whether it was written."""
        return ((path, bool(event & _WRITES)) for path, event in self.read_raw_events())

    def read_raw_events(self, of_directories: bool = False) -> Iterator[tuple[str, int]]:
        """Yield the path and the :class:`InotifyEvent` of each use of a file."""
        # The program may have closed the descriptor and reused its number for another file.
        while self._identity and _identity(self._descriptor) == self._identity:
            try:
                data = os.read(self._descriptor, 1 << 16)
            except OSError:  # there are no more events
                return
            for watch, mask, name in parse_events(data):
                self.has_missed_events |= mask == InotifyEvent.Q_OVERFLOW
                if (
                    name
                    and (of_directories or not mask & InotifyEvent.ISDIR)
                    and watch in self._watches
                ):
                    yield os.path.join(self._watches[watch], os.fsdecode(name)), mask

    def stop(self) -> None:
        """Remove all watches and discard pending events.

        An overlay file system caches the entries of the real directories.  Between jobs it is
        remounted to drop that cache, so that the next job sees the current files.  That has no
        effect on a directory that is being watched, so call this first.
        """
        if self._descriptor >= 0:
            self._inotify.remove_all_watches()
            list(self.read_events())


def _identity(descriptor: int) -> tuple[int, int] | None:
    """Return the device and inode of the file open as *descriptor*; None if it is closed."""
    try:
        status = os.fstat(descriptor)
    except OSError:
        return None
    return status.st_dev, status.st_ino
