"""Puts what jobs have written into the program's folders, each job's part once.

If a file is as the calls have left it, it stays.  Otherwise each result that is used, a new or an
earlier one, writes its part again.  So the files are right after a kill, and also in a later run of
the program, whether or not that run has removed them or begun them anew.

For this there is a record with a line for each part of a file: which job wrote it, where it begins,
and a fingerprint of it.  The line is written before the part.  So a part that is in the file always
has a line, and is never written twice.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import shutil
import stat
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from pyboinc import disk
from pyboinc.worker.own_files import (
    FILE,
    FOLDER,
    LINK,
    MAX_INLINE_BYTES,
    REMOVED,
    SHARED,
    WHOLE,
    Change,
    common_prefix_digest,
)

_UNFINISHED_NAME = ".pyboinc-part"
"""The name of a file until it is complete.  It is always the same, so a kill leaves one at most."""


class _Part(NamedTuple):
    """What a job has written of a file: *length* bytes from *start* on, or all (``WHOLE``)."""

    start: int
    length: int
    fingerprint: str


class _Step(NamedTuple):
    """A change that is to be made to a file; *bytes_done* of it are there already."""

    change: Change
    start: int
    """Where in the file the change begins."""
    bytes_done: int


class FilesInPlace:
    """The program's *folders*, as jobs know them, and the *record* of what jobs wrote there."""

    def __init__(self, folders: Sequence[str], record: Path) -> None:
        self._folders = [os.path.realpath(folder) for folder in folders]
        self._record = record
        self._parts: dict[str, dict[str, _Part]] = {}
        """The parts of each file by their jobs, in the order in which they were written."""
        self._first_missing_part: dict[str, tuple[str, int]] = {}
        """For a file that lacks parts, the job of the first missing one, and where that began."""
        data = record.read_bytes() if record.exists() else b""
        end = data.rfind(b"\n") + 1
        if end < len(data):  # the master was killed while it wrote the last line
            os.truncate(record, end)
        for line in data[:end].splitlines():
            self._note_part(*json.loads(line))

    def put(self, job: str, changes: Iterable[Change], is_earlier: bool = False) -> bool:
        """Make the files as if *job* had just run here; return False if it has to run again.

        Then no file was changed.  There are three reasons for it:

        * The job is from an earlier run, and the database that it changed is another one now, or a
          file with a large part is gone.
        * The job has begun a file that another job has begun meanwhile, with the same first line.
          If that is a header, a job that runs now won't write it again.
        * The job has appended to a file that is another one by now.
        """
        steps = [
            self._plan_step(job, change)
            for change in changes
            if job not in self._find_intact_parts(change)
        ]
        if any(self._is_outdated(step, is_earlier) for step in steps):
            return False
        for change, _, _ in steps:
            if change.kind == REMOVED:
                disk.remove_tree(Path(self._path(change)))
        self._append_to_record(job, steps)
        for step in steps:
            path = self._path(step.change)
            with disk.wrap_os_errors("write", path):
                start = _apply(path, step.change, step.bytes_done)
            if start != step.start:  # the program itself has appended to the file in this moment
                self._append_to_record(job, [step._replace(start=start)])
        for change, _, _ in reversed(steps):
            is_protected = change.kind == FOLDER and ~change.mode & 0o700
            if is_protected:  # only now, when all files in the folder are written
                os.chmod(self._path(change), change.mode)
        return True

    def _path(self, change: Change) -> str:
        return f"{self._folders[change.folder]}/{change.name}"

    def _find_intact_parts(self, change: Change) -> dict[str, _Part]:
        """Return the parts of a file that it still has, by their jobs.

        If the last part is not there as it was written, forget it, and look at the one before it.
        Parts that later jobs wrote over are returned, too.
        """
        key = _file_key(change)
        parts = self._parts.setdefault(key, {})
        while parts:
            job, part = next(reversed(parts.items()))
            if _fingerprint(self._path(change), part.start, part.length) == part.fingerprint:
                break
            parts.popitem()
            self._first_missing_part[key] = job, part.start
        return parts

    def _plan_step(self, job: str, change: Change) -> _Step:
        """Find where a change begins, and how much of it a master that was killed has appended."""
        path = self._path(change)
        if change.kind != FILE or change.start == WHOLE or not os.path.isfile(path):
            return _Step(change, start=0, bytes_done=0)
        size = os.path.getsize(path)
        missing_job, start = self._first_missing_part.get(_file_key(change), ("", 0))
        if missing_job == job and start < size:
            with open(path, "rb") as file, _open_content(change.content) as part:
                file.seek(start)
                if file.read() == part.read(size - start):
                    return _Step(change, start, bytes_done=size - start)
        return _Step(change, start=size, bytes_done=0)

    def _is_outdated(self, step: _Step, is_earlier: bool) -> bool:
        """Whether the job has to run again, because the file is not as the job has seen it."""
        change, start, _ = step
        if change.kind != FILE:
            return change.kind == SHARED and is_earlier
        if isinstance(change.content, str) and not os.path.exists(change.content):
            return True
        path = self._path(change)
        was_appended, is_begun = change.start > 0, start > 0
        if was_appended and not is_begun:
            return True
        if change.before and is_begun:
            return common_prefix_digest(path, path, change.start) != change.before
        if change.start == 0 and is_begun:
            with open(path, "rb") as file, _open_content(change.content) as part:
                return file.readline(MAX_INLINE_BYTES) == part.readline(MAX_INLINE_BYTES)
        return False

    def _append_to_record(self, job: str, steps: Sequence[_Step]) -> None:
        """Write a line for each step, before the files are changed."""
        lines = []
        for change, start, _ in steps:
            key = _file_key(change)
            length, fingerprint = _expected_part(change, self._path(change))
            line = key, len(self._parts[key]), job, start, length, fingerprint
            self._note_part(*line)
            lines.append(json.dumps(line) + "\n")
        with disk.wrap_os_errors("write", self._record), open(self._record, "a") as file:
            disk.crash_point("append", self._record)
            file.write("".join(lines))
            if any(change.kind == FILE and change.start != WHOLE for change, _, _ in steps):
                # If a power cut took the line and not the part, the part would be appended twice.
                file.flush()
                os.fsync(file.fileno())

    def _note_part(
        self, key: str, parts_before: int, job: str, start: int, length: int, fingerprint: str
    ) -> None:
        """Take note of a line of the record: a new part of a file, after those that were kept."""
        parts = self._parts.setdefault(key, {})
        while len(parts) > parts_before:
            parts.popitem()
        parts.pop(job, None)  # so that it becomes the last one
        parts[job] = _Part(start, length, fingerprint)
        self._first_missing_part.pop(key, None)


