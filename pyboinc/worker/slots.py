"""The directory that an instance runs in: BOINC's slot.

A slot is used again and again, and is emptied before each instance.  The input file gets the time
at which the project sent the instance.  By it others see whose slot it is, even if the computer's
clock is changed.  So an instance that goes on after a restart of its host finds its own files, and
never those of another one.

What the slave writes to stderr comes through a pipe and is kept in ``stderr.txt``.  Only the
beginning and the end are kept, so that a slave can not fill the disk.
"""

from __future__ import annotations

import os
import stat
import time

from pyboinc.errors import RejectedResult
from pyboinc.slave import INPUT, OUTPUT, OUTPUT_TOO_BIG

STDERR = "stderr.txt"

KEPT_STDERR_BYTES = 1 << 15
"""How much is kept of the beginning of stderr, and as much of its end."""

_MAX_STDERR_FILE_BYTES = 4 * KEPT_STDERR_BYTES
"""How much is read of ``stderr.txt``, which normally has less."""

PRINTED_FILES = ("stdout.txt", "printed_errors.txt")
"""The files into which a job prints if it is a fork of the user's program."""

_MAX_PRINTED_BYTES = 1 << 14
"""How much is shown of the end of each, if the job has failed or still runs."""

_TIME_TOLERANCE_SECONDS = 1e-6
"""By how much a file system may round the time that a file is given."""

_LEFT_OUT_LINE = b"\n[... %d bytes left out ...]\n"

_REPLACED_FILES = (INPUT, OUTPUT, OUTPUT + ".tmp", OUTPUT_TOO_BIG)
"""Files that are removed even if the instance goes on after a restart of its host."""


class Slot:
    """A slot directory.  The process that prepares it makes it its current directory.

    ``stderr_size`` is how many bytes the slave has written to stderr.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self.stderr_size = 0
        self._stderr_end = b""
        self._stderr_file = -1

    def prepare(self, input_data: bytes, sent: float = 0.0) -> None:
        """Enter the slot, empty it and write the input; raises ``OSError``.

        If the instance that was *sent* at this time has begun here before, it finds its files, such
        as its checkpoint.  A slot that can not be emptied is renamed, and a new one is made.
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
        except PermissionError:  # a slave has taken our permissions away
            os.chmod(self.path, 0o700)
            names = self._enter()
        is_same_instance = has_begun(".", sent)
        for name in names:
            if name in _REPLACED_FILES or not is_same_instance:
                _remove(name)

    def _enter(self) -> list[str]:
        """Make the slot the current directory, and make it first if necessary; return its files."""
        try:
            os.chdir(self.path)
        except FileNotFoundError:
            # Only the slot and the folder above it are made: if somebody has moved the job
            # directory away, it must not come back.
            try:
                os.mkdir(os.path.dirname(self.path))
            except FileExistsError:
                pass  # it was made for another slot
            os.mkdir(self.path)
            os.chdir(self.path)
        return os.listdir(".")

    def add_stderr(self, data: bytes) -> int:
        """Keep *data*, which the slave wrote to stderr; return how many bytes it wrote so far."""
        room = max(0, KEPT_STDERR_BYTES - self.stderr_size)
        self.stderr_size += len(data)
        if room:
            self._write_stderr(data[:room])
        self._stderr_end = (self._stderr_end + data[room:])[-KEPT_STDERR_BYTES:]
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
        """Write what is kept of the end of stderr."""
        if self._stderr_file >= 0:
            left_out = self.stderr_size - KEPT_STDERR_BYTES - len(self._stderr_end)
            if left_out > 0:
                self._write_stderr(_LEFT_OUT_LINE % left_out)
            self._write_stderr(self._stderr_end)
            os.close(self._stderr_file)
            self._stderr_file = -1

    def disk_usage(self) -> int:
        """Return the bytes of disk that the slot's files take, except in folders closed to us."""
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
                continue  # the slave has removed the folder, or taken our permissions away
        return blocks * 512

    def output_size(self) -> int | None:
        """Return the size of the output in bytes; None if there is none."""
        try:
            status = os.stat(OUTPUT, follow_symlinks=False)
        except OSError:
            return None
        return status.st_size if stat.S_ISREG(status.st_mode) else None

    def refused_output_size(self) -> int | None:
        """Return the size of an output that was too big to return; None if there was none.

        The slave notes the size in a file.  If something else is in that file, the size is 0.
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
    """Whether the instance that was *sent* at this time is the last one that began in *slot*.

    It is not if *sent* is 0, which stands for an unknown time.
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
        from pyboinc.removal import remove

        remove(path)


def _blocks_of(entry: os.DirEntry[str]) -> int:
    try:
        return entry.stat(follow_symlinks=False).st_blocks
    except FileNotFoundError:
        return 0


def read_printed(slot: str) -> bytes:
    """Return the end of what was printed in *slot* by a fork of the user's program."""
    printed = b""
    for name in PRINTED_FILES:
        try:
            with open(f"{slot}/{name}", "rb") as file:
                file.seek(max(0, os.fstat(file.fileno()).st_size - _MAX_PRINTED_BYTES))
                printed += file.read(_MAX_PRINTED_BYTES)
        except OSError:
            continue  # it is another kind of job, or it was ended before it had begun
    return printed


def read_stderr(slot: str) -> str:
    """Return what is kept of a slave's stderr; "" if it wrote nothing."""
    from pyboinc import disk  # here, because the keeper imports this file and does not need disk

    try:
        data = disk.read_bounded(f"{slot}/{STDERR}", _MAX_STDERR_FILE_BYTES)
    except (OSError, RejectedResult):  # whatever a slave has made of its slot
        return ""
    return data.decode("utf-8", "replace")
