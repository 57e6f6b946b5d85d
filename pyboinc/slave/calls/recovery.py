"""Lets a pool's job continue after its host has restarted it.

A call that has saved a checkpoint *resumes*: it finds its files as it left them, and returns them
as if it had never been interrupted.  A job's only call finds its files even without one, since a
solver may continue from them.  Any other call starts again with only the job's inputs.

These files, in a subdirectory of the job's scratch directory (its *slot*), record the progress:

    current     which call is running, and what is needed to tell which files it has changed
    0, 3, ...   the outputs of the calls before it, starting at that index; they do not run again

A job of several calls writes them only once a call saves a checkpoint.
"""

from __future__ import annotations

import json
import os
import sys
from _thread import RLock
from contextlib import contextmanager, nullcontext, suppress
from typing import Any, Dict, Iterator, NamedTuple, cast

from pyboinc import file_events, slave
from pyboinc.slave.calls.call_instance import CallInstance
from pyboinc.slave.calls.files.leftover_files import LeftoverFiles
from pyboinc.slave.calls.observers.file_writes import FileWrites
from pyboinc.slave.calls.observers.job_events import observe_files
from pyboinc.slave.calls.results.calls_output import CallsOutput
from pyboinc.slave.files import read_bytes, write_atomically
from pyboinc.slave.stamps import Stamp

_DIRECTORY = "pyboinc..calls"  # a server cannot create a name with ".."; see job_environment.py
_CURRENT_CALL_FILE = f"{_DIRECTORY}/current"


class SavedCall(NamedTuple):
    """The state of the call at *position* in its job, from which it can resume.

    *root* is the directory of the job's files.  The other fields are those of ``FileWrites``.
    """

    position: int
    root: str
    found: dict[str, Any]
    offsets: dict[str, int]
    begun: list[str]
    partial_files: list[str]
    has_checkpoint: bool = False

    def moved_to(self, root: str) -> SavedCall:
        """Return this state with its paths below the new *root*."""

        def move(path: str) -> str:
            return root + path[len(self.root) :] if path.startswith(self.root) else path

        return self._replace(
            root=root,
            found={move(path): stamp for path, stamp in self.found.items()},
            offsets={move(path): offset for path, offset in self.offsets.items()},
            begun=list(map(move, self.begun)),
            partial_files=list(map(move, self.partial_files)),
        )

    def has_rewritten_input(self) -> bool:
        """Whether the call has changed a file that it found; starting again would repeat that."""
        return any(
            path not in self.offsets and Stamp.of(path) != Stamp(*stamp)
            for path, stamp in self.found.items()
            if stamp
        )


def prepare_slot(job: slave.Instance, call_count: int, root: str) -> SavedCall | None:
    """Return the call to resume.  If there is none, remove what is left in the directory *root*."""
    with suppress(OSError, ValueError):  # the file is missing, or torn by a power failure
        saved = SavedCall(*json.loads(read_bytes(f"{job.slot}/{_CURRENT_CALL_FILE}")))
        has_checkpoint = CallInstance(job, saved.position, call_count).has_checkpoint()
        keeps_files = has_checkpoint or (call_count == 1 and not saved.has_rewritten_input())
        if saved.root == root and keeps_files:
            return saved._replace(has_checkpoint=has_checkpoint)
        if has_checkpoint and _may_resume_elsewhere(saved, job.slot):
            # The slot has moved since the checkpoint was saved.
            return saved.moved_to(root)._replace(has_checkpoint=True)

    for name in (_CURRENT_CALL_FILE, slave.CHECKPOINT):
        with suppress(FileNotFoundError):
            os.unlink(f"{job.slot}/{name}")
    if os.path.isdir(root):
        _empty_directory(root)
    return None


def _may_resume_elsewhere(saved: SavedCall, slot: str) -> bool:
    """Whether a checkpoint is still valid after its slot has moved with the job directory."""
    old_slot = os.path.dirname(saved.root)
    if os.fsencode(old_slot) not in read_bytes(f"{slot}/{slave.CHECKPOINT}"):
        return True
    sys.stderr.write(f"pyboinc: the call starts again: its checkpoint has paths in {old_slot}\n")
    return False


def _empty_directory(directory: str) -> None:
    for entry in list(os.scandir(directory)):
        if entry.is_dir(follow_symlinks=False):
            os.chmod(entry.path, 0o700)  # it may be read-only
            _empty_directory(entry.path)
            os.rmdir(entry.path)
        else:
            try:
                os.unlink(entry.path)
            except PermissionError:  # Windows does not remove a read-only file
                os.chmod(entry.path, 0o600)
                os.unlink(entry.path)


