"""Implements ``pyboinc_fraction_done``, checkpoints and the other slave functions in a call.

These functions are written for a job that does one thing, and act on the current
``slave.Instance``.  A pool's job runs several calls, so each call gets an instance of its own.
"""

from __future__ import annotations

from typing import Any, Callable

from pyboinc import slave
from pyboinc.errors import SlaveError


class CallInstance(slave.Instance):
    """The instance for the call number *index* among the *total* calls of *job*.

    The call's progress is scaled to its share of the job.  The calls share the job's checkpoint
    file, so each after the first labels it with its index, and no call loads another's state.

    *classes* are the classes that a checkpoint may contain.  *on_checkpoint* is called before each
    checkpoint is written, to save the job's own state.
    """

    def __init__(
        self,
        job: slave.Instance,
        index: int,
        total: int,
        classes: slave.ModuleRegistry | None = None,
        on_checkpoint: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(job.slot, classes or job.classes)
        self._job = job
        self._index = index
        self._total = total
        self._on_checkpoint = on_checkpoint
        self._label = b"call %d\n" % index if index else b""

    def get_input(self) -> Any:
        raise SlaveError("a function that an Executor calls gets its input as arguments")

    def return_output(self, output: Any) -> None:
        raise SlaveError("a function that an Executor calls returns its result with `return`")

    def fraction_done(self, fraction: float) -> None:
        if fraction >= 0.0:  # an invalid value is passed on unchanged, for the job to reject
            fraction = (self._index + min(fraction, 1.0)) / self._total
        self._job.fraction_done(fraction)

    def send_trickle_up(self, text: str) -> None:
        self._job.send_trickle_up(text)

    def has_checkpoint(self) -> bool:
        return self._intact_checkpoint() is not None

    def _write_checkpoint(self, checkpoint: bytes) -> None:
        self._on_checkpoint()
        self._storage()._write_checkpoint(self._label + checkpoint)

    def _read_checkpoint(self) -> bytes:
        data = self._storage()._read_checkpoint()
        return data[len(self._label) :] if data.startswith(self._label) else b""

    def _storage(self) -> slave.Instance:
        """Return an instance that reads and writes the job's checkpoint file.

        The job itself cannot be used, because it may be of an older release of PyBOINC.
        """
        return slave.create_instance(self.slot, self.classes, self._job.task)
