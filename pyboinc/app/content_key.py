"""The key that stands for the content of a file.

Slaves compute it, too, so this module imports nothing that they don't have anyway.
"""

from __future__ import annotations

import os
from hashlib import file_digest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

_MAX_HASHED_BYTES = 256_000_000
"""A larger file is not read: its size and date have to tell whether it has changed."""


def hash_file(path: str) -> str:
    """Return the SHA-256 of a file."""
    with open(path, "rb") as file:
        return file_digest(file, "sha256").hexdigest()


def content_key(path: str, hash_function: Callable[[str], str] = hash_file) -> str:
    """Return the SHA-256 of a file, or the size and date of a large one; raises ``OSError``."""
    status = os.stat(path)
    if status.st_size > _MAX_HASHED_BYTES:
        return f"{status.st_size} bytes, changed at {status.st_mtime_ns}"
    return hash_function(path)