def _remove_content_file(change: Change) -> None:
    """Remove the file that holds the content of a large *change*."""
    if isinstance(change.content, str):
        disk.remove(Path(change.content))


def _file_key(change: Change) -> str:
    return f"{change.folder}/{change.name}"


def _open_content(content: bytes | str) -> BinaryIO:
    return open(content, "rb") if isinstance(content, str) else io.BytesIO(content)


def _expected_part(change: Change, path: str) -> tuple[int, str]:
    """Return the length and the fingerprint that a *change* will have when it is made to *path*."""
    if change.kind == REMOVED:
        return 0, ""
    if change.kind == FOLDER:
        return 0, "folder"
    if change.kind == LINK:
        return 0, str(change.content)
    if change.kind == SHARED:
        return 0, _fingerprint(path, 0, 0)
    if isinstance(change.content, str):
        length = WHOLE if change.start == WHOLE else os.path.getsize(change.content)
        return length, _fingerprint(change.content, 0, length)
    return WHOLE if change.start == WHOLE else len(change.content), _digest(change.content)


def _fingerprint(path: str, start: int, length: int) -> str:
    """Return a text that is a different one if *path* has changed.

    For a file that is a digest of the part in question, or size and time if the part is large.
    """
    if not os.path.lexists(path):
        return ""
    status = os.lstat(path)
    if stat.S_ISLNK(status.st_mode):
        return os.readlink(path)
    if not stat.S_ISREG(status.st_mode):
        return "folder"
    if not length or (length == WHOLE and status.st_size > MAX_INLINE_BYTES):
        return f"{status.st_size} {status.st_mtime_ns}"
    with open(path, "rb") as file:
        file.seek(start)
        return _digest(
            file.read(MAX_INLINE_BYTES if length == WHOLE else min(length, MAX_INLINE_BYTES))
        )


def _digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=16).hexdigest()


def _apply(path: str, change: Change, bytes_done: int) -> int:
    """Make a *change* to *path*; return where in the file it begins.

    The first *bytes_done* bytes of what is to be appended are there already.
    """
    disk.crash_point("put in place", path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    if change.kind == FILE and change.start != WHOLE:
        return _append(path, change, bytes_done)
    if change.kind == FOLDER:
        if not os.path.isdir(path):
            disk.remove(Path(path))
            os.mkdir(path)
        os.chmod(path, change.mode | 0o700)
    elif change.kind == FILE and _others_have_changed(path, change):
        _remove_content_file(change)
    elif change.kind in (FILE, LINK):
        new = _write_new_file(path, change)
        if os.path.isdir(path) and not os.path.islink(path):
            disk.remove_tree(Path(path))
        disk.move("put in place", new, path)
    return 0


def _append(path: str, change: Change, bytes_done: int) -> int:
    """Append the rest of a change to the file *path*; return where the change begins."""
    with open(path, "ab") as file, _open_content(change.content) as part:
        start = file.tell() - bytes_done
        part.seek(bytes_done)
        shutil.copyfileobj(part, file)
    os.chmod(path, change.mode)
    _remove_content_file(change)
    return start


def _others_have_changed(path: str, change: Change) -> bool:
    """Whether somebody has changed a file to which the job has written only what was there."""
    if not (change.before and os.path.isfile(path)):
        return False
    return common_prefix_digest(path, path, os.path.getsize(path)) != change.before


def _write_new_file(path: str, change: Change) -> str:
    """Make the link or the file that is to replace *path*, in the same folder; return its path.

    A large file is there already, in the folder of its job.
    """
    new = os.path.join(os.path.dirname(path), _UNFINISHED_NAME)
    disk.remove(Path(new))
    if change.kind == LINK:
        os.symlink(change.content, new)
        return new
    if isinstance(change.content, str):
        new = change.content
    else:
        with open(new, "xb") as file:
            file.write(change.content)
    if os.path.isfile(path):
        with suppress(PermissionError):  # only root can give it to the owner of the old file
            os.chown(new, os.stat(path).st_uid, os.stat(path).st_gid)
    os.chmod(new, change.mode)
    return new
