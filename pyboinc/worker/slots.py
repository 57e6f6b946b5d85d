"""Manages a *slot*, BOINC's term for the working directory of a running job.

An *instance* is one execution of a job, and the *slave* is the process that runs it.  Slots are
reused, and emptied before each instance.  The input file's modification time is set to the time at
which the project sent the instance, which identifies the slot's owner even if the clock changes.
An instance that resumes after a restart therefore finds its own files, and never another's.

The slave's stderr arrives through a pipe and is stored in ``stderr.txt``.  Only its beginning and
end are kept, so that a slave can't fill the disk.
"""

from __future__ import annotations

import os
import stat
import time

from pyboinc.errors import RejectedResult
from pyboinc.slave import INPUT, OUTPUT, OUTPUT_TOO_BIG

STDERR = "stderr.txt"

KEPT_STDERR_BYTES = 1 << 15
"""How much of the beginning of stderr is kept, and how much of its end."""

_MAX_STDERR_FILE_BYTES = 4 * KEPT_STDERR_BYTES
"""The limit for reading ``stderr.txt``, which is normally smaller."""

PRINTED_FILES = ("stdout.txt", "printed_errors.txt")
"""The files that capture stdout and stderr of a job that is a fork of the user's program."""

_MAX_PRINTED_BYTES = 1 << 14
"""How much of the end of each such file is shown for a failed or running job."""

_TIME_TOLERANCE_SECONDS = 1e-6
"""How much a file system may round a modification time."""

_LEFT_OUT_LINE = b"\n[... %d bytes left out ...]\n"

_STAT_BLOCK_BYTES = 512

_REPLACED_FILES = (INPUT, OUTPUT, OUTPUT + ".tmp", OUTPUT_TOO_BIG)
"""Files that are removed even when an instance resumes."""


class Slot:
    """A slot directory.  :meth:`prepare` changes into it, and the other methods rely on that.

    ``stderr_size`` is the number of bytes that the slave has written to stderr.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self.stderr_size = 0
        self._stderr_tail = b""
        self._stderr_file = -1

    def prepare(self, input_data: bytes, sent: float = 0.0) -> None:
        """Enter the slot, empty it and write the input; raises ``OSError``.

        If the instance with this *sent* time is resuming, its files, such as a checkpoint, are
        kept.  A slot that can't be emptied is renamed and replaced by a new one.
        """
        try:
            self._enter_and_empty(sent)
        except OSError:
            os.rename(self.path, f"{self.path}.spoilt-{time.time_ns()}")
            self._enter_and_empty(sent)
        with open(INPUT, "xb") as file:
            file.write(input_data)
        os.utime(INPUT, (sent, sent))

    def _enter_and_empty(self, sent: float) -> None:
        try:
            names = self._enter()
        except PermissionError:  # a slave removed our permissions
            os.chmod(self.path, 0o700)
            names = self._enter()
        is_same_instance = has_begun(".", sent)
        for name in names:
            if name in _REPLACED_FILES or not is_same_instance:
                _remove(name)

    def _enter(self) -> list[str]:
        """Change into the slot, creating it if necessary; return the names of its files."""
        try:
            os.chdir(self.path)
        except FileNotFoundError:
            # Create only the slot and its parent: if the job directory was moved away, it must not
            # be recreated.
            try:
                os.mkdir(os.path.dirname(self.path))
            except FileExistsError:
                pass  # already created for another slot
            os.mkdir(self.path)
            os.chdir(self.path)
        return os.listdir(".")

    def add_stderr(self, data: bytes) -> int:
        """Store *data* from the slave's stderr; return the total number of bytes so far."""
        room = max(0, KEPT_STDERR_BYTES - self.stderr_size)
        self.stderr_size += len(data)
        if room:
            self._write_stderr(data[:room])
        self._stderr_tail = (self._stderr_tail + data[room:])[-KEPT_STDERR_BYTES:]
        return self.stderr_size

    def _write_stderr(self, data: bytes) -> None:
        try:
            if self._stderr_file < 0:
                flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC
                self._stderr_file = os.open(STDERR, flags, 0o666)
            os.write(self._stderr_file, data)
        except OSError:
            pass  # the disk is full: the result matters more than its stderr

    def close_stderr(self) -> None:
        """Append the buffered end of stderr to the file, and close it."""
        if self._stderr_file >= 0:
            left_out = self.stderr_size - KEPT_STDERR_BYTES - len(self._stderr_tail)
            if left_out > 0:
                self._write_stderr(_LEFT_OUT_LINE % left_out)
            self._write_stderr(self._stderr_tail)
            os.close(self._stderr_file)
            self._stderr_file = -1

    def disk_usage(self) -> int:
        """Return the disk space used by the slot in bytes, skipping unreadable folders."""
        blocks = 0
        folders = ["."]
        while folders:
            try:
                with os.scandir(folders.pop()) as entries:
                    for entry in entries:
                        blocks += _blocks_of(entry)
                        if entry.is_dir(follow_symlinks=False):
                            folders.append(entry.path)
            except OSError:
                continue  # the slave removed the folder or our permissions
        return blocks * _STAT_BLOCK_BYTES

    def output_size(self) -> int | None:
        """Return the size of the output in bytes; None if there is none."""
        try:
            status = os.stat(OUTPUT, follow_symlinks=False)
        except OSError:
            return None
        return status.st_size if stat.S_ISREG(status.st_mode) else None

    def refused_output_size(self) -> int | None:
        """Return the size of an output that was too big to return; None if there was none.

        The slave writes that size to a marker file.  If the file is unreadable, the size is 0.
        """
        try:
            descriptor = os.open(
                OUTPUT_TOO_BIG, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
            )
        except OSError:
            return 0 if os.path.lexists(OUTPUT_TOO_BIG) else None
        try:
            return int(os.read(descriptor, 20))
        except (OSError, ValueError):
            return 0
        finally:
            os.close(descriptor)


def has_begun(slot: str, sent: float) -> bool:
    """Whether the instance with this *sent* time is the last one that started in *slot*.

    A *sent* of 0 stands for an unknown time, and never matches.
    """
    try:
        input_time = os.stat(f"{slot}/{INPUT}", follow_symlinks=False).st_mtime
    except OSError:
        return False
    return abs(input_time - sent) < _TIME_TOLERANCE_SECONDS and sent > 0


def _remove(path: str) -> None:
    try:
        os.unlink(path)
    except OSError:
        from pyboinc.removal import remove  # imported late: unlink() usually suffices

        remove(path)


def _blocks_of(entry: os.DirEntry[str]) -> int:
    try:
        return entry.stat(follow_symlinks=False).st_blocks
    except FileNotFoundError:
        return 0


def read_printed(slot: str) -> bytes:
    """Return the end of what a fork of the user's program printed in *slot*."""
    printed = b""
    for name in PRINTED_FILES:
        try:
            with open(f"{slot}/{name}", "rb") as file:
                file.seek(max(0, os.fstat(file.fileno()).st_size - _MAX_PRINTED_BYTES))
                printed += file.read(_MAX_PRINTED_BYTES)
        except OSError:
            continue  # another kind of job, or one that was killed before it started
    return printed


def read_stderr(slot: str) -> str:
    """Return the stored stderr of the slave in *slot*; "" if it wrote nothing."""
    from pyboinc import disk  # imported late: the keeper loads this module but not `disk`

    try:
        data = disk.read_bounded(f"{slot}/{STDERR}", _MAX_STDERR_FILE_BYTES)
    except (OSError, RejectedResult):  # a slave may have done anything to its slot
        return ""
    return data.decode("utf-8", "replace")
