"""Puts files into the project's download hierarchy, from which clients download them.

A file appears complete and never changes, because clients keep it and download no other file with
its name.  File modes don't depend on the umask: the web server must read the files, and the
project's file deleter must remove them, and both run as other users.  The checksum of a file is
written after it into ``NAME.md5``.  If that is newer than the file, create_work does not read the
file again.

To sync each file would take milliseconds, so the caller syncs the file system once for many.
"""

from __future__ import annotations

import os
import stat
from hashlib import md5
from pathlib import Path

from pyboinc import disk
from pyboinc.backends.boinc.permissions import why_no_access
from pyboinc.backends.boinc.project_config import Project
from pyboinc.errors import BackendError

_FILE_MODE = 0o664
_DIRECTORY_MODE = 0o775
_OPEN_FLAGS = os.O_CREAT | os.O_TRUNC | os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW


def stage_file(project: Project, name: str, data: bytes) -> None:
    """Write *data* to the file *name* in the download hierarchy, without syncing it."""
    disk.crash_point("stage", name)
    path = project.download_path(name)
    checksum = md5(data, usedforsecurity=False).hexdigest()
    try:
        _make_shared_directory(path.parent)
        write_shared_file(path, data)
        _write_in_place(f"{path}.md5", f"{checksum} {len(data)}\n".encode())
    except PermissionError as error:
        reason = why_no_access(path.parent, project.root)
        raise BackendError(f"{path.parent} can not be written to: {reason}") from error
    except OSError as error:
        raise BackendError(
            f"{path} can not be staged: {error.strerror}; mend that and run the same command"
        ) from error


def is_staged(project: Project, name: str, size: int) -> bool:
    """Return whether the file *name* has *size* bytes, and a checksum beside it."""
    path = project.download_path(name)
    try:
        return path.stat().st_size == size and os.stat(f"{path}.md5").st_size > 0
    except FileNotFoundError:
        return False


def unstage_file(project: Project, name: str) -> None:
    """Remove the file *name* and its checksum, if they are there."""
    path = project.download_path(name)
    disk.remove(path)
    disk.remove(Path(f"{path}.md5"))


def _make_shared_directory(path: Path) -> None:
    """Make a directory into which the project's group can write, unless it exists."""
    try:
        path.mkdir()
    except FileExistsError:
        return
    parent = path.parent.stat()
    if path.stat().st_gid != parent.st_gid:
        os.chown(path, -1, parent.st_gid)
    path.chmod(_DIRECTORY_MODE | (parent.st_mode & stat.S_ISGID))


def write_shared_file(path: str | Path, data: bytes) -> None:
    """Replace the file *path* in one step, and let the project's group change it."""
    directory, name = os.path.split(path)
    temporary = f"{directory}/.{name}.tmp"
    _write_in_place(temporary, data)
    os.rename(temporary, path)


def _write_in_place(path: str, data: bytes) -> None:
    with open(os.open(path, _OPEN_FLAGS, _FILE_MODE), "wb") as file:
        os.fchmod(file.fileno(), _FILE_MODE)
        file.write(data)
