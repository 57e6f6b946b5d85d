"""Reads and writes files whose expected content is known, by its bytes or by its SHA-256."""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import DirectoryDamaged, RejectedResult

MAX_STORED_BYTES = 128_000_000


def read_verified(path: Path, digest: str, description: str) -> bytes:
    """Return the content of *path*; raise :class:`DirectoryDamaged` unless it has this *digest*."""
    with suppress(FileNotFoundError, RejectedResult):  # missing, too large, or not a regular file
        data = disk.read_bounded(path, MAX_STORED_BYTES)
        if sha256(data).hexdigest() == digest:
            return data
    raise DirectoryDamaged(
        f"{path} is missing or is not {description}; restore it from a backup, or start a new "
        "batch with --fresh"
    )


def write_if_changed(path: Path, data: bytes) -> None:
    """Write *data* to *path*, unless the file already has that content."""
    with suppress(FileNotFoundError, RejectedResult):
        if disk.read_bounded(path, len(data)) == data:
            return
    disk.make_directory(path.parent)
    disk.publish(path, data)
