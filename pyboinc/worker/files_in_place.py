"""Applies the file changes of finished jobs to the user's directories, exactly once per job.

Jobs write to a private view of the directories and return a list of changes.  Whenever a job's
result is used, new or from an earlier run, its changes are applied unless a journal shows that the
files still contain them.  The files are therefore correct after a kill, and in a later run even if
that run deleted or truncated them.
"""

from __future__ import annotations

import io
import os
import shutil
import stat
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from pyboinc import disk
from pyboinc.worker import write_journal
from pyboinc.worker.own_files import (
    DIRECTORY,
    FILE,
    LINK,
    MAX_INLINE_BYTES,
    REMOVED,
    SHARED,
    WHOLE,
    Change,
    content_hash,
    hash_start,
)
from pyboinc.worker.write_journal import Segment, WriteJournal, fingerprint

_TEMPORARY_NAME = ".pyboinc-part"
"""The name of a file while it is being written.  It is fixed, so kills can't pile up leftovers."""


class ChangeApplier:
    """Applies jobs' changes to the top-level directories *roots*."""

    def __init__(self, roots: Sequence[str], journal_path: Path) -> None:
        self._roots = [os.path.realpath(root) for root in roots]
        self._journal = WriteJournal(journal_path)

    def try_apply(self, job: str, changes: Sequence[Change], is_reused: bool = False) -> bool:
        """Apply the *changes* of *job*; if it must run again, change nothing and return False.

        *is_reused* means that the job belongs to an earlier run.
        """
        writes = self._plan(job, changes)
        # A direct change to a database can't be repeated from the stored result.
        lost_shared = is_reused and any(write.change.kind == SHARED for write in writes)
        if lost_shared or any(write.is_outdated() for write in writes):
            return False
        for write in writes:
            if write.change.kind == REMOVED:
                disk.remove_tree(Path(write.path))
        self._record(job, writes)
        for write in writes:
            planned_offset = write.offset
            with disk.wrap_os_errors("write", write.path):
                write.perform()
            if write.offset != planned_offset:  # the program itself appended to the file just now
                self._record(job, [write])
        for write in reversed(writes):  # restrict directories last, once their files are written
            mode = write.change.mode
            if write.change.kind == DIRECTORY and (mode & stat.S_IRWXU) != stat.S_IRWXU:
                os.chmod(write.path, mode)
        return True

    def _plan(self, job: str, changes: Sequence[Change]) -> list[_Write]:
        """Return a write for each change that the files lack."""
        writes = []
        for change in changes:
            write = _Write(change, f"{self._roots[change.root]}/{change.name}")
            self._journal.drop_lost_segments(write.file_id, write.path)
            if not self._journal.has_segment(write.file_id, job):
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
        self.file_id = f"{change.root}/{change.name}"
        self.offset = 0
        """Where an append goes in the real file, which may have grown since the job saw it."""
        self._bytes_done = 0

    def choose_offset(self, interrupted_at: int | None) -> None:
        """Append at the end of the file, or resume an append that a kill has interrupted."""
        if not self.change.is_append or not os.path.isfile(self.path):
            return
        self.offset = size = os.path.getsize(self.path)
        if interrupted_at is not None and interrupted_at < size:
            with open(self.path, "rb") as file, self._open_content() as content:
                file.seek(interrupted_at)
                if file.read() == content.read(size - interrupted_at):
                    self.offset, self._bytes_done = interrupted_at, size - interrupted_at

    def is_outdated(self) -> bool:
        """Whether the job might write something else if it saw the file as it is now."""
        change = self.change
        if change.content_path and not os.path.exists(change.content_path):
            return True
        if not change.is_append:
            return False
        if self.offset == 0:
            return change.offset > 0  # the file that the job appended to is gone
        if change.base_digest:
            return hash_start(self.path, change.offset) != change.base_digest
        if change.offset > 0:
            return False
        # Two jobs each created the file.  If both began with the same line, it is likely a header,
        # which the job would omit from an existing file.
        with open(self.path, "rb") as file, self._open_content() as content:
            return file.readline(MAX_INLINE_BYTES) == content.readline(MAX_INLINE_BYTES)

    def expected(self) -> tuple[int, str]:
        """Return the length and the fingerprint that the journal should find afterwards."""
        change = self.change
        if change.kind == REMOVED:
            return 0, write_journal.MISSING_FINGERPRINT
        if change.kind == DIRECTORY:
            return 0, write_journal.DIRECTORY_FINGERPRINT
        if change.kind == LINK:
            return 0, str(change.content)
        if change.kind == SHARED:
            return 0, fingerprint(self.path, 0, 0)
        if isinstance(change.content, str):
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
        elif self.change.kind == DIRECTORY:
            self._make_directory()
        elif self._would_undo_newer_write():
            self._remove_content_file()
        elif self.change.kind in (FILE, LINK):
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

    def _make_directory(self) -> None:
        if not os.path.isdir(self.path):
            disk.remove(Path(self.path))
            os.mkdir(self.path)
        os.chmod(self.path, self.change.mode | stat.S_IRWXU)

    def _would_undo_newer_write(self) -> bool:
        """Whether the job only rewrote what it found, and the file has changed since."""
        if not (self.change.base_digest and os.path.isfile(self.path)):
            return False
        return hash_start(self.path, os.path.getsize(self.path)) != self.change.base_digest

    def _create_replacement(self) -> str:
        """Return the path of a new link or file to move into place."""
        change = self.change
        new = os.path.join(os.path.dirname(self.path), _TEMPORARY_NAME)
        disk.remove(Path(new))
        if change.kind == LINK:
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
