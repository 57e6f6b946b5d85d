"""Reads and writes files named by the SHA-256 of their content, such as slave archives."""

from __future__ import annotations

import os
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import DirectoryDamaged, RejectedResult

MAX_STORED_BYTES = 128_000_000
"""The maximum size of such a file."""


def check_archive(archive: Path, digest: str) -> None:
    """Raise :class:`DirectoryDamaged` unless *archive* has this sha256."""
    read_verified(archive, digest, "the archive of the slave that was called")


def read_verified(path: Path, digest: str, description: str) -> bytes:
    """Return the content of *path*; raise :class:`DirectoryDamaged` unless it has this sha256."""
    with suppress(FileNotFoundError, RejectedResult):
        data = disk.read_bounded(path, MAX_STORED_BYTES)
        if sha256(data).hexdigest() == digest:
            return data
    raise DirectoryDamaged(
        f"{path} is not {description}; restore it from a backup, or start a new batch with --fresh"
    )


def write_if_changed(path: Path, data: bytes) -> None:
    """Write *data* to *path*, unless the file already has that content."""
    with suppress(FileNotFoundError, RejectedResult):
        if disk.read_bounded(path, len(data)) == data:
            return
    disk.make_directory(path.parent)
    disk.publish(path, data)


def read_signed(archive: Path) -> bytes:
    """Return the signed form of *archive*, as written by ``pyboinc sign``.

    A signature made for an earlier batch is reused.  Raises :class:`FileNotFoundError` if the
    archive was never signed.
    """
    signed = archive.with_suffix(".signed")
    if not signed.exists():
        earlier = archive.parents[1].glob(f"previous/*/bundles/{signed.name}")
        latest = max(earlier, key=os.path.getmtime, default=None)
        if latest is not None:
            write_if_changed(signed, disk.read_bounded(latest, MAX_STORED_BYTES))
    return disk.read_bounded(signed, MAX_STORED_BYTES)
