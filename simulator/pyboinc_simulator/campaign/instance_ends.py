"""Decides how each *instance* (one attempt at a job, on one host) ends in a simulation.

As in the local emulator, the injected faults depend only on the seed and the job and instance
numbers.  Without a fault, an instance ends as the real run of the job's script (its *slave*) did.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable
from hashlib import sha256
from signal import SIGKILL, SIGSEGV
from typing import NamedTuple

from pyboinc.backends.causes import FirstErrors, last_line
from pyboinc.faults import ACCOMPANYING_KINDS, FaultKind, FaultPlan
from pyboinc.faults.garbage import choose_variant
from pyboinc.worker.isolated_validator import Validator
from pyboinc.worker.slave_faults import INJECTED_ERROR_MESSAGE
from pyboinc_simulator.campaign.slaves import DistinctJob, SlaveExit, Slaves
from pyboinc_simulator.world.jobs_and_tasks import NEVER_REPORTED, Task, TaskFate
from pyboinc_simulator.world.state_table import RIGHT_OUTPUT, Event

SUSPENDED_SECONDS = 4 * 3600.0
"""How long an instance is suspended when the volunteer needs the computer."""

LATENESS_FACTOR = 1.5
"""A late instance is reported after this multiple of the time that it was allowed."""

_UNREPORTED_FAULTS = frozenset({FaultKind.HANG, FaultKind.VANISH})

_OUTPUT_FAULTS = frozenset({FaultKind.WRONG, FaultKind.GARBAGE, FaultKind.LOST_UPLOAD})
"""The faults that change or lose an output.  They have no effect if the slave produces none."""


class InstanceEnd(NamedTuple):
    """How one instance will end: the faults that affect it, its output and its exit.

    *label* identifies the output.  Outputs that agree share a label, and the fault-free output is
    labelled ``RIGHT_OUTPUT``.  The label is None if no valid output arrives.
    """

    faults: tuple[FaultKind, ...]
    label: str | None = None
    exit_status: int = 0
    by_signal: bool = False
    upload_failed: bool = False
    stderr: str = ""

    @property
    def event(self) -> int:
        """The :class:`Event` that the host reports, or ``NEVER_REPORTED``."""
        if not _UNREPORTED_FAULTS.isdisjoint(self.faults):
            return NEVER_REPORTED
        if self.upload_failed:
            return Event.UPLOAD_FAILED
        if self.exit_status:
            return Event.ERROR
        if self.label is not None:
            return Event.RIGHT if self.label == RIGHT_OUTPUT else Event.WRONG
        return Event.GARBAGE if FaultKind.GARBAGE in self.faults else Event.NO_FILE


class InstanceRunner:
    """Determines how instances end, by drawing their faults and running their slaves."""

    def __init__(self, slaves: Slaves, faults: FaultPlan, validator: Validator) -> None:
        self.validator = validator
        self.first_errors = FirstErrors()
        """The real (not injected) errors, for the master's progress display."""
        self._slaves = slaves
        self._faults = faults
        self._wrong_outputs: defaultdict[DistinctJob, dict[str, bytes]] = defaultdict(dict)

    def run(self, job: DistinctJob, name: str, sequence: int, instance: int) -> InstanceEnd:
        """Return how *instance* of the job with this *name* and *sequence* (number) ends."""
        faults = self._faults.draw(sequence, instance)
        salt = self._faults.salt(sequence, instance)  # random bits that vary a fault's effect
        if FaultKind.CRASH in faults:
            signal = int(SIGSEGV if salt & 1 else SIGKILL)  # as in worker/slave_faults.py
            stderr = f"ended by signal {signal}\n"
            return InstanceEnd(faults, exit_status=signal, by_signal=True, stderr=stderr)
        if FaultKind.ERROR in faults:
            stderr = f"RuntimeError: {INJECTED_ERROR_MESSAGE}\n"
            return InstanceEnd(faults, exit_status=1, stderr=stderr)
        if not _UNREPORTED_FAULTS.isdisjoint(faults):
            return InstanceEnd(faults)
        variant = job._replace(fault="wrong", salt=salt) if FaultKind.WRONG in faults else job
        slave_exit = self._slaves.exit_of(variant)
        end = InstanceEnd(faults, by_signal=slave_exit.by_signal, stderr=slave_exit.stderr)
        if slave_exit.reached_time_limit:  # it hangs for real, whatever else was drawn
            accompanying = (kind for kind in faults if kind in ACCOMPANYING_KINDS)
            return end._replace(faults=(FaultKind.HANG, *accompanying))
        if slave_exit.output_too_big or slave_exit.exit_status:
            self._record_error(f"{name}_{instance}", end.stderr)
            return end._replace(
                faults=_without(faults, _OUTPUT_FAULTS),
                exit_status=slave_exit.exit_status,
                upload_failed=slave_exit.output_too_big,
            )
        if FaultKind.GARBAGE in faults:
            if choose_variant(self._faults.seed, sequence, instance) == "oversized":
                return end._replace(
                    faults=_without(faults, {FaultKind.GARBAGE}), upload_failed=True
                )
            return end
        if FaultKind.LOST_UPLOAD in faults or slave_exit.output_file is None:
            return end
        if refusal := self._slaves.check_output(variant, self.validator.refusal):
            end = end._replace(stderr=f"{end.stderr}its output is not valid: {refusal}\n")
            if variant is job:
                self._record_error(f"{name}_{instance}", end.stderr)
            return end
        return end._replace(label=RIGHT_OUTPUT if variant is job else self._label(job, slave_exit))

    def _label(self, job: DistinctJob, falsified: SlaveExit) -> str:
        """Return the label of a *falsified* output, shared by all outputs that agree with it."""
        output = self._slaves.read_output(falsified)
        has_right_output = self._slaves.exit_of(job).output_file is not None
        if has_right_output and self.validator.same(output, self.output(job, RIGHT_OUTPUT)):
            return RIGHT_OUTPUT  # the fault found nothing to change, or changed too little
        for label, other in self._wrong_outputs[job].items():
            if self.validator.same(output, other):
                return label
        label = sha256(output).hexdigest()
        self._wrong_outputs[job][label] = output
        return label

    def output(self, job: DistinctJob, label: str) -> bytes:
        if label == RIGHT_OUTPUT:
            return self._slaves.read_output(self._slaves.exit_of(job))
        return self._wrong_outputs[job][label]

    def _record_error(self, instance_name: str, stderr: str) -> None:
        self.first_errors.note(instance_name, last_line(stderr) or "failed without a word")

    def fate_of(self, task: Task, sequence: int, end: InstanceEnd) -> TaskFate:
        """Return what the simulated host must do with *task* for it to come to *end*."""
        seconds, report_delay = task.cpu_seconds, 0.0
        if FaultKind.RESTART in end.faults:
            share_done, _, _ = self._faults.details(sequence, task.instance)
            seconds *= 1.0 + share_done  # this share of the work was lost, and is done again
        if FaultKind.SUSPEND in end.faults:
            seconds += SUSPENDED_SECONDS
        if FaultKind.LATE in end.faults:
            report_delay = LATENESS_FACTOR * task.job.template.delay_bound
        return TaskFate(end.event, seconds, report_delay, FaultKind.DUPLICATE in end.faults)


def _without(faults: Iterable[FaultKind], kinds: Container[FaultKind]) -> tuple[FaultKind, ...]:
    return tuple(kind for kind in faults if kind not in kinds)
