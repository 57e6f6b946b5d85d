"""Redirects a job's stdout to stderr, because BOINC clients report only stderr.

Endless output would fill the volunteer's disk.  After the first megabyte, therefore, only the last
few kilobytes (the *tail*) are kept, in memory, and they are written when the job ends.
"""

from __future__ import annotations

import io
import os
import sys

HEAD_BYTES = 1 << 20  # passed on immediately
TAIL_BYTES = 1 << 14

TAIL_FILE = "stdout_tail"
"""In a slot, what a status report shows after the end of stderr (``status_reports.py``)."""


class ToStderr(io.RawIOBase):
    """The raw file of ``sys.stdout``, which writes to *descriptor*, the process's stderr.

    With a *tail_path*, that file has a copy of the tail's end.
    """

    name = "<stdout>"

    def __init__(self, descriptor: int = 2, tail_path: str = "") -> None:
        super().__init__()
        self._tail_file = _open_tail_file(tail_path)
        self._tail_file_bytes = 0
        self._descriptor = descriptor
        self._head_bytes_left = HEAD_BYTES
        self._tail = b""
        self._dropped_bytes = 0

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        """Return the descriptor for subprocesses, whose output is not redirected or limited."""
        return 1

    def write(self, data: bytes) -> int:  # type: ignore[override]  # TextIOWrapper writes bytes
        written = bytes(data)
        head = written[: self._head_bytes_left]
        rest = written[self._head_bytes_left :]
        self._head_bytes_left -= len(head)
        self._pass_on(head)
        if rest:
            tail = self._tail + rest
            self._tail = tail[-TAIL_BYTES:]
            self._dropped_bytes += len(tail) - len(self._tail)
            self._copy_to_tail_file(rest)
        return len(written)

    def _copy_to_tail_file(self, data: bytes) -> None:
        if self._tail_file is None:
            return
        try:
            if self._tail_file_bytes + len(data) > 2 * TAIL_BYTES:
                os.ftruncate(self._tail_file, 0)
                self._tail_file_bytes = 0
                data = self._tail
            self._tail_file_bytes += os.write(self._tail_file, data)
        except OSError:
            pass  # as in _pass_on()

    def write_tail(self) -> None:
        """Write the buffered tail, preceded by the number of bytes that were dropped."""
        if self._dropped_bytes:
            self._pass_on(b"\n[... %d bytes left out ...]\n" % self._dropped_bytes)
        self._pass_on(self._tail)
        self._tail = b""
        self._dropped_bytes = 0

    def _pass_on(self, data: bytes) -> None:
        try:
            while data:
                data = data[os.write(self._descriptor, data) :]
        except OSError:
            pass  # for example a full disk; losing log text must not fail the job


def _open_tail_file(path: str) -> int | None:
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND
    try:
        return os.open(path, flags, 0o666) if path else None
    except OSError:
        return None


def send_to_stderr(tail_path: str = "") -> None:
    sys.stdout = io.TextIOWrapper(
        ToStderr(tail_path=tail_path),
        encoding="utf-8",
        errors="backslashreplace",
        newline="\n",  # on Windows, too
        line_buffering=True,
    )


def flush_streams() -> None:
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):
            pass  # it is None, broken or closed


def flush_with_tail() -> None:
    """Flush stdout and write its buffered tail; called before an error message and at exit."""
    try:
        sys.stdout.flush()
        raw_file = sys.stdout.buffer
    except (AttributeError, OSError, ValueError):
        return  # the program closed stdout, replaced it, or set it to None
    if isinstance(raw_file, ToStderr):
        raw_file.write_tail()
