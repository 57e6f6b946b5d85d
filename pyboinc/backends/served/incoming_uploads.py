"""The directory in which clients' uploads wait, complete or partial, until their task is reported.

Room for a file is reserved before its first byte is written, so that clients can't fill the disk.
The web server's thread calls :meth:`IncomingUploads.write` and :meth:`~IncomingUploads.remove`
while the project's thread may move or remove the same file; a lock keeps them apart.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path
from threading import Lock

from pyboinc import disk
from pyboinc.backends.local.uploads import Uploads


class IncomingUploads:
    """Callers must validate file names first; this class does not guard against path traversal."""

    def __init__(self, directory: Path) -> None:
        disk.make_directory(directory)
        self._directory = os.fspath(directory)
        self._lock = Lock()
        self._reserved_sizes = {name: self.size(name) for name in disk.listing(directory)}

    def names(self) -> list[str]:
        """Return the names of all files that have a reservation."""
        return list(self._reserved_sizes)

    def path(self, name: str) -> str:
        return f"{self._directory}/{name}"

    def size(self, name: str) -> int:
        """Return how many bytes of *name* have been received."""
        try:
            status = os.lstat(self.path(name))
        except FileNotFoundError:
            return 0
        return status.st_size if stat.S_ISREG(status.st_mode) else 0

    def reserve(self, name: str, size: int) -> bool:
        """Reserve room for *name*, which will have *size* bytes; return False if there is none."""
        with self._lock:
            size_of_others = sum(self._reserved_sizes.values()) - self._reserved_sizes.get(name, 0)
            if not has_room(self._directory, size_of_others + size):
                return False
            self._reserved_sizes[name] = size
        return True

    def write(self, name: str, offset: int, chunk: bytes) -> bool:
        """Write *chunk* at *offset*, and truncate the file there: the client resends the rest.

        Return False if bytes before *offset* are missing, or the file was removed meanwhile.  It is
        reopened for each chunk, so that nothing is written into a file that was handed over.
        """
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        with self._lock:
            if name not in self._reserved_sizes:
                return False
            with open(os.open(self.path(name), flags, 0o666), "wb") as file:
                if os.fstat(file.fileno()).st_size < offset:
                    return False
                file.truncate(offset)
                file.seek(offset)
                file.write(chunk)
        return True

    def hand_over(self, name: str, uploads: Uploads, new_name: str) -> None:
        """Move a file into *uploads*, unless a server that was then killed has already done so."""
        with self._lock, suppress(FileNotFoundError):
            uploads.take_file(self.path(name), new_name)

    def remove(self, name: str) -> None:
        """Remove the file *name*, if it exists, and release its reservation."""
        with self._lock:
            disk.remove_tree(Path(self.path(name)))
            self._reserved_sizes.pop(name, None)


def has_room(directory: str, total_size: int) -> bool:
    """Whether *total_size* bytes are at most half of the free space; the project needs the rest.

    This errs on the safe side: bytes that are already written count both as reserved and as used.
    """
    status = os.statvfs(directory)
    return 2 * total_size <= status.f_bavail * status.f_frsize