class Recovery:
    """Saves and restores the progress of the job in *slot*, whose files are below *root*."""

    def __init__(self, slot: str, root: str, output: CallsOutput, writes: FileWrites) -> None:
        self._slot = slot
        self._root = root
        self._output = output
        self._writes = writes
        self._process = os.getpid()
        self._position: int | None = None  # of the running call
        self._saved_call: SavedCall | None = None
        self._saved_outputs = 0  # the number of calls whose outputs are on disk
        self._is_observing = False
        self._uses_checkpoints = False
        self._is_only_call = False
        self._leftovers: LeftoverFiles | None = None
        self._lock = RLock()  # a call's threads may open files at the same time

    def restore(self, resumed: SavedCall | None, call_count: int) -> int:
        """Restore what an interrupted run has saved; return the index of the next call to run."""
        while os.path.exists(path := self._next_outputs_path()):
            self._saved_outputs += self._output.restore(read_bytes(path))
        if resumed:
            self._restore_writes(resumed)
            self._saved_call = resumed
            if not resumed.has_checkpoint:
                self._leftovers = LeftoverFiles(self._root, self._writes)
        self._is_only_call = call_count == 1
        if resumed or self._is_only_call:
            self._observe_files()
        return self._saved_outputs

    @contextmanager
    def running(self, index: int) -> Iterator[None]:
        """Allow the call *index* to resume if it is interrupted within the ``with`` block.

        Afterwards its checkpoint is useless, because collecting its files may remove them.
        """
        if self._uses_checkpoints:
            self._save_outputs(index)
        self._position = index
        if self._is_only_call:
            self._save_call()
        try:
            with self._leftovers.watching() if self._leftovers else nullcontext():
                yield
        finally:
            with self._lock:
                self._position = None
                if self._saved_call is not None:
                    self._saved_call = None
                    self._uses_checkpoints = True
                    os.unlink(f"{self._slot}/{_CURRENT_CALL_FILE}")

    def on_checkpoint(self) -> None:
        """Save the job's state with a call's first checkpoint, and keep it current from then on."""
        if self._saved_call is None:
            self._save_call()
            self._observe_files()

    def _observe_files(self) -> None:
        if self._is_observing:
            return
        self._is_observing = True
        operations = file_events.OPEN, file_events.RENAME, file_events.REMOVE, file_events.DATABASE
        observe_files(self._on_file_event, *operations)

    def _on_file_event(self, event: file_events.FileEvent) -> None:
        """Save the running call's state again whenever its appended or begun files change."""
        if os.getpid() != self._process:
            return
        if self._leftovers:
            self._leftovers.on_file_event(event)
        saved = self._saved_call
        writes = self._writes
        if saved and (saved.offsets != writes.offsets or set(saved.begun) != writes.begun):
            self._save_call()

    def _save_call(self) -> None:
        with self._lock:
            if self._position is None:
                return
            os.makedirs(f"{self._slot}/{_DIRECTORY}", exist_ok=True)
            self._save_outputs(self._position)
            self._saved_call = SavedCall(
                position=self._position,
                root=self._root,
                found=dict(self._writes.found or {}),
                offsets=dict(self._writes.offsets),
                begun=list(self._writes.begun),
                partial_files=list(self._writes.partial_files),
            )
            data = json.dumps(self._saved_call).encode()
            write_atomically(f"{self._slot}/{_CURRENT_CALL_FILE}", data)

    def _restore_writes(self, saved: SavedCall) -> None:
        found = cast(Dict[str, Any], self._writes.found)  # shared, so it must change in place
        found.clear()
        found.update({path: Stamp(*stamp) for path, stamp in saved.found.items() if stamp})
        self._writes.offsets = dict(saved.offsets)
        self._writes.begun = set(saved.begun)
        self._writes.partial_files.update(saved.partial_files)

    def _save_outputs(self, finished_calls: int) -> None:
        if finished_calls > self._saved_outputs:
            write_atomically(self._next_outputs_path(), self._output.save(self._saved_outputs))
            self._saved_outputs = finished_calls

    def _next_outputs_path(self) -> str:
        return f"{self._slot}/{_DIRECTORY}/{self._saved_outputs}"
