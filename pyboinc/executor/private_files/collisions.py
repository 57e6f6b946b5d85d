"""Notices that running jobs overwrite the same file, on a system that has no private files.

A job locks one byte of a common file for each path that Python truncates, until the job ends.  If
another job holds that lock, it leaves the path for the pool to report.
"""

from __future__ import annotations

import fcntl
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from pyboinc.executor.private_files.own_files import content_hash
from pyboinc.user_code import is_users_file

_FILE_NAME = "collision"


def watch_for_collisions(scratch: str) -> None:
    """Report the collisions of the job in this process."""
    os.makedirs(scratch, exist_ok=True)
    descriptor = os.open(f"{scratch}/{_FILE_NAME}", os.O_RDWR | os.O_CREAT, 0o666)
    identity = os.fstat(descriptor)

    def on_audit_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and arguments[2] & os.O_TRUNC and not isinstance(arguments[0], int):
            with suppress(OSError, ValueError, TypeError):  # the call's own open() reports these
                path = os.path.abspath(os.fsdecode(arguments[0]))
                # The call may have closed the descriptor, and reused its number.
                if is_users_file(path) and os.path.samestat(os.fstat(descriptor), identity):
                    _claim(descriptor, os.fsencode(path))

    sys.addaudithook(on_audit_event)


def _claim(descriptor: int, path: bytes) -> None:
    offset = int.from_bytes(content_hash(path).digest()[:7])
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, offset)
    except (BlockingIOError, PermissionError):
        if not os.fstat(descriptor).st_size:
            os.pwrite(descriptor, path + b"\0", 0)


def find_collision(scratch: Path) -> str:
    """Return the first file that two jobs overwrote at the same time, or an empty string."""
    try:
        return os.fsdecode((scratch / _FILE_NAME).read_bytes().partition(b"\0")[0])
    except FileNotFoundError:
        return ""


def forget_collision(scratch: Path) -> None:
    (scratch / _FILE_NAME).unlink(missing_ok=True)
