"""The simulated BOINC project: accepts jobs from a *master* (the user's program), returns outcomes.

The project runs in the simulator's main process, so it survives when a master is killed.  Hosts
compute *instances* (attempts at a job) in virtual time (:mod:`pyboinc_simulator.world`), and
``instance_ends.py`` decides how each ends.  An *outcome* is a job's output or failure report.  A
job's *sequence* is its number within its batch.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import asdict
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc import disk
from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.app.differences import describe_difference
from pyboinc.app.user_classes import UserClasses
from pyboinc.backends import failure_to_bytes
from pyboinc.backends.local.attempts import attempts_of, failure_of
from pyboinc.backends.local.hosts import check_quorum
from pyboinc.backends.local.records import Tally
from pyboinc.config.limits import Limits
from pyboinc.disk import ReadOnlyLog
from pyboinc.errors import BackendError, PyboincError
from pyboinc.faults import FaultKind, FaultPlan
from pyboinc.faults.draws import uniforms
from pyboinc.jobdir import ownership
from pyboinc.jobdir.spool import SpooledCall, read_calls, read_input
from pyboinc.worker.channel import Channel
from pyboinc.worker.isolated_validator import Validator
from pyboinc_simulator.campaign.instance_ends import InstanceEnds, ProgramJob, SentInstance
from pyboinc_simulator.campaign.slaves import DistinctJob, Slaves
from pyboinc_simulator.campaign.volunteers import Volunteers
from pyboinc_simulator.volunteers.population import Population
from pyboinc_simulator.world.jobs import Task, TaskFate
from pyboinc_simulator.world.policies import DAY, JobTemplate
from pyboinc_simulator.world.state_table import RIGHT_OUTPUT, Event
from pyboinc_simulator.world.world import JobOutcome, World

MAX_PAUSE_SECONDS = 3600.0
"""The longest delay before the master notices an outcome."""

OUTAGE_SECONDS = 4 * 3600.0
"""The duration of a server outage, during which no work is sent."""

_GOOD_OUTCOMES = ("success", "in progress")
"""The instance statuses that do not call for a retry."""


class LastMessage(NamedTuple):
    """A master's final report.  The defaults apply if it died without sending one."""

    killed_before: str = ""
    """The step before which the simulation kills the master; "" if it does not."""
    steps: Sequence[tuple[str, str, int]] = ()
    """The steps that the master reached, in the format of ``crashes.StepCount``."""
    files_outside: Sequence[str] = ()
    """The files that the master opened for writing outside its directory."""


