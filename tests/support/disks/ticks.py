"""Changes of files within a tick of the clock that gives them their dates, such as 4 ms."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def keeping_mtime(path: Path) -> Iterator[None]:
    """Let what the body changes in *path*, a file or folder, leave the date of the last change."""
    before = path.stat()
    try:
        yield
    finally:
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
