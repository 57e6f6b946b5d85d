"""Holds uploaded outputs until they are delivered to the user's program.

An output stays in ``upload/``, named after its result, until its workunit is assimilated.  One
rename then delivers it into the job directory's new/, from where the program moves it to old/.  A
killed server may leave files in ``upload/``; the database tells whether to deliver them.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from hashlib import md5, sha256
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import RejectedResult

_MIN_FILES_FOR_SYNCFS = 16
"""For this many files or more, one syncfs is cheaper than an fsync for each file."""

_SPECIAL_MODE_BITS = stat.S_ISUID | stat.S_ISGID | stat.S_ISVTX


class Uploads:
    """The upload directory, from which outcomes are delivered into the job directory's new/."""

    def __init__(self, directory: Path, new: Path, old: Path) -> None:
        disk.make_directory(directory)
        self._folder = os.fspath(directory)
        self._new_folder = os.fspath(new)
        self._old_folder = os.fspath(old)
        self._unsynced_paths: set[str] = set()

    def take_from_slot(self, slot: str, result: str) -> None:
        """Move ``out`` from a job's working directory, *slot*, into the upload directory.

        Raises ``FileNotFoundError`` if it is missing.  Repairs permissions that the job changed.
        """
        path = f"{self._folder}/{result}"
        try:
            mode = _move_plain_file(f"{slot}/out", path)
        except NotADirectoryError as error:
            raise FileNotFoundError(f"{slot} is no directory any more") from error
        except PermissionError:
            os.chmod(slot, 0o700)
            mode = _move_plain_file(f"{slot}/out", path)
        if mode & _SPECIAL_MODE_BITS or not mode & stat.S_IRUSR:
            os.chmod(path, 0o644)
        self._unsynced_paths.add(path)

    def take_file(self, path: str, result: str) -> None:
        """Move the regular file *path*, received from a BOINC client, into the upload directory."""
        os.rename(path, f"{self._folder}/{result}")
        self._unsynced_paths.add(f"{self._folder}/{result}")

    def write(self, name: str, data: bytes) -> None:
        """Create an upload from *data*; it is durable after the next :meth:`sync`."""
        path = f"{self._folder}/{name}"
        if os.path.lexists(path):  # left by a killed server, or put there by a slave
            self.delete(name)
        try:
            with open(path, "xb") as file:
                file.write(data)
        except OSError:
            disk.remove(Path(path))
            raise
        self._unsynced_paths.add(path)

    def read(self, name: str, delivered_name: str, max_size: int) -> bytes | None:
        """Return the bytes of file *name*; None if it is gone, or has more than *max_size* bytes.

        An already delivered file is looked up as *delivered_name* in new/ and old/.
        """
        places = (
            f"{self._folder}/{name}",
            f"{self._new_folder}/{delivered_name}",
            f"{self._old_folder}/{delivered_name}",
        )
        for path in places:
            try:
                return disk.read_bounded(path, max_size)
            except (FileNotFoundError, RejectedResult):
                continue
        return None

    def has_upload(self, name: str, md5_digest: str, max_size: int) -> bool:
        """Whether the upload *name* exists, with at most *max_size* bytes and this MD5."""
        return has_md5(f"{self._folder}/{name}", md5_digest, max_size)

    def sync(self) -> None:
        """Make all files added since the last call durable.

        Call this before the database refers to them.  Deliveries need no sync: if a power cut
        undoes the last ones, :meth:`Emulator.recover` delivers the files again.
        """
        paths, self._unsynced_paths = self._unsynced_paths, set()
        if not paths:
            return
        disk.crash_point("sync uploads", self._folder)
        if len(paths) < _MIN_FILES_FOR_SYNCFS or not disk.sync_now(self._folder):
            for path in paths:
                _sync_file(path)
            disk.sync_directory(self._folder)

    def deliver(self, deliveries: Iterable[tuple[str, str]]) -> None:
        """Move each (upload name, delivered name) into new/, skipping those already moved."""
        for name, delivered_name in deliveries:
            with suppress(FileNotFoundError):
                target = f"{self._new_folder}/{delivered_name}"
                disk.move("deliver", f"{self._folder}/{name}", target)

    def has_outcome(self, name: str) -> bool:
        """Whether an outcome is in new/ or old/."""
        # In this order, because the master may move the file from new/ to old/ meanwhile.
        paths = f"{self._new_folder}/{name}", f"{self._old_folder}/{name}"
        return any(map(os.path.exists, paths))

    def outcome_names(self) -> set[str]:
        """Return the names of the outcomes in new/ and old/."""
        # List new/ first, for the same reason as in has_outcome.
        return {*disk.listing(Path(self._new_folder)), *disk.listing(Path(self._old_folder))}

    def delete(self, result: str) -> None:
        """Remove the upload of *result*, if it still exists."""
        self._unsynced_paths.discard(f"{self._folder}/{result}")
        disk.remove_tree(Path(self._folder, result))

    def upload_names(self) -> list[str]:
        """Return the names of the uploaded files."""
        return disk.listing(Path(self._folder))


def output_digest(data: bytes) -> bytes:
    """Return the SHA-256 of an output, which identifies it in the database."""
    return sha256(data).digest()


def has_md5(path: str, md5_digest: str, max_size: int) -> bool:
    """Whether *path* is a regular file of at most *max_size* bytes with this MD5."""
    try:
        data = disk.read_bounded(path, max_size)
    except (FileNotFoundError, RejectedResult):
        return False
    return md5(data, usedforsecurity=False).hexdigest() == md5_digest


def _move_plain_file(source: str, target: str) -> int:
    """Rename a regular file and return its mode; raise ``FileNotFoundError`` for other types."""
    mode = os.lstat(source).st_mode
    if not stat.S_ISREG(mode):
        raise FileNotFoundError(f"{source} is no plain file")
    os.rename(source, target)
    return mode


def _sync_file(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
