"""Locks of a job directory.

A lock is an ``flock`` on a file that holds the process ID and the host name.  The system releases
it however the process ends, so no lock is left behind.
"""

from __future__ import annotations

import fcntl
import os
import time
from contextlib import suppress
from pathlib import Path

from pyboinc.disk import close, crash_point, make_directory, wrap_os_errors
from pyboinc.errors import DirectoryBusy, JobDirectoryError

_closed_in_forks: dict[int, os.stat_result] = {}
"""The descriptors that forks must not keep, with the status of their files.

A descriptor may have been closed since, and its number may belong to another file now.
"""


def close_in_forks(descriptor: int) -> None:
    """Close *descriptor* in each process that is forked from this one.

    An open lock or connection says that this process is alive.  A fork may live longer, as a worker
    of a pool that a handler has started, and would keep it open.
    """
    _closed_in_forks[descriptor] = os.fstat(descriptor)


def _close_after_fork() -> None:
    """Replace the parent's descriptors by /dev/null, so that their numbers stay in use."""
    null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    for descriptor, status in _closed_in_forks.items():
        with suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), status):
                os.dup2(null, descriptor, inheritable=False)
    os.close(null)
    _closed_in_forks.clear()


os.register_at_fork(after_in_child=_close_after_fork)


def _make_and_lock(state: Path) -> int:
    """Make the directory *state* (``.pyboinc``) if it is missing, and lock it.

    If `pyboinc clean` removes it between these two steps, begin again.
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

    Raises :class:`DirectoryBusy` with the number of the process that holds it.
    """
    _open_standard_descriptors()
    descriptor = lock_alone(path)
    if descriptor is None:
        process, computer = _read_holder(path) or (0, "")
        where = f" on {computer}" if computer not in ("", os.uname().nodename) else ""
        stop = f"^C, or kill -INT {process}{where}" if process else "^C"
        raise DirectoryBusy(
            f"process {process or 'unknown'} is at work in {path.parent.parent}; wait until it has "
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
    """Return whether the file that is open as *descriptor* still lies at *path*.

    Raises :class:`JobDirectoryError` if *path* can not be examined.
    """
    try:
        with wrap_os_errors("look at", path):
            return os.path.samestat(os.fstat(descriptor), os.stat(path))
    except JobDirectoryError as error:
        if isinstance(error.__cause__, FileNotFoundError | NotADirectoryError):
            return False
        raise


def lock_shared(path: Path) -> int | None:
    """Take a shared lock on the file *path*; None if somebody holds it alone."""
    return _open_locked(path, shared=True)


def lock_alone(path: Path) -> int | None:
    """Lock the file *path* for this process alone; None if anybody holds it."""
    with wrap_os_errors("lock", path):
        descriptor = _open_locked(path, shared=False)
        if descriptor is not None:
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, f"{os.getpid()}\n{os.uname().nodename}\n".encode(), 0)
    return descriptor


def _open_locked(path: Path, shared: bool) -> int | None:
    """Open and lock the file *path*, and return its descriptor; None if another lock forbids it."""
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
            # The last holder removed the file after we had opened it.  Our lock is on that removed
            # file and keeps nobody out, so we try again.
            close(descriptor)


def _flock(descriptor: int, shared: bool) -> bool:
    """Return whether the file could be locked, in three attempts.

    One is not enough because :func:`lock_holder` takes a shared lock for a moment.
    """
    kind = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
    for pause in (0.0, 0.01, 0.05):
        time.sleep(pause)
        try:
            fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
            return True
        except BlockingIOError:
            pass
    return False


def lock_holder(path: Path) -> int | None:
    """Return the number of the process that holds the lock *path* (0: unknown), or None."""
    holder = _read_holder(path)
    return None if holder is None else holder[0]


def _read_holder(path: Path) -> tuple[int, str] | None:
    """Return the process (0: unknown) and computer that hold the lock *path*, or None."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return None
    except BlockingIOError:
        number, _, computer = os.read(descriptor, 300).partition(b"\n")
        process = int(number) if number.isdigit() else 0
        return process, computer.decode("utf-8", "replace").strip()
    finally:
        close(descriptor)


class LockedDirectory:
    """The job directory *path*, closed to other masters between :meth:`lock` and :meth:`close`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.state = path / ".pyboinc"
        self.is_new = False
        """Whether this process has made ``.pyboinc``."""
        self._lock = -1  # the descriptor of the locked file; -1 without a lock
        self._idle = -1  # the same file after unlock(), when it is called idle; -1 without one
        self._signature_at_unlock: list[tuple[int, int, int] | None] = []

    @property
    def is_locked(self) -> bool:
        """Whether this process has the lock."""
        return self._lock >= 0

    def lock(self) -> None:
        """Lock the directory for this process; raises :class:`DirectoryBusy` if another has it."""
        self.is_new = not self.state.exists()
        self._lock = _make_and_lock(self.state)

    def unlock(self) -> None:
        """Let others change the batch between two phases, and remember its state.

        After a phase the program may live on for days, as a notebook does.  The locked file is
        renamed to ``idle``, so that `pyboinc status` still finds the process.
        """
        if not self.is_locked:
            return
        self._signature_at_unlock = self._signature()
        path = self.state / "lock"
        with wrap_os_errors("unlock", path):
            crash_point("unlock", path)
            if is_at(self._lock, path):
                os.replace(path, path.with_name("idle"))
        self._idle, self._lock = self._lock, -1

    def lock_again(self) -> None:
        """Lock the directory for the next phase; raise if anybody has changed the batch since."""
        self._lock = _make_and_lock(self.state)
        self._close_idle()
        if self.was_changed():
            raise JobDirectoryError(
                f"another command has changed the batch in {self.path} between two phases of this "
                "program. Nothing is lost: run it again"
            )

    def was_changed(self) -> bool:
        """Whether anybody has changed the batch since :meth:`unlock`."""
        return self._signature() != self._signature_at_unlock

    def _signature(self) -> list[tuple[int, int, int] | None]:
        """Return inode, size and time of the files that every change of the batch touches."""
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

        Another job directory may lie at its path now, with a master of its own.
        """
        if self.is_locked and not is_at(self._lock, self.state / "lock"):
            raise directory_moved_error(self.path)

    def _close_idle(self) -> None:
        if self._idle >= 0:
            close(self._idle)
            self._idle = -1

    def close(self) -> None:
        """Let another master in."""
        self._close_idle()
        if self.is_locked:
            close(self._lock)
            self._lock = -1


def directory_moved_error(path: Path) -> JobDirectoryError:
    """Return the error of a job directory that is no longer at *path*."""
    return JobDirectoryError(
        f"{path} was moved or replaced while a master was at work in it; nothing is lost: run "
        "the same command where the directory is now"
    )