class Project:
    """The project of one run, shared by its successive masters.  *volunteers* compute the jobs.

    ``has_been_asked`` is true once a master has sent a request.  ``jobs_at_first_wait`` is the
    number of jobs at the time a master first waited.  ``refusal`` is the last error sent to a
    master.
    """

    def __init__(
        self, slaves: Slaves, faults: FaultPlan, volunteers: Volunteers, max_output: int
    ) -> None:
        self.has_been_asked = False
        self.jobs_at_first_wait = 0
        self.refusal: PyboincError | None = None
        self.trace: list[str] = []
        self._slaves = slaves
        self._number_of_hosts = volunteers.number
        self._max_output = max_output
        self._faults = faults
        self._pauses = self._reports = 0  # counters, used to index random draws
        self._instance_ends = InstanceEnds(slaves, faults)
        self._directory = Path()
        self._batches: dict[str, int] = {}  # by the master's token
        self._batch = 0
        self.jobs: list[ProgramJob] = []
        self._current_jobs: dict[tuple[int, int], ProgramJob] = {}  # by batch and sequence
        self._tallies: defaultdict[int, Tally] = defaultdict(Tally)  # by batch
        self._classes: UserClasses | None = None
        self._newer_archives: dict[str, str] = {}  # the replacement for each old code archive
        hosts = Population(volunteers.groups, faults.seed)
        self.world = World(hosts, volunteers.policies, choose_fate=self._choose_fate)
        self.world.server.on_task_event = self._record_report
        self._handlers: dict[str, Callable[..., Any]] = {
            "directory": self._set_directory,
            "batch": self._open_batch,
            "submit": self._submit,
            "wait": self._wait,
            "describe": self._describe_job_named,
            "retried": self._describe_retried,
            "reissue": self._reissue,
            "archives": self._newer_archives.update,
            "withdraw": self._cancel,
            "cancel": self._cancel,
        }
        """The handler for each kind of request from a master (pyboinc/backends/simulated.py)."""

    @property
    def _has_unfinished_jobs(self) -> bool:
        return any(tally.unfinished > 0 for tally in self._tallies.values())

    def add_to_trace(self, text: str) -> None:
        """Append *text* to the trace, prefixed with the virtual time in seconds."""
        self.trace.append(f"{self.world.now:.3f} {text}")

    @property
    def has_functions(self) -> bool:
        """Whether the jobs come from a ``pyboinc.Executor``."""
        return bool(self.jobs) and self.jobs[0].call.slave.endswith(FUNCTION_SUFFIX)

    @property
    def retries(self) -> int:
        """The number of instances sent beyond the quorums of their jobs."""
        return sum(tally.retries for tally in self._tallies.values())

    @property
    def failed(self) -> int:
        return sum(tally.failed for tally in self._tallies.values())

    @property
    def wrong(self) -> int:
        """The number of jobs for which a wrong output was accepted."""
        return sum(job.is_wrong and not job.failed for job in self.jobs)

    # Serving a master.

    def serve(self, master: Channel) -> LastMessage:
        """Answer one master until it has ended; return its last message."""
        last_message = LastMessage()
        while (message := master.wait_for_message()) is not None:
            kind, *details = message
            if kind == "over":
                last_message = LastMessage(*details)
                continue
            self.has_been_asked = True
            try:
                answer = self._handlers[kind](*details)
            except PyboincError as error:
                self.refusal = error
                master.send({"refused": str(error), "kind": type(error).__name__})
                continue
            tally = self._tallies[self._batch]
            queued, running = tally.unfinished, 0
            counts = [tally.total, queued, running, tally.done, tally.failed, tally.retries]
            errors = self._instance_ends.first_errors.take()
            master.send({"answer": answer, "counts": counts, "errors": errors})
        return last_message

    def _set_directory(self, path: str) -> None:
        """Record the path of the master's job directory."""
        self._directory = directory = Path(path)
        if self._classes is None:
            self._classes = UserClasses(directory)
            self._instance_ends.validator = Validator(directory, self._classes, self._max_output)

    def _open_batch(self, token: str) -> int:
        """Select the batch identified by *token*, creating it if needed, and return its number."""
        if token not in self._batches:
            taken = {*self._batches.values(), *ownership.batch_numbers_in_names(self._directory)}
            self._batches[token] = next(number for number in count(1) if number not in taken)
        self._batch = self._batches[token]
        return self._batch

    # Making jobs.

    def _submit(
        self,
        start: int,
        stop: int,
        position: int,
        limits: dict[str, Any],
        preload: list[str],
        modules: list[str],
    ) -> None:
        """Create jobs for the calls with start <= sequence < stop, at *position* in the spool."""
        self._instance_ends.validator.add(modules)
        self._slaves.boot(preload)
        batch_limits = Limits(**limits)
        jobs = []
        with closing(ReadOnlyLog(self._directory / ".pyboinc" / "spool")) as spool:
            for call in read_calls(spool, position, start, stop):
                job_limits = batch_limits.replace(**call.limits) if call.limits else batch_limits
                earlier_job = self._current_jobs.get((self._batch, call.sequence))
                if earlier_job and (earlier_job.finished or earlier_job.limits == job_limits):
                    continue
                check_quorum(job_limits.quorum, self._number_of_hosts)
                distinct_job = self._start_slave(spool, call, job_limits)
                jobs.append(ProgramJob(self._batch, call, distinct_job, job_limits))
                if earlier_job:
                    self._discard(earlier_job)
        # Creating a job may wait for its script to finish, so all scripts were started first.
        for job in jobs:
            self._create(job)

    def _start_slave(self, spool: ReadOnlyLog, call: SpooledCall, limits: Limits) -> DistinctJob:
        """Start computing *call*, with a copy of its code archive that all runs share."""
        data = read_input(spool, call.sequence, call.offset, call.size, call.crc32)
        digest = self._newer_archives.get(call.bundle, call.bundle)
        archive = self._slaves.keep_archive(self._directory / f".pyboinc/bundles/{digest}.zip")
        job = DistinctJob(archive, call.slave, data, limits.delay_bound, limits.memory, limits.disk)
        self._slaves.start(job)
        return job

    def _discard(self, job: ProgramJob) -> None:
        """Cancel a job that is about to be recreated with different limits."""
        job.finished = job.failed = True
        self._tallies[job.batch].total -= 1
        self.world.cancel(job.workunit)

    def _create(self, job: ProgramJob) -> None:
        number = len(self.jobs)
        self.jobs.append(job)
        self._current_jobs[job.batch, job.call.sequence] = job
        self._tallies[job.batch].total += 1
        job.workunit = self.world.create_job(number, JobTemplate.from_limits(job.limits))

    # Instances and outcomes.

    def _choose_fate(self, task: Task) -> TaskFate:
        """Decide how an instance will end, at the moment it is sent to a host."""
        job, instance = self.jobs[task.job.sequence], task.instance
        host = f"host-{task.host.number + 1}"
        if instance >= job.limits.quorum:
            self._tallies[job.batch].retries += 1
        end = self._instance_ends.draw(job, instance)
        job.sent_instances[instance] = SentInstance(host, end, self.world.now)
        words = [f"sent {job.name}_{instance} to {host}", *end.faults]
        if end.exit_status:
            words.append(f"exit status {end.exit_status}")
        self.add_to_trace(" ".join(words))
        return self._instance_ends.end_on_host(job, instance, end, task.cpu_seconds)

    def _record_report(self, event: int, task: Task) -> None:
        """Record when an instance is reported; an outage of the server may follow."""
        if event in (Event.SEND, Event.EXPIRE):
            return
        sent = self.jobs[task.job.sequence].sent_instances[task.instance]
        sent.reported_at = min(sent.reported_at, self.world.now)  # its report may come twice
        self._reports += 1
        if self._faults.strikes(FaultKind.SERVER_OUTAGE, "report", self._reports):
            self.world.server.outage_until = self.world.now + OUTAGE_SECONDS

    def _wait(self) -> None:
        """Advance time to the next outcome, plus a random delay until the master notices it."""
        tally = self._tallies[self._batch]
        if not self.jobs_at_first_wait:
            self.jobs_at_first_wait = tally.total
        unfinished = tally.unfinished
        if not unfinished:
            return
        outcomes = self.world.run_until_outcome()
        if not outcomes:
            raise BackendError(
                f"after {self.world.now / DAY:.0f} days of virtual time nothing happens any "
                f"more, and {unfinished} of {tally.total} jobs are not done: no host "
                "that is left can do them within their delay bound; give hosts that stay longer or "
                "are faster, or a longer --delay-bound"
            )
        self._deliver(outcomes)
        self._pauses += 1
        pause_draw, length_draw, *_ = uniforms(self._faults.seed, "pause", self._pauses)
        self.pass_time(0.0 if pause_draw < 0.5 else MAX_PAUSE_SECONDS * length_draw**3)

    def pass_time(self, seconds: float) -> None:
        """Advance virtual time by up to *seconds*, delivering outcomes as they arrive."""
        end = self.world.now + seconds
        while self._has_unfinished_jobs and self.world.now < end:
            outcomes = self.world.run_until_outcome(end)
            if not outcomes:
                return
            self._deliver(outcomes)

    def _deliver(self, outcomes: Sequence[JobOutcome]) -> None:
        """Put outcomes into new/, where the master finds them."""
        for outcome in outcomes:
            job, instance = self.jobs[outcome.job.sequence], outcome.instance
            if self._current_jobs[job.batch, job.call.sequence] is not job:
                continue  # the job was made again with other limits
            if job.finished:  # a late result has replaced the outcome
                self._change_tally(job, -1)
            job.finished, job.failed = True, instance is None
            self._change_tally(job, +1)
            if instance is None:
                self.add_to_trace(f"decided {job.name} given up")
                data = failure_to_bytes(failure_of(job.database_rows()))
                disk.publish(self._directory / "new" / f"{job.name}.error", data)
            else:
                self.add_to_trace(f"decided {job.name} {instance}")
                label = job.sent_instances[instance].end.label or ""
                job.is_wrong = label != RIGHT_OUTPUT
                data = self._instance_ends.output(job, label)
                disk.publish(self._directory / "new" / f"{job.name}.out", data)

    def _change_tally(self, job: ProgramJob, change: int) -> None:
        """Count a finished job (+1), or no longer count it (-1)."""
        tally = self._tallies[job.batch]
        if job.failed:
            tally.failed += change
        else:
            tally.done += change

    def _reissue(self, sequences: Sequence[int], unless_there: bool) -> None:
        """Rerun finished jobs; with *unless_there*, only those whose outcome file is missing."""
        for sequence in sequences:
            job = self._current_jobs[self._batch, sequence]
            if not job.finished or (unless_there and self._has_outcome_file(job)):
                continue
            self._change_tally(job, -1)
            job.finished = job.failed = False
            self.add_to_trace(f"again {job.name}")
            self.world.reissue(job.workunit)

    def _has_outcome_file(self, job: ProgramJob) -> bool:
        name = f"{job.name}.error" if job.failed else f"{job.name}.out"
        return any((self._directory / place / name).exists() for place in ("new", "old"))

    def _cancel(self, sequences: Sequence[int] | None = None) -> int:
        """Cancel the unfinished jobs among *sequences* (default: all) and return their number."""
        unfinished = [job for job in self.jobs if job.batch == self._batch and not job.finished]
        if sequences is not None:
            wanted_sequences = set(sequences)
            unfinished = [job for job in unfinished if job.call.sequence in wanted_sequences]
        for job in unfinished:
            self.world.cancel(job.workunit)
        return len(unfinished)

    # Descriptions.

    def difference(self, expected: bytes, actual: bytes) -> str | None:
        """Describe how two encoded inputs differ, or return None if they are equal."""
        assert self._classes is not None
        if self._classes.same(expected, actual):
            return None
        decode = self._classes.decode
        difference = describe_difference(decode(expected), decode(actual), "input")
        return difference or "its input has another value"

    def _describe_job_named(self, name: str) -> list[dict[str, Any]]:
        """Describe the attempts of the job called *name*; empty if there is no such job."""
        batch, _, sequence = name.partition("_")
        if not (batch.isdecimal() and sequence.isdecimal()):
            return []
        job = self._current_jobs.get((int(batch), int(sequence)))
        return [] if job is None else self._describe_attempts(job)

    def _describe_attempts(self, job: ProgramJob) -> list[dict[str, Any]]:
        return [asdict(attempt) for attempt in attempts_of(job.database_rows())]

    def _describe_retried(self) -> list[tuple[str, list[dict[str, Any]]]]:
        """Describe the jobs that have not failed, but had an instance that went wrong."""
        retried = []
        for job in self.jobs:
            if job.batch != self._batch or job.failed:
                continue
            attempts = self._describe_attempts(job)
            if any(attempt["outcome"] not in _GOOD_OUTCOMES for attempt in attempts):
                retried.append((job.name, attempts))
        return retried
