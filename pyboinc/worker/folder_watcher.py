"""Watches folders with ``inotify`` to detect the files that C libraries and subprocesses open.

The kernel does not report which process opened a file.  However, each job sees the program's
folders through a private overlay file system, so every event there belongs to that job.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import re
import struct
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path

from pyboinc.users_files import is_users_file

# From Linux's inotify.h.
_IN_MODIFY, _IN_OPEN, _IN_MOVED_TO, _IN_CREATE, _IN_ISDIR = 0x2, 0x20, 0x80, 0x100, 0x40000000
_EVENT_HEADER = struct.Struct("iIII")

_CHANGES = _IN_MODIFY | _IN_MOVED_TO | _IN_CREATE

_MAX_FOLDERS = 1000
"""The limit on watched folders; each one adds a few microseconds to every job."""


def _walk_folders(roots: Iterable[str]) -> Iterator[str]:
    """Yield *roots* and the user's folders below them, except hidden ones."""
    for root in roots:
        for folder, names, _ in os.walk(root):
            yield folder
            paths = {name: os.path.join(folder, name) for name in names if name[0] != "."}
            names[:] = [name for name, path in paths.items() if is_users_file(path)]


class FolderWatcher:
    """Reports the files that are opened in *roots* and their subfolders.

    Create it once and let successive forked jobs share it: closing an inotify instance takes 10 ms.
    """

    def __init__(self, roots: Iterable[str]) -> None:
        self._folders = list(islice(_walk_folders(roots), _MAX_FOLDERS))
        self._libc = ctypes.CDLL(None)
        self._descriptor: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if 0 <= self._descriptor <= 2:  # a standard stream is closed; don't occupy its number
            standard = self._descriptor
            self._descriptor = fcntl.fcntl(standard, fcntl.F_DUPFD_CLOEXEC, 3)
            os.close(standard)
        self._inode = _inode(self._descriptor)
        self._watches: dict[int, str] = {}

    def begin(self, changes: bool = False) -> None:
        """Start watching for opened files; with *changes*, also for written files."""
        for folder in self._folders:
            self.add_folder(folder, changes)

    def add_folder(self, folder: str, changes: bool = True) -> None:
        """Watch one more *folder*, but not its subfolders."""
        mask = _IN_OPEN | _CHANGES if changes else _IN_OPEN
        watch = self._libc.inotify_add_watch(self._descriptor, os.fsencode(folder), mask)
        self._watches[watch] = folder

    def read_events(self) -> Iterator[tuple[str, bool]]:
        """Yield the path of each file that was opened or changed, and whether it was changed."""
        # The program may have closed the descriptor and reused its number for another file.
        while _inode(self._descriptor) == self._inode:
            try:
                data = os.read(self._descriptor, 1 << 16)
            except OSError:  # there are no more events, or inotify is not available
                return
            while data:
                watch, mask, _, length = _EVENT_HEADER.unpack_from(data)
                end = _EVENT_HEADER.size + length
                name, data = data[_EVENT_HEADER.size : end].rstrip(b"\0"), data[end:]
                if name and not mask & _IN_ISDIR and watch in self._watches:
                    path = os.path.join(self._watches[watch], os.fsdecode(name))
                    yield path, bool(mask & _CHANGES)

    def end(self) -> None:
        """Remove all watches, including those added by forks, and discard pending events.

        An overlay can't refresh a folder that is being watched.
        """
        if self._descriptor >= 0:
            info = Path(f"/proc/self/fdinfo/{self._descriptor}").read_text()
            for watch in re.findall("wd:([0-9a-f]+)", info):
                self._libc.inotify_rm_watch(self._descriptor, int(watch, 16))
            list(self.read_events())


def _inode(descriptor: int) -> tuple[int, int] | None:
    try:
        status = os.fstat(descriptor)
    except OSError:
        return None
    return status.st_dev, status.st_ino
