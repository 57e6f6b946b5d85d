"""A file's *stamp* is its size and modification time.  A new stamp shows that it was written.

Every job imports this module, so it avoids ``typing``, which is slow to import.
"""

from __future__ import annotations

import os
from collections import namedtuple
from stat import S_ISREG, S_ISVTX


class Stamp(namedtuple("Stamp", ["size", "modified_at", "is_regular"])):
    """A job that can resume stores these fields, in this order."""

    size: int
    modified_at: int  # in nanoseconds
    is_regular: bool

    @classmethod
    def from_status(cls, status: os.stat_result) -> Stamp:
        return cls(status.st_size, status.st_mtime_ns, S_ISREG(status.st_mode))

    @classmethod
    def of(cls, path: str, follow_symlinks: bool = False) -> Stamp | None:
        """Return the stamp of *path*; None if it is missing, unreachable or only a placeholder."""
        try:
            # os.stat(follow_symlinks=False) would look like a job's own search for a file.
            stamp = cls.from_status(os.stat(path) if follow_symlinks else os.lstat(path))
        except OSError:
            return None
        return None if stamp in _PLACEHOLDERS else stamp


PLACEHOLDER_CONTENT = b"\0A placeholder: PyBOINC has not sent this file.\n"
"""What a host has in place of most unsent files; see ``calls/observers/placeholders.py``."""

PLACEHOLDER_TIME = 987_654_321 * 10**9

READ_MARK = S_ISVTX
"""A bit of a placeholder's mode, by which a restarted job knows that it has read that one."""

_PLACEHOLDERS = [Stamp(size, PLACEHOLDER_TIME, True) for size in (len(PLACEHOLDER_CONTENT), 0)]


def path_exists(path: str) -> bool:
    """Like ``os.path.lexists``, but false for a placeholder, and unseen by a job's observers."""
    try:
        return Stamp.of(path) is not None
    except ValueError:  # the path is invalid
        return False


def is_placeholder(path: str) -> bool:
    try:
        return Stamp.from_status(os.lstat(path)) in _PLACEHOLDERS
    except (OSError, ValueError):
        return False


# Job directories store both of these texts, so they must not change.


def stamp_as_numbers(status: os.stat_result) -> str:
    return f"{status.st_size} {status.st_mtime_ns}"


def stamp_as_words(status: os.stat_result) -> str:
    return f"{status.st_size} bytes, changed at {status.st_mtime_ns}"
