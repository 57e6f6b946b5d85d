"""Captures what a job's calls and their subprocesses print, so that the program can show it.

Each stream is collected in a file in the job's slot.  It is also copied to the job's stderr, where
``pyboinc output`` finds it even if the job crashes.  Python's output is copied at once, and that of
a subprocess with Python's next line or at the end of the call.  If the server has asked for status
reports (the job is *watched*), both are also copied every second.
"""

from __future__ import annotations

import _thread
import io
import os
import sys
import time
from contextlib import suppress
from typing import Any, Callable, TextIO

from pyboinc import process_events, process_hooks
from pyboinc.slave.calls.results.call_report import MAX_REPORT_BYTES, left_out, stdout_left_out
from pyboinc.slave.status_reports import requested_interval
from pyboinc.slave.stdout import TAIL_FILE, ToStderr

_KEPT_BYTES = MAX_REPORT_BYTES // 5
"""How much of the beginning of each stream is kept for one call, and how much of its end."""

_CHUNK_BYTES = 1 << 16
_COPY_SECONDS = 1.0
_BINARY = getattr(os, "O_BINARY", 0)


class _CapturedStream(io.RawIOBase):
    """A raw stream that replaces the standard stream *descriptor*, and collects it in *path*."""

    def __init__(self, path: str, descriptor: int, job_stderr: io.RawIOBase) -> None:
        super().__init__()
        self.name = "<stdout>" if descriptor == 1 else "<stderr>"
        self._job_stderr = job_stderr
        self._descriptor = descriptor
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND | _BINARY, 0o600)
        # Its position marks what has been copied to the job's stderr.  Forks share that position.
        self._reader = os.open(path, os.O_RDONLY | _BINARY)
        os.lseek(self._reader, 0, os.SEEK_END)
        self._saved_descriptor: int | None = None
        self._head = b""  # the first bytes that were drained from the file
        self._tail = b""  # the last ones
        self._size = 0  # the number of all drained bytes
        self._unread_bytes = 0  # written by Python since the file was last drained

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def write(self, data: Any) -> int:
        written = bytes(data)
        try:
            os.write(self._file, written)
            self.copy_to_job_stderr()
            self._unread_bytes += len(written)
            if self._unread_bytes > _KEPT_BYTES:  # endless output must not fill the disk
                self._drain_file()
        except OSError:  # losing a message must not fail the call
            self._job_stderr.write(written)
        return len(written)

    def put_back(self, text: str) -> None:
        """Capture a result of :meth:`take` again, without copying it to the job's stderr."""
        if text:
            with suppress(OSError):
                os.write(self._file, text.encode())
            os.lseek(self._reader, 0, os.SEEK_END)

    def redirect_descriptor(self) -> None:
        """Also capture what subprocesses and C libraries write to the descriptor."""
        if self._saved_descriptor is None:
            with suppress(OSError):  # a BOINC client may start a job without the descriptor
                self._saved_descriptor = os.dup(self._descriptor)
                os.dup2(self._file, self._descriptor)

    def restore_descriptor(self) -> None:
        if self._saved_descriptor is not None:
            os.dup2(self._saved_descriptor, self._descriptor)
            os.close(self._saved_descriptor)
            self._saved_descriptor = None

    def copy_to_job_stderr(self) -> None:
        while chunk := os.read(self._reader, _CHUNK_BYTES):
            self._job_stderr.write(chunk)

    def _drain_file(self) -> None:
        """Empty the file, keeping the beginning and the end of the stream in memory."""
        if not os.fstat(self._file).st_size:
            return
        self.copy_to_job_stderr()
        os.lseek(self._file, 0, os.SEEK_SET)
        while chunk := os.read(self._file, _KEPT_BYTES):
            room = _KEPT_BYTES - len(self._head)
            self._head += chunk[:room]
            self._tail = (self._tail + chunk[room:])[-_KEPT_BYTES:]
            self._size += len(chunk)
        os.ftruncate(self._file, 0)
        os.lseek(self._reader, 0, os.SEEK_SET)
        self._unread_bytes = 0

    def take(self) -> tuple[str, int]:
        """Remove and return the captured text, with the number of bytes cut from its middle."""
        self._drain_file()
        dropped = self._size - len(self._head) - len(self._tail)
        gap = left_out(dropped).encode() if dropped else b""
        data = self._head + gap + self._tail
        self._head = self._tail = b""
        self._size = 0
        return data.decode("utf-8", "replace"), dropped


class PrintedOutput:
    """Replaces ``sys.stdout`` and ``sys.stderr``; create it before the script is imported.

    If the first call *is_resumed*, its output begins with what it printed before the restart.
    """

    def __init__(self, slot: str, is_resumed: bool = False) -> None:
        self._originals = sys.stdout, sys.stderr
        self.is_watched = bool(requested_interval(slot))
        tail_path = os.path.join(slot, TAIL_FILE) if self.is_watched else ""
        self._job_stderr = ToStderr(os.dup(2), tail_path)  # descriptor 2 itself may be redirected
        self._stdout = _CapturedStream(os.path.join(slot, "call_stdout"), 1, self._job_stderr)
        self._stderr = _CapturedStream(os.path.join(slot, "call_stderr"), 2, self._job_stderr)
        self._streams = _text_stream(self._stdout), _text_stream(self._stderr)
        self._is_in_call = False
        self._printed_before_restart = self._take() if is_resumed else None
        sys.stdout, sys.stderr = self._streams
        process_hooks.subscribe(self._on_subprocess, *process_events.START_EVENTS)
        if self.is_watched:
            _thread.start_new_thread(self._keep_copying, ())

    def _keep_copying(self, sleep: Callable[[float], None] = time.sleep) -> None:
        """Copy both streams to the job's stderr at intervals, in a thread of its own.

        The thread takes no lock, which a fork could inherit.  *sleep* is bound early, because a
        call may replace ``time.sleep``.
        """
        with suppress(OSError):  # a call has closed the descriptors
            while True:
                sleep(_COPY_SECONDS)
                if self._is_in_call:
                    self._stdout.copy_to_job_stderr()
                    self._stderr.copy_to_job_stderr()

    def show(self, text: str) -> None:
        """Write *text* to the job's stderr, without capturing it."""
        self._job_stderr.write(text.encode("utf-8", "backslashreplace"))

    def begin_call(self) -> None:
        # Discard what the import and the initializer printed, or each job would repeat it.
        self._take()
        if self._printed_before_restart:
            stdout, stderr = self._printed_before_restart
            self._stdout.put_back(stdout)
            self._stderr.put_back(stderr)
            self._printed_before_restart = None
        self._stdout.redirect_descriptor()
        self._is_in_call = True

    def _on_subprocess(self, *_: object) -> None:
        # Redirect stderr only when a subprocess needs it.  Otherwise the error message of a
        # crashing C library would stay in the file, and never reach the job's stderr.
        if self._is_in_call:
            self._stderr.redirect_descriptor()

    def end_call(self) -> tuple[str, str]:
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
