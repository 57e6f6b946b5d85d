"""Computes a key that changes when the content of a file changes.

Slave processes use this module too, so it imports only modules that they load anyway.
"""

from __future__ import annotations

import os
from hashlib import file_digest

TYPE_CHECKING = False  # type checkers take this as true, and we need not import typing
if TYPE_CHECKING:
    from collections.abc import Callable

_MAX_HASHED_BYTES = 256_000_000


def hash_file(path: str) -> str:
    with open(path, "rb") as file:
        return file_digest(file, "sha256").hexdigest()


def content_key(path: str, hash_function: Callable[[str], str] = hash_file) -> str:
    """Return the SHA-256 of a file, or size and mtime of a large one.  May raise ``OSError``."""
    status = os.stat(path)
    if status.st_size > _MAX_HASHED_BYTES:
        return f"{status.st_size} bytes, changed at {status.st_mtime_ns}"
    return hash_function(path)
