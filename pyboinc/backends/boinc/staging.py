"""Puts files into the project's download hierarchy, from which clients download them.

A file appears complete and never changes, because clients keep it and download no other file with
its name.  File modes don't depend on the umask: the web server must read the files, and the
project's file deleter must remove them, and both run as other users.  The checksum of a file is
written after it into ``NAME.md5``.  If that is newer than the file, create_work does not read the
file again.

To sync each file would take milliseconds.  Instead, :meth:`Staging.sync` makes all of them durable
before their jobs are made.
"""

from __future__ import annotations

import os
import stat
from concurrent.futures import Future, ThreadPoolExecutor
from hashlib import md5
from pathlib import Path

from pyboinc import disk
from pyboinc.backends.boinc.permissions import why_no_access
from pyboinc.backends.boinc.project_config import Project
from pyboinc.errors import BackendError

_FILE_MODE = 0o664
_DIRECTORY_MODE = 0o775
_OPEN_FLAGS = os.O_CREAT | os.O_TRUNC | os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW


class Staging:
    """Writes into the download hierarchy of *project*."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._made_directories: set[str] = set()

    def stage(self, name: str, data: bytes) -> None:
        """Write *data* to the file *name*, which is durable after :meth:`sync`."""
        disk.crash_point("stage", name)
        path = self._path(name)
        try:
            self._make_directory(os.path.dirname(path))
            write_shared_file(path, data)
            cksum = md5(data, usedforsecurity=False).hexdigest()
            _write_in_place(f"{path}.md5", b"%s %d\n" % (cksum.encode(), len(data)))
        except OSError as error:
            raise self._explain_error(path, error) from error

    def has_file(self, name: str, size: int) -> bool:
        """Return whether the file *name* has *size* bytes, and a checksum beside it."""
        path = self._path(name)
        try:
            return os.stat(path).st_size == size and os.stat(f"{path}.md5").st_size > 0
        except FileNotFoundError:
            return False

    def remove(self, name: str) -> None:
        """Remove the file *name*, if it is there."""
        path = self._path(name)
        for file in (path, f"{path}.md5"):
            disk.remove(Path(file))

    def _path(self, name: str) -> str:
        return self._project.hierarchy_path(self._project.download_folder, name)

    def sync(self) -> None:
        """Make all staged files durable."""
        disk.sync_file_system(self._project.download_folder)

    def start_sync(self) -> Future[bool]:
        """Start to make all staged files durable, and return at once.

        More files may be staged meanwhile.
        """
        disk.crash_point("sync", self._project.download_folder)
        pool = ThreadPoolExecutor(1)
        try:
            return pool.submit(disk.sync_now, self._project.download_folder)
        finally:
            pool.shutdown(wait=False)

    def _make_directory(self, path: str) -> None:
        """Make a directory of the hierarchy into which the project's group can write."""
        if path in self._made_directories:
            return
        try:
            os.mkdir(path)
            parent = os.stat(os.path.dirname(path))
            if os.stat(path).st_gid != parent.st_gid:
                os.chown(path, -1, parent.st_gid)
            os.chmod(path, _DIRECTORY_MODE | (parent.st_mode & stat.S_ISGID))
        except FileExistsError:
            pass
        self._made_directories.add(path)

    def _explain_error(self, path: str, error: OSError) -> BackendError:
        """Return the error for the user after *path* could not be written."""
        if isinstance(error, PermissionError):
            directory = Path(path).parent
            return BackendError(
                f"{directory} can not be written to: {why_no_access(directory, self._project.root)}"
            )
        return BackendError(
            f"{path} can not be staged: {error.strerror}; mend that and run the same command"
        )


def write_shared_file(path: str | Path, data: bytes) -> None:
    """Replace the file *path* in one step, and let the project's group change it."""
    directory, name = os.path.split(path)
    temporary = f"{directory}/.{name}.tmp"
    _write_in_place(temporary, data)
    os.rename(temporary, path)


def _write_in_place(path: str, data: bytes) -> None:
    descriptor = os.open(path, _OPEN_FLAGS, _FILE_MODE)
    try:
        os.fchmod(descriptor, _FILE_MODE)
        view = memoryview(data)
        while view:
            view = view[os.write(descriptor, view) :]
    finally:
        os.close(descriptor)
