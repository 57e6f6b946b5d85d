"""File locks that keep two processes from working in the same job directory.

A lock is an ``flock`` on a file that contains the holder's process ID and host name.  The kernel
releases it however the process ends, so there are no stale locks.
"""

from __future__ import annotations

import fcntl
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from pyboinc.disk import close, crash_point, make_directory, wrap_os_errors
from pyboinc.errors import DirectoryBusy, JobDirectoryError

_MAX_HOLDER_BYTES = 300  # enough for a process ID and a host name
_SECONDS_BEFORE_ATTEMPTS = (0.0, 0.01, 0.05)

_closed_in_forks: dict[int, os.stat_result] = {}
"""The descriptors that forked children must not keep, each with the status of its file.

The status reveals a descriptor that was closed and whose number was reused for another file.
"""


class _Holder(NamedTuple):
    """The process that holds a lock; the defaults stand for "unknown"."""

    pid: int = 0
    hostname: str = ""


def close_in_forks(descriptor: int) -> None:
    """Close *descriptor* in every child forked from this process.

    An open lock or connection signals that this process is alive.  A child that outlives it, such
    as a pool worker started by the user's code, would otherwise keep the descriptor open.
    """
    _closed_in_forks[descriptor] = os.fstat(descriptor)


def _close_after_fork() -> None:
    """Replace the parent's descriptors with /dev/null, so that their numbers are not reused."""
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for descriptor, status in _closed_in_forks.items():
        with suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), status):
                os.dup2(null, descriptor, inheritable=False)
    os.close(null)
    _closed_in_forks.clear()


os.register_at_fork(after_in_child=_close_after_fork)


def _make_and_lock(state: Path) -> int:
    """Create the directory *state* (``.pyboinc``) if it is missing, and lock it.

    Retry if `pyboinc clean` removes it between those two steps.
    """
    while True:
        if not state.parent.is_dir():
            raise JobDirectoryError(f"{state.parent} is not a directory; name the job's directory")
        make_directory(state)
        try:
            return take_lock(state / "lock")
        except JobDirectoryError as error:
            if not isinstance(error.__cause__, FileNotFoundError):
                raise


def take_lock(path: Path) -> int:
    """Lock the file *path* for this process and return its descriptor.

    Raises :class:`DirectoryBusy`, naming the holder's process ID, if it is already locked.
    """
    _open_standard_descriptors()
    descriptor = try_lock_exclusive(path)
    if descriptor is None:
        pid, hostname = _read_holder(path) or _Holder()
        where = f" on {hostname}" if hostname not in ("", os.uname().nodename) else ""
        stop = f"^C, or kill -INT {pid}{where}" if pid else "^C"
        raise DirectoryBusy(
            f"process {pid or 'unknown'} is at work in {path.parent.parent}; wait until it has "
            f"ended or stop it ({stop}; nothing is lost), then run this command again"
        )
    return descriptor


def _open_standard_descriptors() -> None:
    """Open stdin, stdout and stderr to /dev/null, if they are closed (as by ``2>&-``).

    Otherwise the next file that is opened would get the number of stderr, and child processes would
    write their errors into it.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)


def is_at(descriptor: int, path: Path | str) -> bool:
    """Return whether the file open as *descriptor* is still at *path*.

    Raises :class:`JobDirectoryError` if *path* can not be examined.
    """
    try:
        with wrap_os_errors("look at", path):
            return os.path.samestat(os.fstat(descriptor), os.stat(path))
    except JobDirectoryError as error:
        if isinstance(error.__cause__, FileNotFoundError | NotADirectoryError):
            return False
        raise


def try_lock_shared(path: Path) -> int | None:
    """Take a shared lock on *path*; return its descriptor, or None if locked exclusively."""
    return _open_locked(path, shared=True)


def try_lock_exclusive(path: Path) -> int | None:
    """Take an exclusive lock on *path*; return its descriptor, or None if already locked."""
    with wrap_os_errors("lock", path):
        descriptor = _open_locked(path, shared=False)
        if descriptor is not None:
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, f"{os.getpid()}\n{os.uname().nodename}\n".encode(), 0)
    return descriptor


def _open_locked(path: Path, shared: bool) -> int | None:
    """Open and lock the file *path*; return its descriptor, or None on a conflicting lock."""
    with wrap_os_errors("lock", path):
        crash_point("lock", path)
        while True:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666)
            if not _flock(descriptor, shared):
                close(descriptor)
                return None
            if is_at(descriptor, path):
                close_in_forks(descriptor)
                return descriptor
            # The previous holder removed the file after we opened it.  A lock on a removed file
            # keeps nobody out, so try again.
            close(descriptor)


def _flock(descriptor: int, shared: bool) -> bool:
    """Try up to three times to lock the file; return whether that succeeded.

    One attempt is not enough, because :func:`lock_holder` briefly takes a shared lock.
    """
    mode = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
    for pause in _SECONDS_BEFORE_ATTEMPTS:
        time.sleep(pause)
        try:
            fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
            return True
        except BlockingIOError:
            pass
    return False


def lock_holder(path: Path) -> int | None:
    """Return the ID of the process that holds the lock *path*: 0 if unknown, None if free."""
    holder = _read_holder(path)
    return None if holder is None else holder.pid


def _read_holder(path: Path) -> _Holder | None:
    """Return the process that holds the lock *path*, or None if it is free."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return None
    except BlockingIOError:
        pid_text, _, hostname = os.read(descriptor, _MAX_HOLDER_BYTES).partition(b"\n")
        pid = int(pid_text) if pid_text.isdigit() else 0
        return _Holder(pid, hostname.decode("utf-8", "replace").strip())
    finally:
        close(descriptor)


