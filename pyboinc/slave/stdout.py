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


class ToStderr(io.RawIOBase):
    """The raw file of ``sys.stdout``, which writes to *descriptor*, the process's stderr."""

    name = "<stdout>"

    def __init__(self, descriptor: int = 2) -> None:
        super().__init__()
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
        return len(written)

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


def send_to_stderr() -> None:
    sys.stdout = io.TextIOWrapper(
        ToStderr(),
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
