"""Stores the zip archives of slaves.

Each version of a slave has up to three files in ``.pyboinc/bundles``, named by its SHA-256:

    DIGEST.zip        the archive
    DIGEST.imports    the installed packages that it imports, one per line
    DIGEST.signed     the archive with a signature, written by ``pyboinc sign``
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import DirectoryDamaged, RejectedResult

_MAX_STORED_BYTES = 128_000_000


class ArchiveStore:
    """The archives in *directory*."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def path_of(self, digest: str) -> Path:
        return self._directory / f"{digest}.zip"

    def add(self, digest: str, data: bytes, imports: Collection[str] = ()) -> None:
        """Store an archive and the names of the packages that it *imports*, unless it is there."""
        disk.make_private_directory(self._directory)  # archives may hold the program's variables
        if imports:
            text = "".join(f"{name}\n" for name in imports)
            write_if_changed(self._directory / f"{digest}.imports", text.encode())
        write_if_changed(self.path_of(digest), data)

    def read(self, digest: str) -> bytes:
        return disk.read_bounded(self.path_of(digest), _MAX_STORED_BYTES)

    def imports_of(self, digest: str) -> list[str]:
        """Return the installed packages that an archive imports."""
        try:
            data = disk.read_bounded(self._directory / f"{digest}.imports", _MAX_STORED_BYTES)
        except FileNotFoundError:
            return []
        return data.decode().split()


def check_archive(archive: Path, digest: str) -> None:
    """Raise ``DirectoryDamaged`` unless the file *archive* has this *digest*."""
    read_verified(archive, digest, "the archive of the slave that was called")


def read_signed(archive: Path) -> bytes:
    """Return the signed form of *archive*; raise ``FileNotFoundError`` if it was never signed.

    If it was signed for an earlier batch, that file is first copied from ``.pyboinc/previous``.
    """
    signed = archive.with_suffix(".signed")
    if not signed.exists():
        state_directory = archive.parent.parent
        earlier = state_directory.glob(f"previous/*/bundles/{signed.name}")
        if latest := max(earlier, key=os.path.getmtime, default=None):
            write_if_changed(signed, disk.read_bounded(latest, _MAX_STORED_BYTES))
    return disk.read_bounded(signed, _MAX_STORED_BYTES)


def read_verified(path: Path, digest: str, description: str) -> bytes:
    """Return the content of *path*; raise :class:`DirectoryDamaged` unless it has this *digest*."""
    with suppress(FileNotFoundError, RejectedResult):  # missing, too large, or not a regular file
        data = disk.read_bounded(path, _MAX_STORED_BYTES)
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
