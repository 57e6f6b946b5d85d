"""Runs instances on the emulated hosts: starts them, injects faults, and reports how they ended.

An *instance* is one attempt at a job.  It is nominally sent to an emulated host, but actually runs
as a *slave* process (the user's code), started by a pool worker in a directory called a *slot*.
Its :class:`~pyboinc.backends.local.hosts.InstancePlan` decides whether the host then reports
promptly, late, twice, wrongly or never.
"""

from __future__ import annotations

import heapq
import os
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

from pyboinc import disk, removal
from pyboinc.backends.causes import cause_of_end, last_line
from pyboinc.backends.local import trickles
from pyboinc.backends.local.connection import ServerOptions
from pyboinc.backends.local.emulator import Emulator
from pyboinc.backends.local.hosts import PLATFORM_NAME, PYTHON_VERSION, EmulatedHosts, InstancePlan
from pyboinc.backends.local.running_progress import SentInstance
from pyboinc.backends.local.store import Execution, JobResult, StoredJob
from pyboinc.backends.local.stored_stderr import exit_status, stderr_to_store
from pyboinc.backends.local.worker_pool import Computer, WorkerPool
from pyboinc.disk import AppendLog
from pyboinc.errors import BackendError, RejectedResult
from pyboinc.faults import FaultKind, FaultPlan, parse_faults
from pyboinc.faults.garbage import make_garbage
from pyboinc.faults.latency import Latency
from pyboinc.jobdir import check_archive
from pyboinc.jobdir.spool import read_input
from pyboinc.log import log
from pyboinc.project import ClientState, Output, Report, Result, ServerState
from pyboinc.slave.emulated_instance import SEED_RECORDS, VARIABLE_RECORDS
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.slots import has_begun
from pyboinc.worker.worker import EndedInstance

_CHECKPOINT_POLL_SECONDS = 0.02

_MAX_CHECKPOINT_POLLS = 100
"""How many polls to wait for a checkpoint before restarting the slave without one."""

_OUTAGE_SECONDS = 0.5
"""The duration of an injected server outage."""


@dataclass(slots=True)
class RunningInstance:
    """An instance that is running or queued at a worker."""

    workunit: int
    instance: int
    plan: InstancePlan
    slot: int
    request: RunRequest


class _Timer(NamedTuple):
    """An *action* to call at time *due*; *number* breaks ties in order of creation."""

    due: float
    number: int
    action: Callable[[], None]


