"""Stores the zip archives of slaves, the programs that are sent to hosts to compute jobs.

Each version of a slave has up to three files in ``.pyboinc/bundles``, named by its SHA-256:

    DIGEST.zip        the archive
    DIGEST.imports    the installed packages that it imports, one per line
    DIGEST.signed     the archive with a signature, written by ``pyboinc sign``
"""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

from pyboinc import disk
from pyboinc.jobdir.stored_files import MAX_STORED_BYTES, read_verified, write_if_changed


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
        return disk.read_bounded(self.path_of(digest), MAX_STORED_BYTES)

    def imports_of(self, digest: str) -> list[str]:
        """Return the installed packages that an archive imports."""
        try:
            data = disk.read_bounded(self._directory / f"{digest}.imports", MAX_STORED_BYTES)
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
            write_if_changed(signed, disk.read_bounded(latest, MAX_STORED_BYTES))
    return disk.read_bounded(signed, MAX_STORED_BYTES)
