"""Collects the files that the running call writes and removes, and turns them into dependencies.

What the call has created and removed again is *scratch*, and nothing depends on it.
"""

from __future__ import annotations

import os
import time
from collections.abc import Set
from pathlib import Path

from pyboinc.executor.call_reads import MISSING, appended_state, state_of
from pyboinc.executor.local.private_files.private_view import PrivateView
from pyboinc.executor.local.recording.read_set import ReadSet
from pyboinc.reuse.record import EXISTS, ReadKind, quick_state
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

    def __init__(self, reads: ReadSet, overlay: PrivateView | None) -> None:
        self._reads = reads
        self._overlay = overlay
        self.started_at = time.time_ns()
        self.by_python: set[str] = set()
        """The paths that Python code has changed, including logs and other non-data files."""
        self.changed: dict[str, None] = {}
        """The data files that the call has changed in any way, as an ordered set."""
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

    def before_write(self, path: str, appends: bool) -> None:
        """Note the size of *path*, if Python code is about to open it for appending."""
        if not appends:
            self._sizes_before_append.pop(path, None)
        elif path not in self.by_python and may_be_data(path):
            stamp = Stamp.of(path, follow_symlinks=True)
            self._sizes_before_append[path] = stamp.size if stamp else 0

    def record_states(self) -> None:
        """Record the state in which the call has left each changed path."""
        for path in self.changed:
            if self._overlay is None and path in self.released_locks:
                self._reads.discard(path)  # if it exists now, another call holds the lock
            elif self._overlay is not None and self._overlay.has_private_copy(path):
                self._record_private(path)
            elif os.path.isdir(path):
                self._record_directory(path)
            elif not os.path.isfile(path):
                if path in self.temporary:
                    self._reads.discard(path)
            elif path in self._sizes_before_append:
                old_size = self._sizes_before_append[path]
                self._record(path, appended_state(path, old_size, path in self._reads.files))
            else:
                self._record(path, quick_state(path) or MISSING)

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
            only_exists = os.path.isdir(path) and path not in reads.files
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
        if path in reads.files:
            reads.add(path)


class Removals:
    """What one call has removed."""

    def __init__(self) -> None:
        self.new_files: set[str] = set()
        """The files that another program seems to have written during the call."""
        self.new_directories: set[str] = set()
        """The directories that the call itself had made."""
        self.has_link = False

    def forget_scratch(self, reads: ReadSet) -> None:
        """Drop the *reads* of scratch files, unless a link was removed, whose target stays."""
        scratch = _gone(self.new_directories | self.new_files)
        if not scratch or self.has_link:
            return
        for dependency in list(reads.states):
            path = Path(reads.root, dependency.name)
            is_scratch = not scratch.isdisjoint(map(str, (path, *path.parents)))
            if dependency.kind in _PATH_KINDS and is_scratch and not reads.is_current(dependency):
                del reads.states[dependency]


def _gone(paths: Set[str]) -> set[str]:
    return {path for path in paths if not os.path.lexists(path)}
