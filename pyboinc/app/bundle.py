"""Packs a slave (the program that runs on hosts) and the files it needs into one zip archive.

:mod:`pyboinc.app.program_files` finds the files.  The archive is reproducible: its bytes depend
only on the files' names, contents and executable bits, not on timestamps, the machine or the Python
version.  Its digest therefore identifies the version of the slave.  Entries are not compressed,
because the bytes would then depend on the zlib version; archives are compressed in transit instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from pyboinc.app.archive_size import check_size
from pyboinc.app.outside_files import OutsideFiles, digest_members
from pyboinc.app.program_files import find_program_files
from pyboinc.app.zip_writer import uncompressed_zip
from pyboinc.slave.program import PACKAGE_FILE, SEARCH_PATH_FILE

#: The suffix of the generated slave that calls an executor's function; it exists only in archives.
FUNCTION_SUFFIX = ".call.py"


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
