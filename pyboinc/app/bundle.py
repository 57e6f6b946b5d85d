"""Packs a slave (the program that runs on hosts) and the files it needs into one zip archive.

:mod:`pyboinc.app.program_files` finds the files.  The archive is reproducible: its bytes depend
only on the files' names, contents and executable bits, not on timestamps, the machine or the Python
version.  Its digest therefore identifies the version of the slave.  Entries are not compressed,
because the bytes would then depend on the zlib version; archives are compressed in transit instead.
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

#: The suffix of the generated slave that calls an executor's function; it exists only in archives.
FUNCTION_SUFFIX = ".call.py"

# Field values defined by the zip format.
_ZIP_VERSION = 20  # 2.0
_MADE_ON_UNIX = 3 << 8
_UTF8_NAME_FLAG = 0x800
_DOS_DIRECTORY_FLAG = 0x10
_DOS_DATE = 0x21  # 1980-01-01


@dataclass(frozen=True, slots=True)
class Bundle:
    """A slave's archive, with a description of its contents."""

    #: sha256 of *data*, in hexadecimal
    digest: str
    #: the bytes of the zip file
    data: bytes
    #: the path of the slave, relative to both the job directory and the archive
    slave: str
    #: the path of each file in the archive, sorted
    members: tuple[str, ...]
    #: the names of the local modules in import order, followed by the extra directories that are
    #: searched for modules (relative to the job directory, with a trailing slash)
    modules: tuple[str, ...]
    #: top-level names of imported modules that are neither local nor in the standard library
    external: tuple[str, ...]
    #: full names of modules that a fork server can import before the slave starts, in order; some
    #: may not be modules ("from numpy import array" gives numpy and numpy.array)
    preload: tuple[str, ...]
    #: the members that are data files; they keep their position relative to the slave
    included: tuple[str, ...]
    #: one-line warnings to show the user before the first job is created
    notes: tuple[str, ...] = ()
    #: the names of the large values that the archive carries for an executor's function calls
    parts: frozenset[str] = frozenset()


def pack(job_directory: Path, slave: str, include: Sequence[str] = ()) -> Bundle:
    """Pack *slave*, the local modules that it imports and the files matched by *include*.

    *slave* is a path in *job_directory*.  *include* lists files, whole directories or glob patterns
    (``**`` is allowed).  Raises ``ConfigurationError`` if a file is missing, is outside the job
    directory or is not valid Python, or if the total size is too large.
    """
    program_files = find_program_files(job_directory, slave, include)
    program_files.note_written_results()
    outside = OutsideFiles(program_files)
    check_size(slave, {name: len(data) for name, data in program_files.files.items()})
    discovery = program_files.discovery
    modules = list(discovery.modules)
    files = dict(program_files.files)
    if discovery.package:
        files[PACKAGE_FILE] = discovery.package.encode()
        modules += [discovery.package, *(f"{discovery.package}.{name}" for name in modules)]
    if discovery.search_folders:
        searched = [f"{discovery.relative(path)}/" for path in discovery.search_folders]
        files[SEARCH_PATH_FILE] = "\n".join(searched).encode()
        modules += searched
    files.update(digest_members(outside.files))
    data = uncompressed_zip(files, discovery.executable)
    module_files = {program_files.name, *map(discovery.relative, discovery.modules.values())}
    return Bundle(
        digest=sha256(data).hexdigest(),
        data=data,
        slave=program_files.name,
        members=tuple(sorted(program_files.files)),
        modules=tuple(modules),
        external=tuple(discovery.external),
        preload=tuple(discovery.preload),
        included=tuple(sorted(set(program_files.files) - module_files)),
        notes=(*program_files.notes, *outside.notes),
    )


def uncompressed_zip(files: Mapping[str, bytes], executable: Collection[str] = ()) -> bytes:
    """Return a reproducible zip file of *files*, which maps paths to contents.

    The files named in *executable* are marked as executable.

    Entries are sorted, dated 1980-01-01 and not compressed.  Each directory gets its own entry,
    which zipimport needs to find namespace packages.  We avoid ``zipfile`` because its output may
    differ between Python versions.
    """
    entries = {f"{folder}/": b"" for name in files for folder in _parent_folders(name)}
    entries.update(files)
    check_member_count(len(entries))
    body = []
    directory = []
    offset = 0
    for name in sorted(entries):
        if name.endswith("/"):
            mode = 0o40755
        else:
            mode = 0o100755 if name in executable else 0o100644
        data = entries[name]
        header, directory_entry = _zip_headers(name, data, offset, mode)
        body += [header, data]
        directory.append(directory_entry)
        offset += len(header) + len(data)
    central_size = sum(map(len, directory))
    count = len(directory)
    # signature, two disk numbers, entries on this disk and in all, size, offset, comment length
    end = struct.pack("<4s4H2LH", b"PK\5\6", 0, 0, count, count, central_size, offset, 0)
    return b"".join([*body, *directory, end])


def _parent_folders(name: str) -> Iterable[str]:
    """Return the paths of all folders that contain the member *name*."""
    return (parent.as_posix() for parent in PurePosixPath(name).parents if parent.name)


def _zip_headers(name: str, data: bytes, offset: int, mode: int) -> tuple[bytes, bytes]:
    """Return a member's local file header and its central directory entry."""
    path, size = name.encode(), len(data)
    flags = 0 if name.isascii() else _UTF8_NAME_FLAG
    attributes = mode << 16 | (_DOS_DIRECTORY_FLAG if name.endswith("/") else 0)
    # version, flags, compression (none), time, date, CRC, both sizes, lengths of name and extra
    common = struct.pack(
        "<5H3L2H", _ZIP_VERSION, flags, 0, 0, _DOS_DATE, crc32(data), size, size, len(path), 0
    )
    made_by = struct.pack("<H", _MADE_ON_UNIX | _ZIP_VERSION)
    tail = struct.pack("<3H2L", 0, 0, 0, attributes, offset)  # no comment, disk 0, not text
    return b"PK\3\4" + common + path, b"PK\1\2" + made_by + common + tail + path
