"""Applies the file changes of finished jobs to the user's directories, exactly once per job.

A job with private files returns a list of changes.  Whenever the pool uses a job's result, whether
new or cached, it passes the changes to a :class:`ChangeApplier`.  They are applied unless the
*write journal*, a log that this module keeps, shows that the files still contain them.  The files
are therefore correct after a kill.  They are also correct if the program deletes or truncates them
when it is run again, because the cached results then write them again.

One job's contribution to one file is a *segment*.  The journal has a JSON line for each::

    [file, kept_count, job, offset, length, fingerprint]

The line is written before the segment, so after a kill the journal may list too much, but never too
little.  The *fingerprint*, usually a hash, shows whether the file really contains the segment.
Lines are never removed.  Instead, *kept_count* says how many of the segments listed so far for this
file were still in it, counting from the oldest.  The others no longer count.
"""

from __future__ import annotations

import io
import json
import os
import shutil
import stat
from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from pyboinc.executor.local.private_files.conflicts import Conflict, FileHistory
from pyboinc.executor.local.private_files.unfinished_jobs import UnfinishedJob
from pyboinc.executor.own_files import MAX_INLINE_BYTES, WHOLE, Change, content_hash, hash_start
from pyboinc.slave.stamps import stamp_as_numbers
from pyboinc.system import storage
from pyboinc.utils.filesystem import disk

_MISSING_FINGERPRINT = ""

_TEMPORARY_NAME = ".pyboinc-part"
"""The name of a file while it is being written.  It is fixed, so kills can't pile up leftovers."""


class ChangeApplier:
    """Applies the changes of jobs to the top-level directories *roots*.

    In all methods, *job* is a unique name for the job, and *is_reused* means that its result is a
    cached one from an earlier run.
    """

    def __init__(self, roots: Sequence[str], journal_path: Path) -> None:
        self._roots = [os.path.realpath(root) for root in roots]
        self._journal = WriteJournal(journal_path)
        self._history = FileHistory()

    def find_conflict(
        self, job: str, changes: Sequence[Change], is_reused: bool
    ) -> Conflict | None:
        """Return the reason why the *changes* of *job* might undo those of another job, if any."""
        conflicts = []
        dependent_changes = [change for change in changes if change.may_need_old_content]
        if any(change.kind == "shared" for change in changes):
            # The job has also written to a real file, and redoing it would repeat that.  So accept
            # its appends to files that it found missing.
            dependent_changes = [
                change for change in dependent_changes if not change.is_first_append
            ]
        for write in self._plan(job, dependent_changes):
            if not is_reused:
                conflicts.append(self._history.find_conflict(write.path, write.change))
            # For a cached result, it is unknown which jobs ran at the same time.  So assume a
            # conflict if the job read the file, whose content may be different now.  Also assume
            # one if the file exists and the journal has never seen this job, because the earlier
            # run may have held its changes back.
            elif write.change.basis == "read" or (
                job not in self._journal.jobs and os.path.lexists(write.path)
            ):
                conflicts.append(Conflict(write.change.name, is_certain=False))
        return max(filter(None, conflicts), key=lambda conflict: conflict.is_certain, default=None)

    def apply_unfinished(self, job: UnfinishedJob, will_be_redone: bool) -> None:
        """Apply what *job* wrote before it died.

        Nothing is applied if the job *will_be_redone* and has only appended to files.  Such a job
        has saved no state to resume from, so it will append the same data again.
        """
        # `job.roots` has the index and the path that each top-level directory had when the job ran.
        if not all(self._roots[index : index + 1] == [root] for index, root in job.roots):
            return  # the directory was copied or moved since
        name = f"unfinished {job.began_at}"
        changes = [change for change in job.changes() if change.kind != "shared"]
        replaces_file = any(change.kind == "file" and not change.is_append for change in changes)
        if not will_be_redone or replaces_file:
            writes = [write for write in self._plan(name, changes) if not write.is_outdated()]
            self._apply(name, writes)

    def path_if_foreign(self, change: Change) -> Path | None:
        """Return the path of *change*, unless its file is as some job has left it."""
        write = _Write(change, f"{self._roots[change.root]}/{change.name}")
        return None if self._journal.jobs_present(write.file_id, write.path) else Path(write.path)

    def try_apply(self, job: str, changes: Sequence[Change], is_reused: bool = False) -> bool:
        """Apply the *changes* of *job*; if it must run again, change nothing and return False."""
        writes = self._plan(job, changes)
        # A change of the kind "shared" bypassed the private view, and went directly to a real file
        # such as a database.  The cached result does not contain the data, so if the file no longer
        # has that change, only running the job again can restore it.
        lost_shared = is_reused and any(write.change.kind == "shared" for write in writes)
        if lost_shared or any(write.is_outdated() for write in writes):
            return False
        self._apply(job, writes)
        return True

    def _apply(self, job: str, writes: Sequence[_Write]) -> None:
        for write in writes:
            is_from_job = bool(self._journal.jobs_present(write.file_id, write.path))
            self._history.before_change(write.path, write.change, is_from_job)
            if write.change.kind == "removed":
                disk.remove_tree(Path(write.path))

        self._record(job, writes)
        for write in writes:
            planned_offset = write.offset
            with disk.wrap_os_errors("write", write.path):
                write.perform()
            self._history.after_change(write.path)
            if write.offset != planned_offset:  # the program itself appended to the file just now
                self._record(job, [write])

        for write in reversed(writes):  # restrict directories last, once their files are written
            mode = write.change.mode
            if write.change.kind == "folder" and (mode & stat.S_IRWXU) != stat.S_IRWXU:
                os.chmod(write.path, mode)

    def _plan(self, job: str, changes: Sequence[Change]) -> list[_Write]:
        """Return a write for each of the *changes* that its file does not contain yet."""
        writes = []
        for change in changes:
            write = _Write(change, f"{self._roots[change.root]}/{change.name}")
            if job not in self._journal.jobs_present(write.file_id, write.path):
                write.choose_offset(self._journal.interrupted_offset(write.file_id, job))
                writes.append(write)
        return writes

    def _record(self, job: str, writes: Sequence[_Write]) -> None:
        segments = [
            (write.file_id, Segment(job, write.offset, *write.expected())) for write in writes
        ]
        # If a power cut lost the line of an append but kept its data, it would be appended twice.
        self._journal.record(segments, sync=any(write.change.is_append for write in writes))