class LockedDirectory:
    """The job directory *path*, reserved for this process from :meth:`lock` to :meth:`close`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.state = path / ".pyboinc"
        self.is_new = False
        """Whether this process created ``.pyboinc``."""
        self._lock: int | None = None  # the descriptor of the lock file
        self._idle: int | None = None  # that descriptor after unlock() renamed the file to "idle"
        self._signature_at_unlock: list[tuple[int, int, int] | None] = []

    @property
    def is_locked(self) -> bool:
        """Whether this process holds the lock."""
        return self._lock is not None

    def lock(self) -> None:
        """Lock the directory; raise :class:`DirectoryBusy` if another process holds the lock."""
        self.is_new = not self.state.exists()
        self._lock = _make_and_lock(self.state)

    def unlock(self) -> None:
        """Release the directory after a phase (one ``pyboinc_master``), and remember its state.

        The program may live on for days, as a notebook does.  The lock file is renamed to ``idle``
        rather than closed, so that `pyboinc status` can still find the process.
        """
        if self._lock is None:
            return
        self._signature_at_unlock = self._signature()
        path = self.state / "lock"
        with wrap_os_errors("unlock", path):
            crash_point("unlock", path)
            if is_at(self._lock, path):
                os.replace(path, path.with_name("idle"))
        self._idle, self._lock = self._lock, None

    def lock_again(self) -> None:
        """Lock the directory for the next phase; raise if the batch was changed in between."""
        self._lock = _make_and_lock(self.state)
        self._close_idle()
        if self.was_changed():
            raise JobDirectoryError(
                f"another command has changed the batch in {self.path} between two phases of this "
                "program. Nothing is lost: run it again"
            )

    def was_changed(self) -> bool:
        """Whether the batch has changed since :meth:`unlock`."""
        return self._signature() != self._signature_at_unlock

    def _signature(self) -> list[tuple[int, int, int] | None]:
        """Return inode, size and mtime of the files that every change to the batch touches."""
        signature: list[tuple[int, int, int] | None] = []
        for name in ("run.json", "journal"):
            try:
                status = os.stat(self.state / name)
                signature.append((status.st_ino, status.st_size, status.st_mtime_ns))
            except FileNotFoundError:
                signature.append(None)
        return signature

    def check_place(self) -> None:
        """Raise if the directory was moved, or its lock removed, while this master was running.

        Another job directory, with its own master, may now occupy the path.
        """
        if self._lock is not None and not is_at(self._lock, self.state / "lock"):
            raise directory_moved_error(self.path)

    def _close_idle(self) -> None:
        if self._idle is not None:
            close(self._idle)
            self._idle = None

    def close(self) -> None:
        """Release the lock."""
        self._close_idle()
        if self._lock is not None:
            close(self._lock)
            self._lock = None


def directory_moved_error(path: Path) -> JobDirectoryError:
    """Return the error for a job directory that is no longer at *path*."""
    return JobDirectoryError(
        f"{path} was moved or replaced while a master was at work in it; nothing is lost: run "
        "the same command where the directory is now"
    )