class InstanceRunner:
    """Assigns instances to the *workers*, reports their ends, and manages slots and timers."""

    def __init__(
        self, emulator: Emulator, workers: WorkerPool, spool: AppendLog, options: ServerOptions
    ) -> None:
        faults = FaultPlan(options.failure_rate, parse_faults(options.faults), options.seed)
        state_folder = f"{options.directory}/.pyboinc"
        self._emulator = emulator
        self._workers = workers
        self._hosts = EmulatedHosts(options.hosts, faults, Latency.parse(options.latency))
        self._faults = faults
        self._slots_folder = f"{state_folder}/local/slots"
        with suppress(OSError):  # the disk may be full, and the file is not vital
            for name in (SEED_RECORDS, VARIABLE_RECORDS):
                Path(state_folder, "local", name).write_bytes(b"")
        self._archives_folder = f"{state_folder}/bundles"
        self._spool = spool
        self._max_output = options.max_output
        self._checked_archives: set[str] = set()
        self._instances: dict[str, RunningInstance] = {}
        self._used_slots: set[int | None] = set()
        self._to_resume: list[tuple[StoredJob, int]] = []
        """The (job, instance number) pairs that the previous server left unfinished."""
        self._timers: list[_Timer] = []
        self._timer_numbers = count()
        self._report_count = 0
        self._outage_until = 0.0
        self.first_errors = emulator.first_errors

    @property
    def running(self) -> int:
        """The number of instances that are running or queued at workers."""
        return len(self._instances)

    def sent_instances(self) -> list[SentInstance]:
        """Return the instances assigned to workers, and those waiting to be resumed."""
        at_workers = [
            (self._emulator.job(running.workunit), running.instance)
            for running in self._instances.values()
        ]
        return [
            SentInstance(
                workunit=job.workunit.id,
                sent=job.results[instance].sent_time or 0.0,
                slot=f"{self._slots_folder}/{job.executions[instance].slot}",
                quorum=job.workunit.min_quorum,
            )
            for job, instance in [*at_workers, *self._to_resume]
        ]

    def resume(self, unfinished: Sequence[JobResult]) -> None:
        """Queue the instances interrupted by the last shutdown, and reserve their old slots."""
        self._to_resume = [(job, result.instance) for job, result in unfinished]
        self._used_slots = {job.executions[instance].slot for job, instance in self._to_resume}

    # Timers.

    def call_later(self, seconds: float, action: Callable[[], None]) -> None:
        """Schedule *action* to be called after *seconds*."""
        due = self._emulator.now() + seconds
        heapq.heappush(self._timers, _Timer(due, next(self._timer_numbers), action))

    def seconds_to_next_timer(self, maximum: float) -> float:
        """Return the seconds until the next timer is due, but at most *maximum*."""
        if not self._timers:
            return maximum
        return max(0.0, min(maximum, self._timers[0].due - self._emulator.now()))

    def run_due_timers(self) -> None:
        """Call the actions whose time has come."""
        while self._timers and self._timers[0].due <= self._emulator.now():
            heapq.heappop(self._timers).action()

    # Starting.

    def apply_new_limits(self, workunit: int) -> None:
        """Restart, from their checkpoints, the instances of *workunit* whose limits are outdated.

        Without the restart, a new limit could never stop an instance that runs forever.
        """
        for running in self._instances.values():
            if running.workunit != workunit:
                continue
            job, request = self._emulator.job(workunit), running.request
            limits = _instance_limits(job, running.plan)
            if limits != (request.time_limit, request.memory, request.disk):
                request.time_limit, request.memory, request.disk = limits
                self._emulator.restart_instance(job, job.results[running.instance])
                self._workers.restart(request.name)

    def assign_instances(self) -> None:
        """Fill the workers' queues, unless an injected server outage is in progress."""
        if time.monotonic() >= self._outage_until:
            self._fill_queues()
        self._workers.rebalance()

    def _fill_queues(self) -> None:
        while (computer := self._workers.computer_with_room()) is not None:
            if self._to_resume:
                self._resume_instance(computer, *self._to_resume.pop())
            elif (unsent := self._emulator.take_unsent()) is not None:
                self._send_instance(computer, *unsent)
            else:
                return

    def _send_instance(self, computer: Computer, job: StoredJob, result: Result) -> None:
        """Send an instance to the host that was drawn for it, and let *computer* run it."""
        plan = self._hosts.plan(job.details.sequence, result.instance, job.results)
        slot = self._take_slot()
        execution = Execution(slot, python=PYTHON_VERSION, platform=PLATFORM_NAME)
        self._emulator.send(job, result.instance, plan.host, execution)
        self._start_instance(computer, job, result.instance, plan, slot)

    def _resume_instance(self, computer: Computer, job: StoredJob, instance: int) -> None:
        """Start an instance again, as if its host had restarted together with the emulator."""
        result, execution = job.results[instance], job.executions[instance]
        if result.server_state != ServerState.IN_PROGRESS:  # it was cancelled meanwhile
            self._used_slots.discard(execution.slot)
            return
        others = [other for other in job.results if other is not result]
        plan = self._hosts.plan(job.details.sequence, instance, others)
        if execution.slot is None:
            execution.slot = self._take_slot()
        self._emulator.restart_instance(job, result)
        self._emulator.note_execution(job, instance)
        self._start_instance(computer, job, instance, plan, execution.slot)

    def _take_slot(self) -> int:
        slot = next(number for number in count() if number not in self._used_slots)
        self._used_slots.add(slot)
        return slot

    def _start_instance(
        self, computer: Computer, job: StoredJob, instance: int, plan: InstancePlan, slot: int
    ) -> None:
        """Let *computer* run an instance in *slot*, with the faults of its *plan*."""
        details = job.details
        time_limit, memory, disk_space = _instance_limits(job, plan)
        request = RunRequest(
            name=f"{job.workunit.name}_{instance}",
            slot=f"{self._slots_folder}/{slot}",
            archive=self._find_archive(job),
            slave=details.slave,
            input=read_input(
                self._spool, details.sequence, details.offset, details.size, details.crc32
            ),
            time_limit=time_limit,
            memory=memory,
            disk=disk_space,
            max_output=self._max_output,
            fault=plan.slave_fault,
            salt=self._faults.salt(details.sequence, instance),
            suspended=FaultKind.SUSPEND in plan.faults,
            sent=job.results[instance].sent_time or 0.0,
        )
        running = RunningInstance(job.workunit.id, instance, plan, slot, request)
        self._instances[request.name] = running
        self._workers.assign(computer, request)
        log.debug(
            "%s goes to %s, worker %d, slot %d", request.name, plan.host, computer.number, slot
        )
        if FaultKind.RESTART in plan.faults:
            poll = partial(self._restart_after_checkpoint, running, _MAX_CHECKPOINT_POLLS)
            self.call_later(_CHECKPOINT_POLL_SECONDS, poll)

    def _find_archive(self, job: StoredJob) -> str:
        """Return the path of a slave's archive; its content is checked when it is first used."""
        digest = self._emulator.archive_digest(job)
        path = f"{self._archives_folder}/{digest}.zip"
        if digest not in self._checked_archives:
            check_archive(Path(path), digest)
            self._checked_archives.add(digest)
        return path

    def _restart_after_checkpoint(self, running: RunningInstance, polls_left: int) -> None:
        """Emulate a host reboot: restart the slave once it has a checkpoint or polling gives up."""
        request = running.request
        if self._instances.get(request.name) is not running:
            return  # it has ended
        if has_begun(request.slot, request.sent):
            if not polls_left or os.path.exists(f"{request.slot}/checkpoint"):
                self._workers.restart(request.name)
                return
            polls_left -= 1
        poll = partial(self._restart_after_checkpoint, running, polls_left)
        self.call_later(_CHECKPOINT_POLL_SECONDS, poll)

    # Ending.

    def handle_ended(self, computer: Computer) -> None:
        """Report the instances that have ended at *computer*."""
        for ended in self._workers.take_ended(computer):
            kind = "signal" if ended.signal else "status"
            cause = ended.reason or f"{kind} {ended.exit_status}"
            log.debug("%s ended after %.3f s: %s", ended.name, ended.elapsed, cause)
            running = self._instances.pop(ended.name)
            result = self._emulator.job(running.workunit).results[running.instance]
            if not result.reported:  # a cancelled instance was reported at once
                self._report_end(running, ended)
            self._used_slots.discard(running.slot)

    def _report_end(self, running: RunningInstance, ended: EndedInstance) -> None:
        """Report how an instance ended, unless one of its faults prevents or delays that."""
        plan = running.plan
        expire = partial(self._emulator.expire, running.workunit, running.instance)
        if FaultKind.HANG in plan.faults:
            expire()
            return
        if ended.exit_status or ended.reason:
            self._check_disk(ended)
        self._store_execution(running, ended)
        if FaultKind.VANISH in plan.faults:
            self.call_later(plan.fault_delay, expire)
            return
        if ended.reason == "time limit":
            expire()
            return
        report = self._make_report(running, ended)
        delay = plan.latency
        if FaultKind.LATE in plan.faults:
            self.call_later(plan.fault_delay, expire)
            delay = 2 * plan.fault_delay
        if delay:
            self.call_later(delay, lambda: self._send_report(running, report))
        else:
            self._send_report(running, report)

    def _check_disk(self, ended: EndedInstance) -> None:
        """Raise if a disk problem may have caused the failure, so that the job is not blamed."""
        disk.check_space(self._slots_folder)
        if ended.reason is not None and ended.reason.startswith("no slot"):
            raise BackendError(
                f"slaves have no place to work in: {ended.reason.removeprefix('no slot: ')}; mend "
                "that and run the same command"
            )

    def _send_report(self, running: RunningInstance, report: Report) -> None:
        self._emulator.report(running.workunit, report)
        if FaultKind.DUPLICATE in running.plan.faults:
            self._emulator.report(running.workunit, report)
        self._report_count += 1
        if self._faults.strikes(FaultKind.SERVER_OUTAGE, "report", self._report_count):
            self._outage_until = time.monotonic() + _OUTAGE_SECONDS

    def _make_report(self, running: RunningInstance, ended: EndedInstance) -> Report:
        """Upload the instance's output, if any, and return the host's report."""
        instance, faults = running.instance, running.plan.faults
        if ended.reason == "output too big":
            return Report.error(instance, 0, ClientState.UPLOAD_FAILED)
        if ended.reason is not None:
            return Report.error(instance, exit_status(ended.reason))
        if ended.exit_status:
            return Report.error(instance, ended.exit_status)
        if FaultKind.GARBAGE in faults:
            return self._upload_garbage(running)
        if FaultKind.LOST_UPLOAD in faults:
            return Report.success(instance, None)
        output = self._emulator.upload(running.request.slot, running.request.name)
        return self._make_output_report(running, output)

    def _make_output_report(self, running: RunningInstance, output: Output) -> Report:
        """Return a success report for *output*; if it is invalid, append the reason to stderr."""
        refusal = self._emulator.refusal_of_examined(output)
        if refusal:
            job = self._emulator.job(running.workunit)
            execution = job.executions[running.instance]
            execution.stderr += f"its output is not valid: {refusal}\n"
            self._emulator.note_execution(job, running.instance)
            if FaultKind.GARBAGE not in running.plan.faults:
                self._record_error(last_line(execution.stderr), running)
        return Report.success(running.instance, output)

    def _upload_garbage(self, running: RunningInstance) -> Report:
        """Upload garbage in place of the output, and return the host's report."""
        name = running.request.name
        sequence = self._emulator.job(running.workunit).details.sequence
        try:
            output = disk.read_bounded(f"{running.request.slot}/out", self._max_output)
        except (FileNotFoundError, RejectedResult):
            output = b""
        data = make_garbage(self._faults.seed, sequence, running.instance, output, self._max_output)
        if len(data) > self._max_output:
            return Report.error(running.instance, 0, ClientState.UPLOAD_FAILED)
        self._emulator.uploads.write(name, data)
        return self._make_output_report(running, self._emulator.examine_output(name))

    def _store_execution(self, running: RunningInstance, ended: EndedInstance) -> None:
        """Store an instance's duration, signal, stderr and last trickle (progress message)."""
        job = self._emulator.job(running.workunit)
        execution = job.executions[running.instance]
        execution.elapsed = ended.elapsed
        execution.signal = int(ended.signal and ended.reason is None)
        limits, in_program = self._emulator.batch_limits, self._emulator.limits_in_program
        execution.stderr = stderr_to_store(running.request, ended, limits, in_program)
        if ended.exit_status or ended.reason:
            cause = cause_of_end(execution.stderr, ended.exit_status, ended.signal)
            self._record_error(cause, running)
        # The slot is free for reuse now.  If the emulator is killed before the report arrives, this
        # instance runs again and must get a different slot.
        execution.slot = None
        self._emulator.note_execution(job, running.instance)
        if trickle := trickles.read(running.request.slot, running.instance):
            trickles.keep(self._emulator, running.workunit, trickle)

    def _record_error(self, cause: str, running: RunningInstance) -> None:
        """Remember an error for the display, unless it was injected."""
        if running.plan.slave_fault is None:
            self.first_errors.note(running.request.name, cause or "failed without a word")

    def kill(self, workunits: Collection[int]) -> None:
        """Kill all instances of these cancelled workunits."""
        for name, running in self._instances.items():
            if running.workunit in workunits:
                self._workers.kill(name)

    def close(self) -> None:
        """Stop the workers and remove unused slots; interrupted instances resume at next start."""
        self._workers.close()
        slots = set(disk.listing_if_any(Path(self._slots_folder)))
        for slot in slots.difference(map(str, self._used_slots)):
            with suppress(OSError):
                removal.remove(f"{self._slots_folder}/{slot}")


def _instance_limits(job: StoredJob, plan: InstancePlan) -> tuple[float, float, float]:
    """Return an instance's limits as (seconds, bytes of memory, bytes of disk).

    An injected hang gets a short time limit, so that nobody waits for the real deadline.
    """
    seconds = plan.fault_delay if FaultKind.HANG in plan.faults else job.workunit.delay_bound
    return seconds, job.details.memory, job.details.disk
