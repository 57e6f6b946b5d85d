"""Decides how each *instance* (one attempt at a job, on one host) ends in a simulation.

As in the local emulator, the injected faults depend only on the seed and the job and instance
numbers.  Without a fault, an instance ends as the real run of the job's script (its *slave*) did.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace
from hashlib import sha256
from signal import SIGKILL, SIGSEGV
from typing import NamedTuple

from pyboinc.backends.causes import FirstErrors, last_line
from pyboinc.backends.local.hosts import PLATFORM_NAME, PYTHON_VERSION
from pyboinc.backends.local.records import Execution, StoredJob, WorkunitDetails
from pyboinc.config.limits import Limits
from pyboinc.faults import ACCOMPANYING_KINDS, FaultKind, FaultPlan
from pyboinc.faults.garbage import choose_variant
from pyboinc.jobdir.spool import SpooledCall
from pyboinc.project import NEVER, Outcome, Result
from pyboinc.worker.isolated_validator import Validator
from pyboinc.worker.slave_faults import INJECTED_ERROR_MESSAGE
from pyboinc_simulator.campaign.slaves import DistinctJob, SlaveExit, Slaves
from pyboinc_simulator.world.jobs import NEVER_REPORTED, Job, TaskFate
from pyboinc_simulator.world.state_table import RIGHT_OUTPUT, Event

SUSPENDED_SECONDS = 4 * 3600.0
"""How long an instance is suspended when the volunteer needs the computer."""

LATE_DELAY_BOUNDS = 1.5
"""When a late instance is reported, in delay bounds after it was sent."""

_UNREPORTED_FAULTS = frozenset({FaultKind.HANG, FaultKind.VANISH})
"""The faults after which a host never reports the instance."""

_OUTPUT_FAULTS = frozenset({FaultKind.WRONG, FaultKind.GARBAGE, FaultKind.LOST_UPLOAD})
"""The faults that change or lose an output.  They have no effect if the slave produces none."""


class InstanceEnd(NamedTuple):
    """How one instance will end: its faults, exit status, output and execution details.

    *label* identifies the output.  Outputs that agree share a label, and the fault-free output is
    labelled ``RIGHT_OUTPUT``.  The label is None if no valid output arrives.
    """

    execution: Execution
    faults: tuple[FaultKind, ...] = ()
    exit_status: int = 0
    label: str | None = RIGHT_OUTPUT
    upload_failed: bool = False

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


@dataclass(slots=True)
class SentInstance:
    """An instance that was sent to a host.  ``reported_at`` is infinite until it is reported."""

    host: str
    end: InstanceEnd
    sent_at: float
    reported_at: float = math.inf


@dataclass(slots=True)
class ProgramJob:
    """A job of the user's program, and what has happened to it so far.

    ``sent_instances`` is keyed by instance number.  ``wrong_outputs`` maps labels to incorrect
    outputs, and ``is_wrong`` is true if the user's program received one of them.
    """

    batch: int
    call: SpooledCall
    distinct_job: DistinctJob
    limits: Limits
    workunit: Job = field(init=False)
    """Set once the slaves of all jobs in the same submission have been started."""
    finished: bool = False
    failed: bool = False
    is_wrong: bool = False
    sent_instances: dict[int, SentInstance] = field(default_factory=dict)
    wrong_outputs: dict[str, bytes] = field(default_factory=dict)

    @property
    def name(self) -> str:
        return f"{self.batch}_{self.call.sequence}"

    def database_rows(self) -> StoredJob:
        """Return the job's current state as rows of the local emulator's database."""
        workunit, state = self.workunit, self.workunit.state
        row = state.workunit.copy()
        row.id, row.name, row.priority = workunit.sequence, self.name, workunit.template.priority
        results = tuple(map(self._database_row, state.results))
        details = WorkunitDetails.from_call(self.call, self.limits)
        executions = {}
        for instance, sent in self.sent_instances.items():
            execution = sent.end.execution
            if results[instance].received_time is not None:
                execution = replace(execution, elapsed=sent.reported_at - sent.sent_at)
            executions[instance] = execution
        return StoredJob(row, results, details, executions)

    def _database_row(self, result_without_times: Result) -> Result:
        """Return a copy of an instance's row with the times and host that the simulator omits."""
        row = result_without_times.copy()
        row.workunit, row.workunit_name = self.workunit.sequence, self.name
        sent = self.sent_instances.get(row.instance)
        if sent is None:
            row.report_deadline = NEVER
            return row
        row.host, row.sent_time = sent.host, sent.sent_at
        row.report_deadline = sent.sent_at + self.limits.delay_bound
        if row.received_time is not None:
            row.received_time = sent.reported_at
        if row.outcome == Outcome.CLIENT_ERROR:
            row.exit_status = sent.end.exit_status
        if row.output is not None:
            row.output = sent.end.label
        return row


