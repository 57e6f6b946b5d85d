"""Captures what a job's calls and their subprocesses print, so that the program can show it.

Each stream is collected in a file in the job's slot.  What Python code prints also goes to the
job's stderr at once, as a slave's output does, so that it can still be read if the job crashes.
"""

from __future__ import annotations

import io
import os
import sys
from contextlib import suppress
from typing import Any, TextIO

from pyboinc.slave.stdout import ToStderr

from .call_report import MAX_REPORT_BYTES, left_out, stdout_left_out

_KEPT_BYTES = MAX_REPORT_BYTES // 5
"""How much of the beginning of each stream is kept for one call, and how much of its end."""

_SUBPROCESS_EVENTS = frozenset({"subprocess.Popen", "os.system", "os.posix_spawn", "os.spawn"})


class _CapturedStream(io.RawIOBase):
    """The raw file of a standard stream.  *job_stderr* gets a copy of what it is given."""

    def __init__(self, path: str, descriptor: int, job_stderr: io.RawIOBase) -> None:
        super().__init__()
        self.name = "<stdout>" if descriptor == 1 else "<stderr>"
        self._job_stderr = job_stderr
        self._descriptor = descriptor
        flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | getattr(os, "O_BINARY", 0)
        self._file = os.open(path, flags, 0o600)
        self._saved_descriptor: int | None = None
        self._head = b""
        self._tail = b""
        self._size = 0
        self._unread_bytes = 0

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def write(self, data: Any) -> int:
        written = bytes(data)
        self.capture(written)
        if not self._is_passed_on_later:
            self._job_stderr.write(written)
        return len(written)

    def capture(self, data: bytes) -> None:
        if not data:
            return
        with suppress(OSError, ValueError):  # losing a message must not fail the call
            os.write(self._file, data)
            self._unread_bytes += len(data)
            if self._unread_bytes > _KEPT_BYTES:  # endless output must not fill the disk
                self._read_file()

    @property
    def _is_passed_on_later(self) -> bool:
        """A subprocess's errors belong in the job's stderr too, but are only in the file."""
        return self._descriptor == 2 and self._saved_descriptor is not None

    def redirect_descriptor(self) -> None:
        """Also capture what is written to the descriptor, as by a subprocess."""
        if self._saved_descriptor is None:
            self._read_file()
            with suppress(OSError):  # a BOINC client may start a job without the descriptor
                self._saved_descriptor = os.dup(self._descriptor)
                os.dup2(self._file, self._descriptor)

    def restore_descriptor(self) -> None:
        if self._saved_descriptor is not None:
            os.dup2(self._saved_descriptor, self._descriptor)
            os.close(self._saved_descriptor)
            self._saved_descriptor = None

    def _read_file(self) -> None:
        if not os.fstat(self._file).st_size:
            return
        os.lseek(self._file, 0, os.SEEK_SET)
        while chunk := os.read(self._file, _KEPT_BYTES):
            if self._is_passed_on_later:
                self._job_stderr.write(chunk)
            room = _KEPT_BYTES - len(self._head)
            self._head += chunk[:room]
            self._tail = (self._tail + chunk[room:])[-_KEPT_BYTES:]
            self._size += len(chunk)
        os.ftruncate(self._file, 0)
        self._unread_bytes = 0

    def take(self) -> tuple[str, int]:
        """Return what was printed since the last time, and how many bytes of it are left out."""
        self._read_file()
        dropped = self._size - len(self._head) - len(self._tail)
        data = self._head + (left_out(dropped).encode() if dropped else b"") + self._tail
        self._head = self._tail = b""
        self._size = 0
        return data.decode("utf-8", "replace"), dropped


class PrintedOutput:
    """Replaces ``sys.stdout`` and ``sys.stderr``; create it before the script is imported."""

    def __init__(self, slot: str, is_resumed: bool = False) -> None:
        self._originals = sys.stdout, sys.stderr
        self._job_stderr = ToStderr(os.dup(2))  # descriptor 2 itself may be redirected
        self._stdout = _CapturedStream(os.path.join(slot, "call_stdout"), 1, self._job_stderr)
        self._stderr = _CapturedStream(os.path.join(slot, "call_stderr"), 2, self._job_stderr)
        self._streams = _text_stream(self._stdout), _text_stream(self._stderr)
        self._is_in_call = False
        leftover = self._take()
        self._printed_before_restart = leftover if is_resumed else ("", "")
        sys.stdout, sys.stderr = self._streams
        sys.addaudithook(self._on_audit_event)

    def begin_call(self) -> None:
        # What the import or the initializer has printed would be repeated for each job.
        self._take()
        stdout, stderr = self._printed_before_restart
        self._printed_before_restart = "", ""
        self._stdout.capture(stdout.encode())
        self._stderr.capture(stderr.encode())
        self._stdout.redirect_descriptor()
        self._is_in_call = True

    def _on_audit_event(self, event: str, _arguments: object) -> None:
        # Until now, the last words of a crashing C library go straight to the job's stderr.
        if self._is_in_call and event in _SUBPROCESS_EVENTS:
            self._stderr.redirect_descriptor()

    def end_call(self) -> tuple[str, str]:
        """Return what the call has printed to stdout and to stderr."""
        self._is_in_call = False
        printed = self._take()
        self._stdout.restore_descriptor()
        self._stderr.restore_descriptor()
        return printed

    def _take(self) -> tuple[str, str]:
        for stream in self._streams:
            with suppress(ValueError):  # the call has closed it
                stream.flush()
        stdout, dropped = self._stdout.take()
        stderr, _ = self._stderr.take()
        return stdout, stderr + stdout_left_out(dropped)

    def close(self) -> None:
        self._job_stderr.write_tail()
        sys.stdout, sys.stderr = self._originals


def _text_stream(raw: _CapturedStream) -> TextIO:
    return io.TextIOWrapper(raw, "utf-8", "backslashreplace", newline="\n", line_buffering=True)
