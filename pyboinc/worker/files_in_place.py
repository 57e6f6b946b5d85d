"""Applies the file changes of finished jobs to the user's folders, exactly once per job.

Jobs write to a private view of the folders and return a list of changes (``own_files.py``).  One
job's contribution to one file is a *part*.  Whenever a job's result is used, new or from an earlier
run, its parts are written unless the files still contain them.  The files are therefore correct
after a kill, and in a later run even if that run deleted or truncated them.

A *record* file has one line per part: the job that wrote it, its offset, and a fingerprint.  The
line is written before the part, so every part in a file is recorded and is never written twice.
"""

from __future__ import annotations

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
    content_hash,
)

_UNFINISHED_NAME = ".pyboinc-part"
"""The temporary name of a file being written.  It is fixed, so kills can't pile up leftovers."""


class _Part(NamedTuple):
    """What a job wrote to a file: *length* bytes at offset *start*, or the ``WHOLE`` file."""

    start: int
    length: int
    fingerprint: str


class _Step(NamedTuple):
    """A planned change to a file, of which *bytes_done* bytes are already written."""

    change: Change
    start: int
    """The offset in the file at which the change begins."""
    bytes_done: int


class FilesInPlace:
    """Applies jobs' changes to *folders*, and logs each part in the file *record*."""

    def __init__(self, folders: Sequence[str], record: Path) -> None:
        self._folders = [os.path.realpath(folder) for folder in folders]
        self._record = record
        self._parts: dict[str, dict[str, _Part]] = {}
        """For each file, its parts by job, in the order in which they were written."""
        self._first_missing_part: dict[str, tuple[str, int]] = {}
        """For each file that has lost parts, the job and offset of the first lost part."""
        data = record.read_bytes() if record.exists() else b""
        end = data.rfind(b"\n") + 1
        if end < len(data):  # a kill left the last line incomplete
            os.truncate(record, end)
        for line in data[:end].splitlines():
            self._add_part(*json.loads(line))

    def put(self, job: str, changes: Iterable[Change], is_earlier: bool = False) -> bool:
        """Apply the *changes* of *job*; return False, changing nothing, if it must run again.

        A job must run again in three cases:

        * It is from an earlier run (*is_earlier*), and a database that it modified has changed
          since, or the file holding a large part is gone.
        * It created a file that another job has created in the meantime, with the same first line.
          If that line is a header, the job will not repeat it when it runs again.
        * It appended to a file that has since been replaced.
        """
        steps = [
            self._plan_step(job, change)
            for change in changes
            if job not in self._find_intact_parts(change)
        ]
        if any(self._is_outdated(step, is_earlier) for step in steps):
            return False
        for step in steps:
            if step.change.kind == REMOVED:
                disk.remove_tree(Path(self._path(step.change)))
        self._append_to_record(job, steps)
        for step in steps:
            path = self._path(step.change)
            with disk.wrap_os_errors("write", path):
                start = _apply(path, step.change, step.bytes_done)
            if start != step.start:  # the program itself appended to the file just now
                self._append_to_record(job, [step._replace(start=start)])
        for change, _, _ in reversed(steps):  # last, because files had to be written there first
            if change.kind == FOLDER and (change.mode & stat.S_IRWXU) != stat.S_IRWXU:
                os.chmod(self._path(change), change.mode)
        return True

    def _path(self, change: Change) -> str:
        return f"{self._folders[change.folder]}/{change.name}"

    def _find_intact_parts(self, change: Change) -> dict[str, _Part]:
        """Return the parts, by job, that the file affected by *change* still contains.

        Parts are verified from the last backwards, and forgotten until one matches its fingerprint.
        Parts before that one count as intact, even if later jobs overwrote them.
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
        """Find the offset for *change*, and how much of it was appended before a kill."""
        path = self._path(change)
        if not _is_append(change) or not os.path.isfile(path):
            return _Step(change, start=0, bytes_done=0)
        size = os.path.getsize(path)
        missing_job, start = self._first_missing_part.get(_file_key(change), (None, 0))
        if missing_job == job and start < size:
            with open(path, "rb") as file, _open_content(change.content) as part:
                file.seek(start)
                if file.read() == part.read(size - start):
                    return _Step(change, start, bytes_done=size - start)
        return _Step(change, start=size, bytes_done=0)

    def _is_outdated(self, step: _Step, is_earlier: bool) -> bool:
        """Whether the job must run again because the file no longer matches what the job saw."""
        change, start, _ = step
        if change.kind != FILE:
            return change.kind == SHARED and is_earlier
        if isinstance(change.content, str) and not os.path.exists(change.content):
            return True
        path = self._path(change)
        was_appended, file_has_content = change.start > 0, start > 0
        if was_appended and not file_has_content:
            return True
        if change.before and file_has_content:
            return common_prefix_digest(path, path, change.start) != change.before
        if change.start == 0 and file_has_content:
            with open(path, "rb") as file, _open_content(change.content) as part:
                return file.readline(MAX_INLINE_BYTES) == part.readline(MAX_INLINE_BYTES)
        return False

    def _append_to_record(self, job: str, steps: Sequence[_Step]) -> None:
        """Record one line per step; this must happen before the files are changed."""
        lines = []
        for change, start, _ in steps:
            key = _file_key(change)
            length, fingerprint = _expected_part(change, self._path(change))
            line = key, len(self._parts[key]), job, start, length, fingerprint
            self._add_part(*line)
            lines.append(json.dumps(line) + "\n")
        with disk.wrap_os_errors("write", self._record), open(self._record, "a") as file:
            disk.crash_point("append", self._record)
            file.write("".join(lines))
            if any(_is_append(step.change) for step in steps):
                # If a power cut lost the line but kept the part, it would be appended twice.
                file.flush()
                os.fsync(file.fileno())

    def _add_part(
        self, key: str, parts_before: int, job: str, start: int, length: int, fingerprint: str
    ) -> None:
        """Apply one line of the record: keep a file's first *parts_before* parts, and add one."""
        parts = self._parts.setdefault(key, {})
        while len(parts) > parts_before:
            parts.popitem()
        parts.pop(job, None)  # so that it becomes the last one
        parts[job] = _Part(start, length, fingerprint)
        self._first_missing_part.pop(key, None)


