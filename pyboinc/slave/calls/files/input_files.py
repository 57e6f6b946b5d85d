"""Writes the files that come in a job's input, rather than in its archive.

The input is not signed.  So a file that could run without the program's asking for it, such as a
module, is written only if the archive lists its digest.
"""

from __future__ import annotations

import os
from contextlib import suppress
from hashlib import sha256
from typing import Callable, Iterable, Iterator, Mapping, Sequence

from pyboinc.codec.output_files import CODE_SUFFIXES
from pyboinc.errors import SlaveError
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.job_values import JobValues
from pyboinc.slave.calls.script import ImportedProgram
from pyboinc.slave.files import (
    mark_as_unchanged,
    require_valid_name,
    write_atomically,
)

FILE_PREFIX = "file "
"""Begins the name of an attachment that holds a file's content."""

LARGE_FILE_PREFIX = "large file "
"""Begins the name of an attachment that only identifies a large file's version, for the pool."""

_SUFFIXES_TO_SIGN = (*CODE_SUFFIXES, ".bat", ".cmd", ".com", ".dll", ".dylib", ".exe")

_DATA_SUFFIXES = (".csv", ".dat", ".json", ".npy", ".npz", ".tsv", ".txt")
"""Files with these suffixes need no signature, even if they replace one of the archive.

Programs rewrite them between rounds of calls, which would otherwise need a new archive each time.
"""


def digests_of_code(
    attachments: Mapping[str, bytes], path_of: Callable[[str], str], in_archive: Iterable[str]
) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the digest of each file in an input that needs a signature.

    Modules and libraries need one.  So does a file that replaces one of those *in_archive*, since a
    call may run or unpickle it.  *path_of* turns a name into a normalized path.
    """
    options = JobOptions.of(attachments)
    files = list(_attached_files(attachments))
    archive_paths = {path_of(name).lower() for name in in_archive} if files else set()
    for name, content in files:
        path = path_of(name).lower()
        is_data = path.endswith(_DATA_SUFFIXES) and name not in options.executable
        may_replace_code = path in archive_paths and not is_data
        if may_replace_code or path.endswith(_SUFFIXES_TO_SIGN):
            yield name, sha256(f"{FILE_PREFIX}{name!a}".encode() + content).digest()


def require_signed_code(
    attachments: Mapping[str, bytes], program: ImportedProgram, values: JobValues
) -> None:
    in_archive = program.manifest.get("data_files", ())
    for name, digest in digests_of_code(attachments, program.path_of, in_archive):
        values.require_signed(digest, f"the file {name!r:.80}")


def _attached_files(attachments: Mapping[str, bytes]) -> Iterator[tuple[str, bytes]]:
    for key, content in attachments.items():
        if key.startswith(FILE_PREFIX):
            yield key[len(FILE_PREFIX) :], content


def write_files(
    attachments: Mapping[str, bytes], executable: Sequence[str], program: ImportedProgram
) -> None:
    """Write the *attachments* that are files to the paths where the calls expect them."""
    for name, content in _attached_files(attachments):
        path = _prepare_path(name, program)
        program.given_files[path] = content
        if program.is_resumed:  # the call may have changed the file
            continue
        write_atomically(path, content)
        if name in executable:
            os.chmod(path, 0o755)
        if program.outputs:
            mark_as_unchanged(path)


def _prepare_path(name: str, program: ImportedProgram) -> str:
    """Return the path of a file that came in the job's input, and create its directory."""
    require_valid_name(name)
    path = program.path_of(name)
    if not program.contains(path):
        raise SlaveError("a file of a call is outside the job's directory: " + name)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    return path


def make_directories(names: Sequence[str], program: ImportedProgram) -> None:
    for path in map(program.path_of, names):
        if program.contains(path):
            with suppress(OSError, ValueError):  # this system forbids the name; few calls need it
                os.makedirs(path, exist_ok=True)