class _Write:
    """A *change* that is about to be applied to the file *path*."""

    def __init__(self, change: Change, path: str) -> None:
        self.change = change
        self.path = path
        self.file_id = f"{change.root}/{change.name}"  # its name in the journal
        self.offset = 0
        """Where an append goes in the real file, which may have grown since the job saw it."""
        self._bytes_done = 0  # how much of an append a killed run has already written

    def choose_offset(self, interrupted_at: int | None) -> None:
        """Decide where an append goes: at the end of the file, or where a killed run began it.

        *interrupted_at* is the offset at which a killed run began this same append, if one did.
        """
        if self.change.kind == "shared" and self.change.offset != WHOLE:
            self.offset = self.change.offset  # the job has appended to the real file already
        if not self.change.is_append or not os.path.isfile(self.path):
            return
        self.offset = size = os.path.getsize(self.path)
        if interrupted_at is not None and interrupted_at < size:
            with open(self.path, "rb") as file, self._open_content() as content:
                file.seek(interrupted_at)
                if file.read() == content.read(size - interrupted_at):
                    self.offset = interrupted_at
                    self._bytes_done = size - interrupted_at

    def is_outdated(self) -> bool:
        """Whether the job must be redone, because its data is lost or the file has changed."""
        change = self.change
        if change.content_path and not os.path.exists(change.content_path):
            return True
        if not change.is_append:
            return False
        if self.offset == 0:
            return change.offset > 0  # the file that the job appended to is gone
        if change.base_digest:
            return hash_start(self.path, change.offset) != change.base_digest
        if change.offset > 0:  # an ordinary append, which fits after any other
            return False
        # Two jobs each created the file.  If both began with the same line, it is likely a header,
        # which the job would omit from an existing file.
        with open(self.path, "rb") as file, self._open_content() as content:
            return file.readline(MAX_INLINE_BYTES) == content.readline(MAX_INLINE_BYTES)

    def expected(self) -> tuple[int, str]:
        """Return the length and the fingerprint that the segment will have once it is written."""
        change = self.change
        if change.kind == "removed":
            return 0, _MISSING_FINGERPRINT
        if change.kind == "folder":
            return 0, "folder"
        if change.kind == "link":
            return 0, str(change.content)
        if change.kind == "shared":
            # Appended data is identified by its content, so that later appends leave it intact.
            has_appended = change.offset != WHOLE and os.path.isfile(self.path)
            length = max(os.path.getsize(self.path) - self.offset, 0) if has_appended else 0
            return length, fingerprint(self.path, self.offset, length)
        if isinstance(change.content, str):  # the path of a file with the data
            length = os.path.getsize(change.content) if change.is_append else WHOLE
            return length, fingerprint(change.content, 0, length)
        length = len(change.content) if change.is_append else WHOLE
        return length, content_hash(change.content).hexdigest()

    def perform(self) -> None:
        """Change the file; an append updates ``offset`` to where it really went."""
        disk.crash_point("put in place", self.path)
        os.makedirs(os.path.dirname(self.path), exist_ok=True)
        if self.change.is_append:
            self._append()
        elif self.change.kind == "folder":
            if not os.path.isdir(self.path):
                disk.remove(Path(self.path))
                os.mkdir(self.path)
            os.chmod(self.path, self.change.mode | stat.S_IRWXU)
        elif self._would_undo_newer_write():
            self._remove_content_file()
        elif self.change.kind in ("file", "link"):
            replacement = self._create_replacement()
            if os.path.isdir(self.path) and not os.path.islink(self.path):
                disk.remove_tree(Path(self.path))
            disk.move("put in place", replacement, self.path)

    def _append(self) -> None:
        with open(self.path, "ab") as file, self._open_content() as content:
            self.offset = file.tell() - self._bytes_done
            content.seek(self._bytes_done)
            shutil.copyfileobj(content, file)
        os.chmod(self.path, self.change.mode)
        self._remove_content_file()

    def _would_undo_newer_write(self) -> bool:
        """Whether the job wrote back exactly what the file held, but the file has changed since.

        Applying such a change would add nothing, and would only restore the outdated content.
        """
        if not (self.change.base_digest and os.path.isfile(self.path)):
            return False
        return hash_start(self.path, os.path.getsize(self.path)) != self.change.base_digest

    def _create_replacement(self) -> str:
        """Return the path of a new file or link that is ready to be renamed to ``self.path``."""
        change = self.change
        new = os.path.join(os.path.dirname(self.path), _TEMPORARY_NAME)
        disk.remove(Path(new))
        if change.kind == "link":
            os.symlink(change.content, new)
            return new
        if isinstance(change.content, str):
            new = change.content
        else:
            with open(new, "xb") as file:
                file.write(change.content)
        if os.path.isfile(self.path):
            status = os.stat(self.path)
            with suppress(PermissionError):  # only root may preserve another user's ownership
                os.chown(new, status.st_uid, status.st_gid)
        os.chmod(new, change.mode)
        return new

    def _open_content(self) -> BinaryIO:
        content = self.change.content
        return open(content, "rb") if isinstance(content, str) else io.BytesIO(content)

    def _remove_content_file(self) -> None:
        if self.change.content_path:
            disk.remove(Path(self.change.content_path))


