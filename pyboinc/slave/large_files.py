"""Lists, links and verifies a job's *large files*: data files that are not inside its archive.

The archive only lists each one's name and SHA-256, so the archive's signature covers the content.
The content is stored under a name that is derived from the digest.  All jobs and batches that need
the same bytes therefore share one download, whatever their code.

A stored file whose digest has been verified gets a fixed modification time.  Every write changes
that time, and a server cannot set it, so a file that still has it need not be hashed again.

A job's link is not read-only on Windows or macOS.  On macOS, where jobs run as another user, every
job hashes the file, and gets its own copy of an executable one.
"""

from __future__ import annotations

import os

from pyboinc.errors import RejectedArchive, SlaveError

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from collections.abc import Iterable

LARGE_FILES_MEMBER = ".pyboinc-large-files"
"""The archive member that lists the large files, as JSON: the fields of each `LargeFile`."""

LARGE_FILES_DIRECTORY = "large"
"""The directory that stores large files.  It is beside the directory that stores archives."""

STORED_NAME_PREFIX = "pyb_large_"

MAX_LARGE_FILES = 80
"""The most that one job can have.  BOINC's ``create_work`` reads 4,096 characters for a job."""

MAX_LARGE_FILE_BYTES = 10**12

CHUNK_BYTES = 1 << 20

UNCHANGED_TIME = 946_684_800  # 1 January 2000


class LargeFile:
    """A file of *size* bytes with the SHA-256 *digest*, whose path in the archive is *name*.

    *is_of_call* means that a call has named the file, rather than the program as a whole.
    """

    def __init__(
        self, name: str, digest: str, size: int, is_executable: bool, is_of_call: bool
    ) -> None:
        self.name = name
        self.digest = digest
        self.size = size
        self.is_executable = is_executable
        self.is_of_call = is_of_call

    @property
    def stored_name(self) -> str:
        """The name under which servers and hosts store the content."""
        return stored_name(self.digest)


def stored_name(digest: str) -> str:
    return STORED_NAME_PREFIX + digest[:32]


def to_member(files: Iterable[LargeFile]) -> bytes:
    """Return the content of :data:`LARGE_FILES_MEMBER` for these *files*."""
    import json

    ordered = sorted(files, key=lambda file: file.name)
    return json.dumps([vars(file) for file in ordered], indent=1, sort_keys=True).encode()


def from_member(data: bytes) -> list[LargeFile]:
    """Parse :data:`LARGE_FILES_MEMBER`; raise :class:`RejectedArchive` if it is invalid."""
    import json

    try:
        files = [LargeFile(**fields) for fields in json.loads(data)]
    except (ValueError, TypeError, RecursionError):
        files = []
    if not 0 < len(files) <= MAX_LARGE_FILES or not all(map(_is_valid, files)):
        raise RejectedArchive("the archive's list of large files is invalid; pack the slave again")
    return files


def _is_valid(file: LargeFile) -> bool:
    return (
        [type(value) for value in vars(file).values()] == [str, str, int, bool, bool]
        and len(file.digest) == 64
        and not file.digest.strip("0123456789abcdef")
        and 0 <= file.size <= MAX_LARGE_FILE_BYTES
    )


def listed_in(program_directory: str) -> list[LargeFile]:
    try:
        with open(os.path.join(program_directory, LARGE_FILES_MEMBER), "rb") as file:
            return from_member(file.read())
    except FileNotFoundError:
        return []


def mark_as_verified(path: str) -> None:
    try:
        os.utime(path, (UNCHANGED_TIME, UNCHANGED_TIME))
    except PermissionError:
        return  # a client's downloads belong to another user on macOS, so each job hashes them


def is_hard_link_to_stored_file(status: os.stat_result) -> bool:
    return status.st_nlink > 1 and status.st_mtime == UNCHANGED_TIME


def is_intact(path: str, digest: str, size: int) -> bool:
    """Return whether the file *path* exists with this content.  It is hashed at most once."""
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return False
    if status.st_size != size:
        return False
    if status.st_mtime == UNCHANGED_TIME:
        return True

    from hashlib import sha256

    content = sha256()
    with open(path, "rb") as file:
        for chunk in iter(lambda: file.read(CHUNK_BYTES), b""):
            content.update(chunk)
    if content.hexdigest() != digest:
        return False
    mark_as_verified(path)
    return True


def check(path: str, file: LargeFile, store: str = "") -> None:
    """Raise :class:`SlaveError` unless *path* leads to the content of *file*.

    A damaged copy is removed, so that it is fetched again.  If *path* is a hard link or a copy, it
    does not lead to the stored file, which is therefore looked up in the directory *store*.
    """
    if is_intact(path, file.digest, file.size):
        return
    problem = "is missing"
    if os.path.exists(path):
        problem = "was damaged, or changed by a job, and has been removed"
        try:
            if store:
                _remove_if_damaged(os.path.join(store, file.stored_name), file)
            _remove_if_damaged(path, file)
        except OSError as error:  # on Windows, while another job has it open
            problem = f"was damaged, or changed by a job, and cannot be removed ({error.strerror})"
    # Servers recognize these words (jobs/backend_api/causes.py).
    raise SlaveError(
        f"this computer's copy of {os.path.basename(file.name)} {problem}; a BOINC client "
        "downloads it again, and a master copies it again when it is restarted"
    )


def _remove_if_damaged(path: str, file: LargeFile) -> None:
    """Remove what *path* leads to, unless it is intact: it may have been fetched again since."""
    if os.path.exists(path) and not is_intact(path, file.digest, file.size):
        os.unlink(os.path.realpath(path))
