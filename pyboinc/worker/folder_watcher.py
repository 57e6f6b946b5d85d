"""Tells which of the user's files are opened, be it by a library in C or another program.

The kernel tells it for each folder (``inotify``), but not who opens them.  A job has an overlay of
its own on the program's folders, so nobody else opens files there.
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

_OPENED, _FOLDER = 0x20, 0x40000000  # of Linux's inotify.h
_CHANGED = 0x2 | 0x80 | 0x100  # written to, renamed into its place, or made
_EVENT = struct.Struct("iIII")
_FIRST_NUMBER = 3
"""The number of the first descriptor that is no standard stream."""

_MOST_FOLDERS = 1000
"""Folders that are looked at, at most: in each job it takes microseconds for each."""


def _folders_in(tops: Iterable[str]) -> Iterator[str]:
    """Yield *tops* and the user's folders below, but for hidden ones."""
    for top in tops:
        for folder, names, _ in os.walk(top):
            yield folder
            paths = {name: os.path.join(folder, name) for name in names if name[0] != "."}
            names[:] = [name for name, path in paths.items() if is_users_file(path)]


class FolderWatcher:
    """Notes which files in the folders *tops* are opened in the jobs of a server.

    All have one queue, as the kernel takes 10 ms to close one.
    """

    def __init__(self, tops: Iterable[str]) -> None:
        self._folders = list(islice(_folders_in(tops), _MOST_FOLDERS))
        self._library = ctypes.CDLL(None)
        self._queue: int = self._library.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if 0 <= self._queue < _FIRST_NUMBER:  # a standard stream is closed, and others expect it
            taken = self._queue
            self._queue = fcntl.fcntl(taken, fcntl.F_DUPFD_CLOEXEC, _FIRST_NUMBER)
            os.close(taken)
        self._queue_inode = _inode(self._queue)
        self._watched: dict[int, str] = {}

    def begin(self, changes: bool = False) -> None:
        """Begin to look, in this process; with *changes* also at files that are written."""
        for folder in self._folders:
            self.look_into(folder, changes)

    def look_into(self, folder: str, changes: bool = True) -> None:
        """Look into one more folder, too."""
        kinds = _OPENED | _CHANGED if changes else _OPENED
        number = self._library.inotify_add_watch(self._queue, os.fsencode(folder), kinds)
        self._watched[number] = folder

    def take(self) -> Iterator[str]:
        """Yield the paths of files that were opened since the last time."""
        return (path for path, is_changed in self.take_all() if not is_changed)

    def take_all(self) -> Iterator[tuple[str, bool]]:
        """Yield the path of each file that was opened or changed, and whether it was changed."""
        while (
            _inode(self._queue) == self._queue_inode
        ):  # a program may close what it has not opened
            try:
                data = os.read(self._queue, 1 << 16)
            except OSError:  # there are no more, or the system allows no such thing
                return
            while data:
                number, kind, _, length = _EVENT.unpack_from(data)
                name = data[_EVENT.size : _EVENT.size + length].rstrip(b"\0")
                data = data[_EVENT.size + length :]
                if name and not kind & _FOLDER and number in self._watched:
                    path = os.path.join(self._watched[number], os.fsdecode(name))
                    yield path, bool(kind & _CHANGED)

    def end(self) -> None:
        """Let go of the folders, in the server: an overlay can't forget what is looked at."""
        if self._queue >= 0:
            text = Path(f"/proc/self/fdinfo/{self._queue}").read_text()
            for number in re.findall("wd:([0-9a-f]+)", text):
                self._library.inotify_rm_watch(self._queue, int(number, 16))
            list(self.take())


def _inode(descriptor: int) -> tuple[int, int] | None:
    try:
        status = os.fstat(descriptor)
    except OSError:
        return None
    return status.st_dev, status.st_ino
