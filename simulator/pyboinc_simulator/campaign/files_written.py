"""Reads the files that a simulated program has written, so that two runs can be compared.

The raw bytes of SQLite databases, archives and compressed files depend on when and how they were
written, so such files are unpacked and compared by content.
"""

from __future__ import annotations

import gzip
import os
import sqlite3
import stat
import zipfile
import zlib
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from hashlib import file_digest, sha256
from io import BytesIO
from pathlib import Path

from pyboinc.jobdir import ownership

MAX_STORED_BYTES = 4 << 20
"""Contents up to this size are kept in memory, so that a difference can be shown."""

MAX_UNPACKED_BYTES = 64 << 20
"""The size limit for unpacking, applied to both the file and its unpacked content."""

Stamps = Mapping[str, tuple[int, int]]
"""The size and modification time (ns) of each file, by name."""


@dataclass(frozen=True)
class WrittenFile:
    """A file's final state: the SHA-256 and size of its content, and the content if small."""

    digest: str
    size: int
    content: bytes | None = None


REMOVED = WrittenFile("", 0)


def files_written(directory: Path, stamps_before: Stamps) -> dict[str, WrittenFile]:
    """Return the files that have changed since :func:`read_stamps` gave *stamps_before*."""
    stamps_now = read_stamps(directory)
    written_files = {name: REMOVED for name in stamps_before if name not in stamps_now}
    for name, stamp in stamps_now.items():
        if stamps_before.get(name) != stamp:
            written_files[name] = _read_file(directory / name)
    return written_files


def read_stamps(directory: Path) -> dict[str, tuple[int, int]]:
    """Return the stamps of the program's files, by their names relative to *directory*.

    The whole parent of *directory* is searched, because the program may write to ``../results``.
    """
    sizes_and_times = {}
    for path in _find_files(directory):
        status = path.lstat()
        sizes_and_times[os.path.relpath(path, directory)] = status.st_size, status.st_mtime_ns
    return sizes_and_times


def _find_files(directory: Path) -> Iterator[Path]:
    """Yield all files but PyBOINC's, which include the captured output of the master."""
    pyboinc_files = {directory.parent / name for name in ("stdout", "stderr")}
    for folder, subfolders, names in os.walk(directory.parent):
        if ".pyboinc" in subfolders:  # the job directory of the program, or of an executor
            pyboinc_files.update(_outcome_files(Path(folder)))
        subfolders[:] = [name for name in subfolders if name not in ownership.RESERVED_NAMES]
        for name in names:
            path = Path(folder, name)
            is_pyboincs = name in ownership.RESERVED_NAMES or path in pyboinc_files
            if not is_pyboincs and not _is_sqlite_sidecar(path):
                yield path


def _outcome_files(job_directory: Path) -> Iterator[Path]:
    batches = ownership.known_batches(job_directory)
    for folder_name in ownership.OUTCOME_DIRECTORIES:
        folder = job_directory / folder_name
        for name in ownership.names_of_outcomes(folder, batches):
            yield folder / name


def _is_sqlite_sidecar(path: Path) -> bool:
    name, _, ending = path.name.rpartition("-")
    return ending in ("wal", "shm", "journal") and (path.parent / name).is_file()


def _read_file(path: Path) -> WrittenFile:
    if path.is_symlink():
        return _with_content(os.fsencode(os.readlink(path)))
    if not stat.S_ISREG(path.stat().st_mode):
        return _with_content(b"no plain file")
    if path.stat().st_size > MAX_UNPACKED_BYTES:
        with path.open("rb") as file:
            return WrittenFile(file_digest(file, "sha256").hexdigest(), path.stat().st_size)
    return _with_content(_unpack(path.read_bytes(), path))


def _with_content(content: bytes) -> WrittenFile:
    kept_content = content if len(content) <= MAX_STORED_BYTES else None
    return WrittenFile(sha256(content).hexdigest(), len(content), kept_content)


def _unpack(data: bytes, path: Path) -> bytes:
    """Return the content of a SQLite, ZIP or gzip file; return any other *data* unchanged."""
    try:
        if data.startswith(b"SQLite format 3\0"):
            with closing(sqlite3.connect(path)) as database:
                return "\n".join(database.iterdump()).encode("utf-8", "surrogateescape")
        if data.startswith(b"PK\3\4"):  # ZIP
            return _unpack_archive(data)
        if data.startswith(b"\x1f\x8b"):  # gzip
            with gzip.open(BytesIO(data)) as file:
                content = file.read(MAX_UNPACKED_BYTES + 1)
            return content if len(content) <= MAX_UNPACKED_BYTES else data
    except (sqlite3.Error, zipfile.BadZipFile, OSError, EOFError, zlib.error, ValueError):
        pass  # the magic number matched, but the file is not in that format
    except (NotImplementedError, RuntimeError):
        pass  # encrypted, or compressed in an uncommon way
    return data


def _unpack_archive(data: bytes) -> bytes:
    """Return names and contents of an archive's members (.zip, .npz, .xlsx, .docx)."""
    with zipfile.ZipFile(BytesIO(data)) as archive:
        members = archive.infolist()
        if sum(member.file_size for member in members) > MAX_UNPACKED_BYTES:
            return data
        return b"\n".join(
            b"%s:\n%s" % (member.filename.encode(), archive.read(member)) for member in members
        )
