"""Collects the files that the running call writes and removes, and turns them into dependencies.

A cached result is valid only while the files that its call has left are intact.  What the call has
created and removed again is *scratch*, and nothing depends on it.

Writes to the real files are logged in the *journal*, because later calls may change the same files
again.
"""

from __future__ import annotations

import os
import time
from collections.abc import Set

from pyboinc.executor.call_reads import MISSING, appended_state, state_of
from pyboinc.executor.local.private_files.private_view import PrivateView
from pyboinc.executor.local.recording.file_journal import FileJournal, is_in_any
from pyboinc.executor.local.recording.read_set import ReadSet
from pyboinc.reuse.record import EXISTS, ReadKind
from pyboinc.reuse.recorder import may_be_data
from pyboinc.slave.stamps import Stamp

_PATH_KINDS = (
    ReadKind.PATH,
    ReadKind.MATCHES,
    ReadKind.LINK_TARGET,
    ReadKind.OPENED,
    ReadKind.COMMAND_DIRECTORY,
)


class WriteSet:
    """What one call has written, to the real files or to its *overlay*.  *reads* are its reads."""

    def __init__(self, reads: ReadSet, journal: FileJournal, overlay: PrivateView | None) -> None:
        self._reads = reads
        self._journal = journal
        self._overlay = overlay
        self.started_at = time.time_ns()
        self.by_python: set[str] = set()
        """The paths that Python code has changed, including logs and other non-data files."""
        self.changed: dict[str, None] = {}
        """The data files that the call has changed in any way, as an ordered set."""
        self.inspected: set[str] = set()
        """The files that the call has read or tested for."""
        self.updated: set[str] = set()
        """The inspected files that it has then written."""
        self.temporary: set[str] = set()
        """The files that a subprocess or C library wrote, and that Python code may have removed."""
        self.new_directories: set[str] = set()
        self.released_locks: set[str] = set()
        """The lock files that the call has written and then removed."""
        self._sizes_before_append: dict[str, int] = {}

    def is_recent(self, path: str) -> bool:
        """Whether any process has changed *path* since the call began."""
        try:
            return os.stat(path).st_ctime_ns > self.started_at
        except OSError:
            return False

    def is_untouched(self, path: str) -> bool:
        """Whether the overlay proves that any change to *path* was made by another process."""
        return self._overlay is not None and self._overlay.is_untouched(path)

    def before_write(self, path: str, also_reads: bool, appends: bool) -> None:
        """Note what becomes of the old content of *path*, which Python code is about to open."""
        if not appends:
            self._sizes_before_append.pop(path, None)
        if path in self.by_python or not may_be_data(path):
            return
        if appends:
            stamp = Stamp.of(path, follow_symlinks=True)
            self._sizes_before_append[path] = stamp.size if stamp else 0
            return
        if not also_reads and path not in self._reads:
            self.log_replacement(path)
        # A file that has changed during the call may be the output of the call's subprocess.
        if (also_reads or path in self.inspected) and not self.is_recent(path):
            self.updated.add(path)

    def log_replacement(self, path: str) -> None:
        """Log that *path* is overwritten, so that what earlier calls wrote no longer matters."""
        if os.path.isfile(path) and not self.is_untouched(path):
            self._journal.append("replaced", [path])

    def has_updated_shared_file(self) -> bool:
        """Whether a call with private files has read and written a real one, under a lock."""
        overlay = self._overlay
        if overlay is None or not overlay.hook.has_locked:
            return False
        shared = (path for path in self.changed if not overlay.has_private_copy(path))
        return any(path in self._reads for path in shared)

    def record_states(self, scratch_directories: Set[str]) -> None:
        """Record the state that each changed path must have for the call's result to be reused."""
        for path in self.changed:
            if self._overlay is None and path in self.released_locks:
                self._reads.discard(path)  # if it exists now, another call holds the lock
            elif self._overlay is not None and self._overlay.has_private_copy(path):
                self._record_private(path)
            elif os.path.isdir(path):
                self._record_directory(path)
            elif not os.path.isfile(path):
                self._record_removed(path, is_scratch=is_in_any(path, scratch_directories))
            elif path in self._sizes_before_append:
                old_size = self._sizes_before_append[path]
                self._record(path, appended_state(path, old_size, path in self._reads.files))
            else:
                self._record(path, self._journal.record_write(path))

    def _record(self, path: str, state: str) -> None:
        """Record that the call has left *path* in *state*, in place of any read of it."""
        self._reads.discard(path)
        self._reads.states[self._reads.dependency_on(path, ReadKind.WRITTEN)] = state

    def _record_private(self, path: str) -> None:
        """Accept both the old and the new state of a private file that the call has read.

        A private file that it has not read is no dependency, because it is stored with the result.
        """
        reads = self._reads
        if path in reads:
            dependency = reads.dependency_on(path)
            only_exists = os.path.isdir(path) and path not in reads.listings
            state = EXISTS if only_exists else state_of(dependency, reads.root)
            reads.states[dependency] += f"|{state}"

    def _record_directory(self, path: str) -> None:
        """Record that a directory exists, and also its entries if the call has listed them."""
        reads = self._reads
        # `os.makedirs` may have found the parent missing just before another call created it.
        # Drop that read, or the result would be valid only while the parent is missing.
        if reads.states.get(reads.dependency_on(os.path.dirname(path))) == MISSING:
            reads.discard(os.path.dirname(path))
        self._record(path, EXISTS)
        if path in reads.listings:
            reads.add(path)

    def _record_removed(self, path: str, is_scratch: bool) -> None:
        """Log a removed file, which other calls may have recorded as theirs while it existed."""
        if is_scratch:
            self._journal.append("replaced", [path])
        elif path not in self.by_python or path in self._reads:
            self._journal.record_write(path)
        if path in self.temporary:
            self._reads.discard(path)


class Removals:
    """What one call has removed."""

    def __init__(self) -> None:
        self.older_paths: set[str] = set()
        """The paths that existed before the call."""
        self.new_files: set[str] = set()
        """The files that another program seems to have written during the call."""
        self.new_directories: set[str] = set()
        """The directories that the call itself had made."""
        self.has_link = False

    def scratch_directories(self) -> set[str]:
        return _gone(self.new_directories)

    def forget_scratch(self, reads: ReadSet) -> bool:
        """Drop the *reads* of scratch files; return whether any other file may have been removed.

        A scratch file is gone after the call, so depending on it would make even a resumed run
        repeat the call.  Nothing is dropped if a link was removed, because its target still exists.
        """
        directories = self.scratch_directories()
        scratch = directories | _gone(self.new_files)
        # These may have held data.  A file that was created again is an ordinary output instead.
        maybe_lost = _gone(self.older_paths)
        if scratch and not self.has_link:
            for dependency in list(reads.states):
                path = os.path.join(reads.root, dependency.name)
                is_scratch = dependency.kind in _PATH_KINDS and is_in_any(path, scratch)
                if is_scratch and not reads.is_current(dependency):
                    del reads.states[dependency]
                    maybe_lost.add(path)
        return not all(is_in_any(path, directories) for path in maybe_lost)


def _gone(paths: Set[str]) -> set[str]:
    return {path for path in paths if not os.path.lexists(path)}
