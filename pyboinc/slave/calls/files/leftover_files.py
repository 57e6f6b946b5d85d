"""Keeps a restarted call that has no checkpoint from appending its rows twice.

When a host restarts a job, the files of the interrupted attempt (the *leftovers*) are still there,
because the call may continue from them.  Once the call has read a leftover, it is assumed to
continue.  Until then, it is assumed to start afresh: before it appends to a leftover, the rows that
the interrupted attempt has added are removed.  If that is not possible, the job fails.
"""

from __future__ import annotations

import os
from contextlib import contextmanager
from typing import Iterator

from pyboinc import file_events
from pyboinc.slave.calls import UnsuitableHost
from pyboinc.slave.calls.observers.commands import ParsedCommand
from pyboinc.slave.calls.observers.file_writes import FileWrites
from pyboinc.slave.calls.observers.job_events import observe_commands
from pyboinc.slave.stamps import Stamp

_PROBLEM = (
    "the restarted call cannot resume from the files of its interrupted attempt, so the job must "
    "start again; to spare that, use pyboinc_save_checkpoint"
)


class LeftoverFiles:
    """Watches the files below *root* that an interrupted attempt has changed.

    *writes* knows the files as that attempt found them, and the offsets at which its appends began.
    """

    def __init__(self, root: str, writes: FileWrites) -> None:
        found = writes.found or {}
        self._root = root
        self._at_restart = _stamps_below(root)
        self._unused = {
            path for path, stamp in self._at_restart.items() if stamp != found.get(path)
        }
        self._writes = writes
        self._may_have_wrong_rows = False
        self._has_discarded_rows = False
        observe_commands(self._on_command)

    def on_file_event(self, event: file_events.FileEvent) -> None:
        """Decide at a leftover's first use whether the call continues from it, or starts afresh."""
        path = event.target or event.path
        if path not in self._unused:
            return
        self._unused.discard(path)
        is_replaced = event.flags & os.O_TRUNC or Stamp.of(path) != self._at_restart[path]
        if event.operation not in (file_events.OPEN, file_events.DATABASE) or is_replaced:
            return
        if not event.flags & (os.O_WRONLY | os.O_APPEND):
            self._unused.clear()  # a read: the call continues from its files
        elif path in self._writes.offsets:
            os.truncate(path, self._writes.offsets[path])
            self._has_discarded_rows = True
        else:  # the file may begin with a header, which the call will not write again
            self._may_have_wrong_rows |= path in self._writes.begun

    def _on_command(self, command: ParsedCommand) -> None:
        """Fail the job before a subprocess can duplicate or lose rows of a leftover."""
        self._unused.difference_update(command.overwritten)
        # A program may continue from a file unobserved, and then will not write those rows again.
        may_lose_rows = self._has_discarded_rows and self._unused
        if may_lose_rows or not self._unused.isdisjoint(command.appended):
            self._may_have_wrong_rows = True
            raise UnsuitableHost(_PROBLEM)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Fail the job, so that it is retried, if leftovers may have spoilt the block's call."""
        try:
            yield
        except UnsuitableHost:
            raise
        except Exception as error:
            raise UnsuitableHost(_PROBLEM) from error
        # A call that has changed nothing may have taken a half-written output for a finished one.
        has_done_nothing = self._unused and _stamps_below(self._root) == self._at_restart
        if self._may_have_wrong_rows or has_done_nothing:
            raise UnsuitableHost(_PROBLEM)


def _stamps_below(root: str) -> dict[str, Stamp | None]:
    paths = (os.path.join(parent, name) for parent, _, names in os.walk(root) for name in names)
    return {path: Stamp.of(path) for path in paths}