def _is_append(change: Change) -> bool:
    return change.kind == FILE and change.start != WHOLE


def _remove_content_file(change: Change) -> None:
    """Remove the temporary file that holds the content of a large *change*."""
    if isinstance(change.content, str):
        disk.remove(Path(change.content))


def _file_key(change: Change) -> str:
    return f"{change.folder}/{change.name}"


def _open_content(content: bytes | str) -> BinaryIO:
    return open(content, "rb") if isinstance(content, str) else io.BytesIO(content)


def _expected_part(change: Change, path: str) -> tuple[int, str]:
    """Return the length and fingerprint that *change* will have once applied to *path*."""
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
    length = WHOLE if change.start == WHOLE else len(change.content)
    return length, content_hash(change.content).hexdigest()


def _fingerprint(path: str, start: int, length: int) -> str:
    """Return a string that changes when the given part of *path* changes.

    For a regular file it is a digest of the part, or size and modification time if that is large.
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
    bytes_to_hash = MAX_INLINE_BYTES if length == WHOLE else min(length, MAX_INLINE_BYTES)
    with open(path, "rb") as file:
        file.seek(start)
        return content_hash(file.read(bytes_to_hash)).hexdigest()


def _apply(path: str, change: Change, bytes_done: int) -> int:
    """Apply *change* to *path*; return the offset at which it begins.

    For an append, the first *bytes_done* bytes are already in the file.
    """
    disk.crash_point("put in place", path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    if _is_append(change):
        return _append(path, change, bytes_done)
    if change.kind == FOLDER:
        if not os.path.isdir(path):
            disk.remove(Path(path))
            os.mkdir(path)
        os.chmod(path, change.mode | stat.S_IRWXU)
    elif change.kind == FILE and _is_stale_rewrite(path, change):
        _remove_content_file(change)
    elif change.kind in (FILE, LINK):
        new = _write_new_file(path, change)
        if os.path.isdir(path) and not os.path.islink(path):
            disk.remove_tree(Path(path))
        disk.move("put in place", new, path)
    return 0


def _append(path: str, change: Change, bytes_done: int) -> int:
    """Append the unwritten rest of *change* to *path*; return the offset at which it begins."""
    with open(path, "ab") as file, _open_content(change.content) as part:
        start = file.tell() - bytes_done
        part.seek(bytes_done)
        shutil.copyfileobj(part, file)
    os.chmod(path, change.mode)
    _remove_content_file(change)
    return start


def _is_stale_rewrite(path: str, change: Change) -> bool:
    """Whether the job rewrote a file with identical content, and the file has changed since."""
    if not (change.before and os.path.isfile(path)):
        return False
    return common_prefix_digest(path, path, os.path.getsize(path)) != change.before


def _write_new_file(path: str, change: Change) -> str:
    """Create the link or file that will replace *path*, next to it; return its path.

    Large content is already in a file in the job's scratch folder, which is used as it is.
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
        with suppress(PermissionError):  # only root may preserve another user's ownership
            os.chown(new, os.stat(path).st_uid, os.stat(path).st_gid)
    os.chmod(new, change.mode)
    return new
