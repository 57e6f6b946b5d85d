"""Packs a slave and all files that it needs into one archive.

All that :mod:`pyboinc.app.program_files` finds goes into one zip file.  Its bytes depend on the
names and contents of those files, and on which are executable; not on dates, other permissions, the
machine or the version of Python.  So its digest identifies the version of the slave.  Nothing is
compressed: the bytes would depend on the version of zlib, and archives are compressed when they are
sent.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path, PurePosixPath
from zlib import crc32

from pyboinc.app.archive_size import check_member_count, check_size
from pyboinc.app.outside_files import OutsideFiles, digest_members
from pyboinc.app.program_files import find_program_files
from pyboinc.slave.program import PACKAGE_FILE, SEARCH_PATH_FILE

#: The ending of the program that calls a function for an executor; it is in the archive alone.
FUNCTION_SUFFIX = ".call.py"


@dataclass(frozen=True, slots=True)
class Bundle:
    """One slave's archive and what is in it; immutable."""

    #: sha256 of *data*, in hexadecimal
    digest: str
    #: the bytes of the zip file
    data: bytes
    #: the slave's program: its path in the job directory and in the archive
    slave: str
    #: the path of each file in the archive, sorted
    members: tuple[str, ...]
    #: the importable names of the local modules, in the order in which they are imported, and,
    #: with a slash at the end, directories of the job directory in which they are found
    modules: tuple[str, ...]
    #: top-level names of imported modules that are neither local nor of the standard library
    external: tuple[str, ...]
    #: full names of modules that a warm server can import ahead of the slave, in order; some
    #: may not exist ("from numpy import array" gives numpy and numpy.array)
    preload: tuple[str, ...]
    #: the members that are data: they lie around the slave's program as in the job directory
    included: tuple[str, ...]
    #: what the user should know before the first job is made, a line each
    notes: tuple[str, ...] = ()
    #: the names of the large values in it that calls of a function have
    parts: frozenset[str] = frozenset()


def pack(job_directory: Path, slave: str, include: Sequence[str] = ()) -> Bundle:
    """Pack *slave* with the local modules that it imports and the files of *include*.

    *slave* is a path in *job_directory*; *include* has names or glob patterns (``**``
    allowed) in it, a directory standing for all that is below.  ``ConfigurationError``
    if a file is missing, outside, not Python, or if it is too much in all.
    """
    program_files = find_program_files(job_directory, slave, include)
    program_files.note_written_results()
    outside = OutsideFiles(program_files)
    check_size(slave, {name: len(data) for name, data in program_files.files.items()})
    discovery = program_files.discovery
    modules, files = list(discovery.modules), dict(program_files.files)
    if discovery.package:
        files[PACKAGE_FILE] = discovery.package.encode()
        modules += [discovery.package, *(f"{discovery.package}.{name}" for name in modules)]
    if discovery.search_folders:
        searched = [f"{discovery.relative(path)}/" for path in discovery.search_folders]
        files[SEARCH_PATH_FILE] = "\n".join(searched).encode()
        modules += searched
    files.update(digest_members(outside.files))
    data = uncompressed_zip(files, discovery.executable)
    python = {program_files.name, *map(discovery.relative, discovery.modules.values())}
    return Bundle(
        digest=sha256(data).hexdigest(),
        data=data,
        slave=program_files.name,
        members=tuple(sorted(program_files.files)),
        modules=tuple(modules),
        external=tuple(discovery.external),
        preload=tuple(discovery.preload),
        included=tuple(sorted(set(program_files.files) - python)),
        notes=(*program_files.notes, *outside.notes),
    )


def uncompressed_zip(files: Mapping[str, bytes], executable: Collection[str] = ()) -> bytes:
    """Return a zip file of *files* (path -> content), the same bytes on every computer.

    Files in *executable* get that permission when they are unpacked.

    The entries are sorted, dated 1980-01-01 and not compressed.  Each directory has an entry,
    because without it zipimport finds no namespace packages.  We don't use ``zipfile``, because its
    bytes may differ from one version of Python to the next.
    """
    entries = {f"{folder}/": b"" for name in files for folder in _parent_folders(name)}
    entries.update(files)
    check_member_count(len(entries))
    body, directory, offset = [], [], 0
    for name in sorted(entries):
        if name.endswith("/"):
            mode = 0o40755
        else:
            mode = 0o100755 if name in executable else 0o100644
        local, central = _zip_headers(name, entries[name], offset, mode)
        body += [local, entries[name]]
        directory.append(central)
        offset += len(local) + len(entries[name])
    central_size = sum(map(len, directory))
    count = len(directory)
    end = struct.pack("<4s4H2LH", b"PK\5\6", 0, 0, count, count, central_size, offset, 0)
    return b"".join([*body, *directory, end])


def _parent_folders(name: str) -> Iterable[str]:
    """Return the paths of all folders that the member *name* is in."""
    return (parent.as_posix() for parent in PurePosixPath(name).parents if parent.name)


def _zip_headers(name: str, data: bytes, offset: int, mode: int) -> tuple[bytes, bytes]:
    """Return the header before a member, and its entry in the directory at the end."""
    path = name.encode()
    flags = 0 if name.isascii() else 0x800  # the name is UTF-8
    attributes = mode << 16 | (0x10 if name.endswith("/") else 0)
    # version 2.0, flags, stored, 00:00:00, 1980-01-01, checksum, size twice, name, no extra
    common = struct.pack(
        "<5H3L2H", 20, flags, 0, 0, 0x21, crc32(data), len(data), len(data), len(path), 0
    )
    made_on_unix = struct.pack("<H", 3 << 8 | 20)
    tail = struct.pack("<3H2L", 0, 0, 0, attributes, offset)  # comment, disk, text or not
    return b"PK\3\4" + common + path, b"PK\1\2" + made_on_unix + common + tail + path
