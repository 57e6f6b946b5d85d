"""Remembers which job wrote what to the user's files, so that nothing is written twice.

One job's contribution to one file is a *segment*.  The journal has a JSON line for each::

    [file, number of earlier segments kept, job, offset, length, fingerprint]

The line is written before the segment, so after a kill the journal may list too much, but never too
little.  The fingerprint shows whether the file really contains the segment.
"""

from __future__ import annotations

import json
import os
import stat
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from pyboinc import disk
from pyboinc.worker.own_files import MAX_INLINE_BYTES, WHOLE, content_hash

DIRECTORY_FINGERPRINT = "folder"
MISSING_FINGERPRINT = ""


class Segment(NamedTuple):
    """What *job* wrote to a file: *length* bytes at *offset*; a length of ``WHOLE`` replaces it."""

    job: str
    offset: int
    length: int
    fingerprint: str


class WriteJournal:
    """The journal in the file *path*; the user's files are identified by any unique string."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._segments: dict[str, dict[str, Segment]] = defaultdict(dict)  # by job, oldest first
        self._first_lost: dict[str, Segment] = {}
        data = path.read_bytes() if path.exists() else b""
        end = data.rfind(b"\n") + 1
        if end < len(data):  # a kill left the last line incomplete
            os.truncate(path, end)
        for line in data[:end].splitlines():
            file, kept, *segment = json.loads(line)
            self._add(file, kept, Segment(*segment))

    def drop_lost_segments(self, file: str, path: str) -> None:
        """Forget the last segments of *file* until one is found at *path*.

        Segments before that one count as present, even if later jobs overwrote them.
        """
        segments = self._segments[file]
        while segments:
            last = next(reversed(segments.values()))
            if fingerprint(path, last.offset, last.length) == last.fingerprint:
                return
            segments.popitem()
            self._first_lost[file] = last

    def has_segment(self, file: str, job: str) -> bool:
        """Whether *job* has written to *file*."""
        return job in self._segments[file]

    def interrupted_offset(self, file: str, job: str) -> int | None:
        """Return where *job* began to write, if its segment is the first that *file* lacks."""
        lost = self._first_lost.get(file)
        return lost.offset if lost and lost.job == job else None

    def record(self, segments: Sequence[tuple[str, Segment]], sync: bool) -> None:
        """Append a line for each ``(file, segment)``; with *sync*, wait until it is on disk."""
        lines = []
        for file, segment in segments:
            kept = len(self._segments[file])
            self._add(file, kept, segment)
            lines.append(json.dumps([file, kept, *segment]) + "\n")
        with disk.wrap_os_errors("write", self._path), open(self._path, "a") as journal:
            disk.crash_point("append", self._path)
            journal.write("".join(lines))
            if sync:
                journal.flush()
                os.fsync(journal.fileno())

    def _add(self, file: str, kept: int, segment: Segment) -> None:
        segments = self._segments[file]
        while len(segments) > kept:
            segments.popitem()
        segments.pop(segment.job, None)  # so that it becomes the last one
        segments[segment.job] = segment
        self._first_lost.pop(file, None)


def fingerprint(path: str, offset: int, length: int) -> str:
    """Return a string that changes when a segment of *path* changes.

    For a regular file it is a digest of the segment's beginning.  For a large whole file, and for a
    *length* of 0, it is the file's size and modification time.
    """
    if not os.path.lexists(path):
        return MISSING_FINGERPRINT
    status = os.lstat(path)
    if stat.S_ISLNK(status.st_mode):
        return os.readlink(path)
    if not stat.S_ISREG(status.st_mode):
        return DIRECTORY_FINGERPRINT
    if length == 0 or (length == WHOLE and status.st_size > MAX_INLINE_BYTES):
        return f"{status.st_size} {status.st_mtime_ns}"
    with open(path, "rb") as file:
        file.seek(offset)
        data = file.read(MAX_INLINE_BYTES if length == WHOLE else min(length, MAX_INLINE_BYTES))
    return content_hash(data).hexdigest()
