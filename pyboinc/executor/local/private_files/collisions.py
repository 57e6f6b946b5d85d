"""Handles running calls that overwrite the same file when they have no private files.

Without private files, two calls can spoil each other's file.

Such a *collision* is detected with a lock file that all processes share.  Whenever Python code
truncates a file, its process locks one byte of the lock file, at an offset that is a hash of the
path.  If another process already holds that lock, there are two possible reactions:

* On a system that cannot provide private files, the job writes the path into the lock file
  (:func:`watch_for_collisions`), and the pool warns the user (:func:`find_collision`).
* A long-lived worker process waits until the other call has ended (:class:`Turns`).

Appends, and files that a subprocess writes, have neither protection.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from pyboinc import file_events
from pyboinc.executor.own_files import content_hash
from pyboinc.jobs.jobdir.paths import is_in_state_directory
from pyboinc.utils.introspection.user_code import is_users_file

_FILE_NAME = "collision"


class PathLocks:
    """Locks on paths, implemented as byte-range locks on the shared *file*; see fcntl(2)."""

    def __init__(self, file: str) -> None:
        self.descriptor = os.open(file, os.O_RDWR | os.O_CREAT, 0o666)
        self._identity = os.fstat(self.descriptor)

    def is_open(self) -> bool:
        """Whether the lock file is still open.  A call may have closed or reused its descriptor."""
        try:
            return os.path.samestat(os.fstat(self.descriptor), self._identity)
        except OSError:
            return False

    def lock(self, path: bytes) -> None:
        self._set_lock(path, fcntl.LOCK_EX)

    def try_lock(self, path: bytes) -> bool:
        """Lock *path*, or return False if another process holds its lock."""
        try:
            self._set_lock(path, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except (BlockingIOError, PermissionError):
            return False
        return True

    def unlock(self, path: bytes) -> None:
        if self.is_open():
            self._set_lock(path, fcntl.LOCK_UN)

    def unlock_all(self) -> None:
        with suppress(OSError):
            if self.is_open():
                fcntl.lockf(self.descriptor, fcntl.LOCK_UN)

    def _set_lock(self, path: bytes, operation: int) -> None:
        # Seven bytes keep the offset below the largest one that a file can have.
        offset = int.from_bytes(content_hash(path).digest()[:7])
        fcntl.lockf(self.descriptor, operation, 1, offset)


def _watch_overwrites(locks: PathLocks, on_overwrite: Callable[[bytes], None]) -> None:
    """Call *on_overwrite* with each of the user's paths that this process is about to truncate."""

    def on_file_event(event: file_events.FileEvent) -> None:
        if event.flags & os.O_TRUNC:
            with suppress(OSError, ValueError):  # the call's own open() raises these errors
                path = event.path
                if is_users_file(path) and not is_in_state_directory(path) and locks.is_open():
                    on_overwrite(os.fsencode(path))

    file_events.add_hook(on_file_event, file_events.OPEN)


class Turns:
    """Makes a call wait before it overwrites a file that another running call has overwritten."""

    def __init__(self, state_directory: str) -> None:
        self._locks = PathLocks(f"{state_directory}/turns")
        self._worker_pid = os.getpid()
        _watch_overwrites(self._locks, self._wait_for_turn)

    def _wait_for_turn(self, path: bytes) -> None:
        # A subprocess of a call must not wait, because the call itself may hold the lock.
        if os.getpid() == self._worker_pid:
            self._locks.lock(path)

    def end_call(self) -> None:
        self._locks.unlock_all()


def watch_for_collisions(scratch: str) -> None:
    """From now on, record this job's collisions in a file in the directory *scratch*."""

    def lock_or_report(path: bytes) -> None:
        # Only the first collision is recorded.
        if not locks.try_lock(path) and not os.fstat(locks.descriptor).st_size:
            os.pwrite(locks.descriptor, path + b"\0", 0)

    os.makedirs(scratch, exist_ok=True)
    locks = PathLocks(f"{scratch}/{_FILE_NAME}")
    _watch_overwrites(locks, lock_or_report)


def find_collision(scratch: Path) -> str:
    """Return the first file that two jobs overwrote at the same time, or an empty string."""
    try:
        return os.fsdecode((scratch / _FILE_NAME).read_bytes().partition(b"\0")[0])
    except FileNotFoundError:
        return ""


def forget_collision(scratch: Path) -> None:
    (scratch / _FILE_NAME).unlink(missing_ok=True)
