"""Makes lock files work between jobs that have private files.

Some code takes a lock by creating a file, a directory or a link with an operation that fails if the
name exists, such as ``mkdir``.  A job with *private files* has its own view of the directory, in
which that operation always succeeds.  So if the name looks like that of a lock, the job also takes
a real lock for it, and the operation fails while another job holds that.  Other names are scratch
files, which concurrent jobs must be able to create.  No job ever waits here, so this adds no
deadlock.

A call that raises as soon as it is first refused a lock may have meant the name as a scratch file
after all.  So it is made again, and its function's jobs then run one at a time.

Such a lock has these limits:

* It does not work in a directory that the call has created.
* It does not exclude the main program, and a call that saw the program hold it may wait forever.
* The call's other files stay private.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re

from pyboinc.executor.own_files import content_hash

_LOCK_NAME_PATTERN = re.compile(r"(?<![a-z])(lock|lck|mutex)[._-]?(file|dir|d)?$", re.IGNORECASE)
"""Matches the end of names such as ``db.lock``, ``lockfile`` or ``mutex.d``, but not ``block``."""


def is_named_like_lock(path: str) -> bool:
    return bool(_LOCK_NAME_PATTERN.search(path))


class LockIsHeld(FileExistsError):
    """Another job has created this lock file."""

    is_first = False
    """Whether this is the job's first refusal of the lock, and not a retry in a waiting loop."""


def unhandled_lock(error: BaseException | None) -> str:
    """Return the path of the lock file whose first refusal has caused *error*, or ""."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, LockIsHeld):
            return str(error.filename) if error.is_first else ""
        seen.add(id(error))
        error = error.__cause__ or error.__context__
    return ""


class _PathLocks:
    """Locks on paths, implemented as byte-range locks on the shared *file*; see fcntl(2)."""

    def __init__(self, file: str) -> None:
        self._descriptor = os.open(file, os.O_RDWR | os.O_CREAT, 0o666)
        self._identity = os.fstat(self._descriptor)

    def is_open(self) -> bool:
        """Whether the lock file is still open.  A call may have closed or reused its descriptor."""
        try:
            return os.path.samestat(os.fstat(self._descriptor), self._identity)
        except OSError:
            return False

    def try_lock(self, path: bytes) -> bool:
        """Lock *path*, or return False if another process holds its lock."""
        try:
            self._set_lock(path, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError, PermissionError:
            return False
        return True

    def unlock(self, path: bytes) -> None:
        if self.is_open():
            self._set_lock(path, fcntl.LOCK_UN)

    def _set_lock(self, path: bytes, operation: int) -> None:
        # Seven bytes keep the offset below the largest one that a file can have.
        offset = int.from_bytes(content_hash(path).digest()[:7])
        fcntl.lockf(self._descriptor, operation, 1, offset)


class LockFiles:
    """The lock files of one job.  The real locks of all jobs are in the directory *scratch*."""

    def __init__(self, scratch: str) -> None:
        self._locks = _PathLocks(f"{scratch}/locks")
        self._held: set[str] = set()
        self._refused: set[str] = set()

    def acquire(self, path: str) -> None:
        """Take the real lock for *path*; raise :class:`LockIsHeld` if another job has it."""
        if self._locks.is_open():
            if not self._locks.try_lock(os.fsencode(path)):
                error = LockIsHeld(errno.EEXIST, os.strerror(errno.EEXIST), path)
                error.is_first = path not in self._refused
                self._refused.add(path)
                raise error
            self._held.add(path)

    def release(self, path: str) -> None:
        """Release the real lock for *path*, if the job has it."""
        if path in self._held:
            self._held.remove(path)
            self._locks.unlock(os.fsencode(path))
