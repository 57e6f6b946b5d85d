"""Keeps a call's checkpoint in the job directory, so that it resumes in any job on any host.

The file has a line with a checksum, then the saved state, and then a JSON line with the ID of the
run and the states of the files that the call had read so far.  A later run ignores the checkpoint
if one of those files has changed.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any

from pyboinc import slave
from pyboinc.executor import call_reads
from pyboinc.executor.in_place import visibility
from pyboinc.executor.in_place.permits import Permit
from pyboinc.executor.in_place.task import CHECKPOINTED_FILE
from pyboinc.executor.local.local_instance import LocalCallInstance
from pyboinc.executor.local.recording.call_recorder import CallRecorder
from pyboinc.reuse.record import ReadKind
from pyboinc.slave.files import read_bytes, write_atomically, write_bytes


class ResumableCall(LocalCallInstance):
    """The current call of a *job* on a host that shares the disk: number *index* of *total*.

    The checkpoint's file is named by the call's cache *key*, in the directory that the job's
    *permit* names.  *recorder* observes which files the call uses.
    """

    def __init__(
        self,
        job: slave.Instance,
        index: int,
        total: int,
        permit: Permit,
        key: bytes,
        recorder: CallRecorder,
    ) -> None:
        super().__init__(job, index, total)
        self._path = f"{permit.checkpoints}/{key.hex()}"
        self._run = permit.run
        self._recorder = recorder
        self._has_file = False

    def save_checkpoint(self, state: Any) -> None:
        """Save *state* even in a job of several calls, which a local call would skip."""
        slave.Instance.save_checkpoint(self, state)

    def _inputs(self) -> dict[str, str]:
        """Return the states of the files that the call has read so far, and has not written."""
        events = self._recorder.events
        states = call_reads.of_kind(events.reads.states, ReadKind.PATH)
        paths = {name: os.path.join(events.reads.root, name) for name in states}
        return {
            name: state
            for name, state in states.items()
            if paths[name] not in events.writes.changed and state != call_reads.MISSING
            if os.path.isfile(paths[name])
        }

    def _write_checkpoint(self, checkpoint: bytes) -> None:
        with self._recorder.paused():
            origin = json.dumps([self._run, self._inputs()]).encode()
            write_atomically(self._path, checkpoint + b"\n" + origin)
            write_bytes(f"{self.slot}/{CHECKPOINTED_FILE}", b"")  # so that BOINC's client is told
        self._has_file = True

    def _read_checkpoint(self) -> bytes:
        """Return the saved checkpoint, or no bytes if it is damaged or outdated."""
        recorded = self._recorder.events.reads
        with self._recorder.paused():
            visibility.refresh(os.path.dirname(self._path))
            checkpoint, _, origin = read_bytes(self._path).rpartition(b"\n")
            self._has_file = True
            try:
                run, inputs = json.loads(origin)
            except ValueError:  # a power cut has left the file incomplete
                return b""
            reads = call_reads.with_kind(ReadKind.PATH, inputs)
            if run != self._run and (
                changed := call_reads.first_change(reads, recorded.root, known={})
            ):
                note = f"{changed.name} has changed, so a call has ignored its checkpoint"
                print(f"pyboinc: {note}", file=sys.stderr)
                return b""
        recorded.states = reads | recorded.states  # the result depends on them too
        return checkpoint

    def remove_checkpoint(self) -> None:
        if self._has_file:
            with self._recorder.paused():
                Path(self._path).unlink(missing_ok=True)