class Segment(NamedTuple):
    """What *job* wrote to a file: *length* bytes at *offset*; a length of ``WHOLE`` replaces it."""

    job: str
    offset: int
    length: int
    fingerprint: str


class WriteJournal:
    """The write journal, which is stored at *path*.

    In the methods, *file* is any unique string that identifies one of the user's files.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._segments: dict[str, dict[str, Segment]] = defaultdict(dict)  # by job, oldest first
        # For each file, the oldest segment that the journal lists but the file no longer has.
        self._first_lost: dict[str, Segment] = {}
        self.jobs: set[str] = set()
        """The jobs whose changes were ever applied."""
        data = path.read_bytes() if path.exists() else b""
        end = data.rfind(b"\n") + 1
        if end < len(data):  # a kill left the last line incomplete
            os.truncate(path, end)
        for line in data[:end].splitlines():
            file, kept_count, *segment = json.loads(line)
            self._add(file, kept_count, Segment(*segment))

    def jobs_present(self, file: str, path: str) -> Collection[str]:
        """Return the jobs whose segments are still in the file at *path*, and forget the others.

        The segments are checked from the newest backwards, until one is intact.  All older ones
        then count as present.  Later jobs may have overwritten them, but applying them again would
        undo those jobs' changes.
        """
        segments = self._segments[file]
        while segments:
            last = next(reversed(segments.values()))
            if fingerprint(path, last.offset, last.length) == last.fingerprint:
                break
            segments.popitem()
            self._first_lost[file] = last
        return segments

    def interrupted_offset(self, file: str, job: str) -> int | None:
        """Return where *job* began to write, if its segment is the first that *file* lacks."""
        lost = self._first_lost.get(file)
        return lost.offset if lost and lost.job == job else None

    def record(self, segments: Sequence[tuple[str, Segment]], sync: bool) -> None:
        """Append a line for each ``(file, segment)``; with *sync*, wait until it is on disk."""
        lines = []
        for file, segment in segments:
            kept_count = len(self._segments[file])
            self._add(file, kept_count, segment)
            lines.append(json.dumps([file, kept_count, *segment]) + "\n")
        with disk.wrap_os_errors("write", self._path), open(self._path, "a") as journal:
            disk.crash_point("append", self._path)
            journal.write("".join(lines))
            if sync:
                journal.flush()
                storage.sync(journal.fileno())

    def _add(self, file: str, kept_count: int, segment: Segment) -> None:
        """Keep the first *kept_count* segments of *file*, and add *segment* after them."""
        segments = self._segments[file]
        while len(segments) > kept_count:
            segments.popitem()
        segments.pop(segment.job, None)  # so that it becomes the last one
        segments[segment.job] = segment
        self.jobs.add(segment.job)
        self._first_lost.pop(file, None)


def fingerprint(path: str, offset: int, length: int) -> str:
    """Return a string that changes when a segment of *path* changes.

    For a regular file it is a digest of the segment's beginning.  For a large whole file, and for a
    *length* of 0, it is the file's size and modification time.
    """
    if not os.path.lexists(path):
        return _MISSING_FINGERPRINT
    status = os.lstat(path)
    if stat.S_ISLNK(status.st_mode):
        return os.readlink(path)
    if not stat.S_ISREG(status.st_mode):
        return "folder"
    if length == 0 or (length == WHOLE and status.st_size > MAX_INLINE_BYTES):
        return stamp_as_numbers(status)
    with open(path, "rb") as file:
        file.seek(offset)
        data = file.read(MAX_INLINE_BYTES if length == WHOLE else min(length, MAX_INLINE_BYTES))
    return content_hash(data).hexdigest()