class InstanceEnds:
    """Determines how instances end, by drawing their faults and running their slaves."""

    validator: Validator
    """Set once the user's program has reported its directory."""

    def __init__(self, slaves: Slaves, faults: FaultPlan) -> None:
        self._slaves = slaves
        self._faults = faults
        self.first_errors = FirstErrors()

    def draw(self, job: ProgramJob, instance: int) -> InstanceEnd:
        """Return how *instance* of *job* ends."""
        sequence = job.call.sequence
        faults = self._faults.draw(sequence, instance)
        salt = self._faults.salt(sequence, instance)
        execution = Execution(python=PYTHON_VERSION, platform=PLATFORM_NAME)
        if FaultKind.CRASH in faults:
            signal = int(SIGSEGV if salt & 1 else SIGKILL)  # as in worker/slave_faults.py
            execution.signal, execution.stderr = 1, f"ended by signal {signal}\n"
            return InstanceEnd(execution, faults, exit_status=signal, label=None)
        if FaultKind.ERROR in faults:
            execution.stderr = f"RuntimeError: {INJECTED_ERROR_MESSAGE}\n"
            return InstanceEnd(execution, faults, exit_status=1, label=None)
        if not _UNREPORTED_FAULTS.isdisjoint(faults):
            return InstanceEnd(execution, faults, label=None)
        distinct_job = job.distinct_job
        if FaultKind.WRONG in faults:
            distinct_job = distinct_job._replace(fault="wrong", salt=salt)
        return self._run_slave(job, instance, distinct_job, InstanceEnd(execution, faults))

    def end_on_host(
        self, job: ProgramJob, instance: int, end: InstanceEnd, seconds: float
    ) -> TaskFate:
        """Translate *end* into the host's behaviour, given a fault-free run time of *seconds*."""
        min_report_delay = (
            LATE_DELAY_BOUNDS * job.limits.delay_bound if FaultKind.LATE in end.faults else 0.0
        )
        if FaultKind.RESTART in end.faults:
            share_done, _, _ = self._faults.details(job.call.sequence, instance)
            seconds *= 1.0 + share_done  # this share of the work was lost, and is done again
        if FaultKind.SUSPEND in end.faults:
            seconds += SUSPENDED_SECONDS
        return TaskFate(end.event, seconds, min_report_delay, FaultKind.DUPLICATE in end.faults)

    def _run_slave(
        self, job: ProgramJob, instance: int, distinct_job: DistinctJob, end: InstanceEnd
    ) -> InstanceEnd:
        """Run the slave and combine its exit with the faults already drawn in *end*."""
        faults, execution = end.faults, end.execution
        slave_exit = self._slaves.run(distinct_job)
        execution.signal, execution.stderr = int(slave_exit.by_signal), slave_exit.stderr
        if slave_exit.reached_time_limit:
            accompanying_faults = (kind for kind in faults if kind in ACCOMPANYING_KINDS)
            return InstanceEnd(execution, (FaultKind.HANG, *accompanying_faults), label=None)
        if slave_exit.output_too_big or slave_exit.exit_status:
            self._note_error(job, instance, slave_exit.stderr)
            other_faults = tuple(kind for kind in faults if kind not in _OUTPUT_FAULTS)
            status, too_big = slave_exit.exit_status, slave_exit.output_too_big
            return InstanceEnd(execution, other_faults, status, label=None, upload_failed=too_big)
        if FaultKind.GARBAGE in faults and self._garbage_is_oversized(job, instance):
            other_faults = tuple(kind for kind in faults if kind is not FaultKind.GARBAGE)
            return InstanceEnd(execution, other_faults, label=None, upload_failed=True)
        has_output = slave_exit.output_file is not None
        if FaultKind.GARBAGE in faults or FaultKind.LOST_UPLOAD in faults or not has_output:
            return end._replace(label=None)
        if refusal := self._refusal(distinct_job, slave_exit):
            execution.stderr += f"its output is not valid: {refusal}\n"
            if FaultKind.WRONG not in faults:
                self._note_error(job, instance, execution.stderr)
            return end._replace(label=None)
        return end._replace(label=self._label(job, distinct_job, slave_exit))

    def _garbage_is_oversized(self, job: ProgramJob, instance: int) -> bool:
        return choose_variant(self._faults.seed, job.call.sequence, instance) == "oversized"

    def _refusal(self, distinct_job: DistinctJob, slave_exit: SlaveExit) -> str | None:
        """Return why the validator refuses the output of a slave, if it does."""
        refusals = self._slaves.refusals
        if distinct_job not in refusals:
            refusals[distinct_job] = self.validator.refusal(self._slaves.read_output(slave_exit))
        return refusals[distinct_job]

    def _label(self, job: ProgramJob, distinct_job: DistinctJob, slave_exit: SlaveExit) -> str:
        """Return the label of a slave's output, which it shares with outputs that agree with it."""
        if distinct_job is job.distinct_job:
            return RIGHT_OUTPUT
        output = self._slaves.read_output(slave_exit)
        has_right_output = self._slaves.run(job.distinct_job).output_file is not None
        if has_right_output and self.validator.same(output, self.output(job, RIGHT_OUTPUT)):
            return RIGHT_OUTPUT  # the fault found nothing to change, or changed too little
        for label, other in job.wrong_outputs.items():
            if self.validator.same(output, other):
                return label
        label = sha256(output).hexdigest()
        job.wrong_outputs[label] = output
        return label

    def _note_error(self, job: ProgramJob, instance: int, stderr: str) -> None:
        """Record a real (not injected) error for the progress display."""
        cause = last_line(stderr) or "failed without a word"
        self.first_errors.note(f"{job.name}_{instance}", cause)

    def output(self, job: ProgramJob, label: str) -> bytes:
        """Return the output identified by *label*."""
        if label == RIGHT_OUTPUT:
            return self._slaves.read_output(self._slaves.run(job.distinct_job))
        return job.wrong_outputs[label]
