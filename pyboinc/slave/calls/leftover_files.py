"""Keeps a restarted call that has no checkpoint from appending its rows twice.

Such a call finds the files of its interrupted attempt, because it may continue from them.  It is
taken to do so once it has read one.  Until then, an append first discards what that attempt added.
"""

from __future__ import annotations

import os
from contextlib import contextmanager
from typing import Iterator

from pyboinc import file_events

from .file_writes import FileWrites, Stamp, UnsuitableHost

_PROBLEM = (
    "the restarted call cannot go on with the files of its interrupted attempt, so the job must "
    "start again; to spare that, use pyboinc_save_checkpoint"
)


class LeftoverFiles:
    """The files below *root* that differ from what *writes* says that the call first found."""

    def __init__(self, root: str, writes: FileWrites) -> None:
        found = writes.found or {}
        paths = (os.path.join(parent, name) for parent, _, names in os.walk(root) for name in names)
        self._unused = {path for path in paths if Stamp.of(path) != found.get(path)}
        self._writes = writes
        self._has_repeated_rows = False

    def on_file_event(self, event: file_events.FileEvent) -> None:
        path = event.target or event.path
        if path not in self._unused:
            return
        self._unused.discard(path)
        if event.operation != file_events.OPEN or event.flags & os.O_TRUNC:
            return
        if not event.flags & os.O_WRONLY:
            self._unused.clear()
        elif path in self._writes.offsets:
            os.truncate(path, self._writes.offsets[path])
        else:  # the file may begin with a header, which the call will not write again
            self._has_repeated_rows |= path in self._writes.begun

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Fail the job, so that it is retried, if these files may have spoilt the call."""
        try:
            yield
        except Exception as error:
            raise UnsuitableHost(_PROBLEM) from error
        if self._has_repeated_rows:
            raise UnsuitableHost(_PROBLEM)
