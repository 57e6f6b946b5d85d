"""Reserves a job directory for one master, the user's program that submits jobs.

A master works in *phases*, one for each ``pyboinc_master``.  Between them it may idle for days, as
in a notebook, so it lets other commands use the directory::

    free --acquire--> held --suspend--> idle --resume--> held

``release`` leads back to free from either state.
"""

from __future__ import annotations

import os
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import JobDirectoryError
from pyboinc.jobdir.locks import is_open_file_at, take_lock

_FileVersion = tuple[int, int, int] | None
"""The inode, size and modification time of a file; None if it does not exist."""


class MasterLock:
    """The lock on ``.pyboinc/lock`` in *job_directory*."""

    def __init__(self, job_directory: Path) -> None:
        self._job_directory = job_directory
        self._state_directory = job_directory / ".pyboinc"
        self._path = self._state_directory / "lock"
        self._held_descriptor: int | None = None
        self._idle_descriptor: int | None = None
        self._versions_when_suspended: list[_FileVersion] = []

    @property
    def is_held(self) -> bool:
        """Whether this process keeps all others out."""
        return self._held_descriptor is not None

    def acquire(self) -> None:
        """Create ``.pyboinc`` if needed and take the lock, or raise ``DirectoryBusy``."""
        while True:
            if not self._job_directory.is_dir():
                raise JobDirectoryError(
                    f"{self._job_directory} is not a directory; name the job's directory"
                )
            disk.make_directory(self._state_directory)
            try:
                self._held_descriptor = take_lock(self._path)
                return
            except JobDirectoryError as error:
                # Try again only if `pyboinc clean` has just removed .pyboinc.
                if not isinstance(error.__cause__, FileNotFoundError):
                    raise

    def suspend(self) -> None:
        """Let other processes in, by renaming the lock file to ``idle``.

        The renamed file stays locked, so that `pyboinc status` can still find this process.
        """
        if self._held_descriptor is None:
            return
        self._versions_when_suspended = self._versions_of_batch_files()
        with disk.wrap_os_errors("unlock", self._path):
            disk.crash_point("unlock", self._path)
            if is_open_file_at(self._held_descriptor, self._path):
                os.replace(self._path, self._path.with_name("idle"))
        self._idle_descriptor, self._held_descriptor = self._held_descriptor, None

    def resume(self) -> None:
        """Take the lock again; raise if another process has changed the batch in the meantime."""
        self.acquire()
        self._close_idle_descriptor()
        if self.has_batch_changed():
            raise JobDirectoryError(
                f"another command has changed the batch in {self._job_directory} between two "
                "phases of this program. Nothing is lost: run it again"
            )

    def has_batch_changed(self) -> bool:
        """Return whether the batch of jobs in the directory has changed since :meth:`suspend`."""
        return self._versions_of_batch_files() != self._versions_when_suspended

    def _versions_of_batch_files(self) -> list[_FileVersion]:
        # Every change to a batch touches one of these files.
        return [_file_version(self._state_directory / name) for name in ("run.json", "journal")]

    def verify(self) -> None:
        """Raise if the directory was moved, or the lock file removed, while the lock was held.

        Another job directory, with its own master, may now occupy the path.
        """
        descriptor = self._held_descriptor
        if descriptor is not None and not is_open_file_at(descriptor, self._path):
            raise directory_moved_error(self._job_directory)

    def release(self) -> None:
        """Give up the lock for good."""
        self._close_idle_descriptor()
        if self._held_descriptor is not None:
            disk.close(self._held_descriptor)
            self._held_descriptor = None

    def _close_idle_descriptor(self) -> None:
        if self._idle_descriptor is not None:
            disk.close(self._idle_descriptor)
            self._idle_descriptor = None


def _file_version(path: Path) -> _FileVersion:
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns


def directory_moved_error(job_directory: Path) -> JobDirectoryError:
    """Return the error for a job directory that is no longer at its path."""
    return JobDirectoryError(
        f"{job_directory} was moved or replaced while a master was running in it; nothing is "
        "lost: run the same command where the directory is now"
    )
