"""The state of the emulated BOINC project: its jobs, their transitions, and their persistence.

A job is a BOINC *workunit*; each attempt at it is a *result*, or *instance*.  Instances run either
on emulated hosts or on real BOINC *clients*.  A job's *outcome* (its output or a failure report) is
delivered into the job directory's new/ for the master, the user's program.

:mod:`pyboinc.project` holds BOINC's rules; this module adds the database, files, queue and counts.
Changes accumulate in memory until :meth:`Emulator.commit` syncs the uploaded files, writes the rows
that refer to them, and finally delivers the outcomes.  A kill in between leaves either unreferenced
files or files that :meth:`Emulator.recover` delivers.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from pyboinc.app.output_rules import Undecided, ValidatorProtocol
from pyboinc.backends import GIVEN_UP, failure_to_bytes
from pyboinc.backends.causes import FirstErrors
from pyboinc.backends.jobs import OUTPUTS_DIFFER, outputs_differ
from pyboinc.backends.local.attempts import attempts_of, failure_of
from pyboinc.backends.local.hosts import is_emulated
from pyboinc.backends.local.store import (
    DisregardedCounts,
    Execution,
    JobResult,
    Store,
    StoredCall,
    StoredJob,
    WorkunitDetails,
    count_retries,
    workunit_id,
)
from pyboinc.backends.local.unsent import UnsentQueue
from pyboinc.backends.local.uploads import Uploads, output_digest
from pyboinc.config.limits import Limits
from pyboinc.disk import crash_point
from pyboinc.errors import CheckpointMismatch
from pyboinc.jobdir.spool import SpooledCall
from pyboinc.project import (
    ErrorMask,
    Output,
    Report,
    Result,
    ServerState,
    Workunit,
    cancel,
    create_workunit,
    detach,
    expire,
    reissue,
    renew_attempts,
    report,
    send,
    settle,
    withdraw,
)

_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""A monotonic clock that keeps running while the computer is suspended.

On Linux ``time.monotonic`` stops during suspend, whereas clients check deadlines against their own
clocks.  After a few nights of sleep, every new result would be overdue before it was sent.
"""


class Emulator:
    """One batch of the emulated project."""

    def __init__(
        self,
        batch: int,
        store: Store,
        uploads: Uploads,
        judgement: ValidatorProtocol,
        max_output: int,
    ) -> None:
        self.batch = batch
        self.store = store
        self.uploads = uploads
        self.tally = store.tally(batch)
        self.first_errors = FirstErrors()
        self.batch_limits = Limits()
        self.limits_in_program: Collection[str] = ()
        """The names of the batch limits that the program sets in its code."""
        self._judgement = judgement
        self._max_output = max_output
        now = max(store.time_of_last_commit(), time.time())
        self._clock_offset = now - time.clock_gettime(_CLOCK)
        self._jobs: dict[int, StoredJob] = {}
        self._unsent = UnsentQueue(store, batch, self.job)
        self._changed_jobs: dict[int, StoredJob] = {}
        self._changed_results: dict[tuple[int, int], StoredJob] = {}
        self._deliveries: list[tuple[str, str]] = []
        """Pending deliveries as (name of the upload, name in new/)."""
        self._unneeded_uploads: list[str] = []
        self._refusals: dict[Output, str | None] = {}
        """A cache of validation verdicts: the reason for refusal, or None for a valid output."""
        self.undecided: dict[int, Undecided] = {}
        """The workunits whose output comparison is still pending, by ID."""
        self._pending_statements: dict[object, tuple[str, tuple[object, ...]]] = {}
        self._replacements = store.replaced_archives()
        """Maps the digest of each replaced code archive to that of its replacement."""

    def now(self) -> float:
        """Return the project's time: seconds since the epoch, which never go backwards."""
        return self._clock_offset + time.clock_gettime(_CLOCK)

    # Jobs are loaded from the database on demand, and cached while a host is running them.

    def job(self, identifier: int) -> StoredJob:
        """Return the job whose workunit has this ID."""
        if identifier not in self._jobs:
            (self._jobs[identifier],) = self.store.load_jobs([identifier])
        return self._jobs[identifier]

    def forget_job(self, identifier: int) -> None:
        """Drop a job from memory, unless it has uncommitted changes or is running."""
        job = self._jobs.get(identifier)
        if job is None or identifier in self._changed_jobs:
            return
        if all(result.server_state != ServerState.IN_PROGRESS for result in job.results):
            del self._jobs[identifier]
            for result in job.results:
                self._refusals.pop(result.output, None)

    def _update(self, job: StoredJob, workunit: Workunit, results: Iterable[Result]) -> None:
        """Replace a job's workunit and results, and mark the changed rows for the next commit."""
        self.tally.retries -= count_retries(job.workunit, job.results)
        unchanged = {id(result) for result in job.results}
        job.results = tuple(results)
        job.workunit = workunit
        self.tally.retries += count_retries(workunit, job.results)
        self._changed_jobs[workunit.id] = job
        for result in job.results:
            if id(result) not in unchanged:
                self._changed_results[workunit.id, result.instance] = job

    def update_and_settle(
        self, job: StoredJob, workunit: Workunit, results: Iterable[Result]
    ) -> None:
        """Replace a workunit and its results, and run the project's daemons on them."""
        self._update(job, workunit, results)
        self.settle(job)

    def note_execution(self, job: StoredJob, instance: int) -> None:
        """Mark the execution record of an instance for the next commit."""
        self._changed_results[job.workunit.id, instance] = job

    def add_to_commit(self, key: object, statement: str, values: tuple[object, ...]) -> None:
        """Add *statement* to the next commit, in place of an earlier one with the same *key*."""
        self._pending_statements.pop(key, None)
        self._pending_statements[key] = statement, values

    def settle(self, job: StoredJob) -> None:
        """Run BOINC's transitioner, validator and assimilator on a job, and queue the effects."""

        def is_valid(output: Output) -> bool:
            return output is not None and not self._find_refusal(job, output)

        def agree(output: Output, other: Output) -> bool:
            return output == other or self._contents_agree(job, output, other)

        earlier_results = job.results
        was_counted_as_failed = job.workunit.delivered and not job.workunit.succeeded
        self.undecided.pop(job.workunit.id, None)
        try:
            settled = settle(job.workunit, earlier_results, self.now(), valid=is_valid, same=agree)
        except Undecided as undecided:
            if not job.workunit.succeeded:  # a late result changes nothing
                self.undecided[job.workunit.id] = undecided
            return
        self._update(job, settled.workunit, settled.results)
        self._record_disagreement(job)
        for assimilation in settled.assimilations:
            if was_counted_as_failed:
                self.tally.failed -= 1
            was_counted_as_failed = assimilation.instance is None
            self._assimilate(job, assimilation.instance)
        for result in settled.results[len(earlier_results) :]:
            if result.instance >= job.workunit.min_quorum:
                self._unsent.add_retry(job, result, self.tally.total)
            else:
                self._unsent.add(job, result)
        self._discard_unneeded_uploads(job, earlier_results)

    def _discard_unneeded_uploads(self, job: StoredJob, results: Iterable[Result]) -> None:
        """Schedule a delivered job's non-canonical outputs for deletion at the next commit.

        This mirrors BOINC's file deleter.  The canonical output is moved into new/ instead.
        """
        workunit = job.workunit
        if workunit.delivered:
            self._unneeded_uploads += [
                result.name
                for result in results
                if result.output is not None and result.instance != workunit.canonical_instance
            ]

    def _record_disagreement(self, job: StoredJob) -> None:
        """Record an error for the progress display if the job's outputs disagree."""
        workunit = job.workunit
        if workunit.succeeded or workunit.min_quorum < 2:
            return
        has_retries = len(job.results) > workunit.min_quorum
        if has_retries and outputs_differ(attempts_of(job)):
            suffix = GIVEN_UP if workunit.finished else ""
            self.first_errors.note(f"{workunit.name}{suffix}", OUTPUTS_DIFFER)

    def _find_refusal(self, job: StoredJob, output: Output) -> str | None:
        """Return why an output is not valid; None if it is valid.

        The output was validated on arrival, but that verdict may have left the cache.
        """
        if output not in self._refusals:
            data = self._read_output(job, output)
            refusal = "its file is gone" if data is None else self._judgement.refusal(data)
            self._refusals[output] = refusal
        return self._refusals[output]

    def _contents_agree(self, job: StoredJob, output: Output, other: Output) -> bool:
        """Whether two outputs with different bytes agree, as two equal sets do, for example."""
        data, other_data = self._read_output(job, output), self._read_output(job, other)
        if data is None or other_data is None:
            return False
        return self._judgement.same(data, other_data)

    def _read_output(self, job: StoredJob, output: Output) -> bytes | None:
        """Return the bytes of the output with this digest, or None if its file is gone."""
        for result in job.results:
            if result.output == output:
                delivered = f"{job.workunit.name}.out"
                data = self.uploads.read(result.name, delivered, self._max_output)
                if data is not None:
                    return data
        return None

    def _assimilate(self, job: StoredJob, instance: int | None) -> None:
        """Count a job's outcome, and schedule its delivery for the next commit.

        The outcome is the output of *instance*, or a failure report if that is None.
        """
        name = job.workunit.name
        if instance is not None:
            self.tally.done += 1
            self._deliveries.append((f"{name}_{instance}", f"{name}.out"))
            return
        self.tally.failed += 1
        self.uploads.write(f"{name}.error", failure_to_bytes(failure_of(job)))
        self._deliveries.append((f"{name}.error", f"{name}.error"))

    # Events in the life of a workunit.

    def take_unsent(self) -> JobResult | None:
        """Take the next unsent result out of the queue; None if there is none."""
        return self._unsent.take()

    def put_back(self, job: StoredJob, result: Result) -> None:
        """Return an unsent result to its position in the queue."""
        self._unsent.add(job, result)

    def create_job(self, call: SpooledCall, limits: Limits) -> None:
        """Make the workunit of a call, with these *limits*."""
        identifier = workunit_id(self.batch, call.sequence)
        # BOINC's rules ignore the resource limits (rsc_*: memory, disk and fpops).
        columns: dict[str, Any] = {
            name: value for name, value in limits.workunit().items() if not name.startswith("rsc_")
        }
        workunit = create_workunit(
            identifier, f"{self.batch}_{call.sequence}", self.now(), batch=self.batch, **columns
        )
        details = WorkunitDetails.from_call(call, limits)
        job = self._jobs[identifier] = StoredJob(workunit, (), details, {})
        self.tally.total += 1
        self.settle(job)

    def check_same_call(self, call: SpooledCall, stored: StoredCall) -> None:
        """Raise :class:`CheckpointMismatch` if *call* differs from its workunit's *stored* call.

        That happens when the job directory's logs were restored from an old backup, so that a new
        call reuses a sequence number.  A changed spool offset or archive is simply updated.
        """
        if (call.slave, call.size, call.crc32) != (stored.slave, stored.size, stored.crc32):
            raise CheckpointMismatch(
                f"job {self.batch}_{call.sequence} was made before, with another input or slave "
                "than is called for now: this job directory, or a part of it, is older than the "
                "project's state. Restore all of it from one backup, or start anew with --fresh"
            )
        # Early versions of PyBOINC stored the replacement archive instead of the original one.
        if (call.offset, call.bundle) != (stored.offset, stored.bundle):
            job = self.job(workunit_id(self.batch, call.sequence))
            job.details.offset, job.details.bundle = call.offset, call.bundle
            self._changed_jobs[job.workunit.id] = job

    def archive_digest(self, job: StoredJob) -> str:
        """Return the digest of the archive that a workunit runs."""
        return self._replacements.get(job.details.bundle, job.details.bundle)

    def replace_archives(self, replacements: Mapping[str, str]) -> None:
        """Switch jobs to new code archives; *replacements* maps old digests to new ones.

        Instances running an old archive are discarded: emulated hosts restart them, and clients are
        told to abort them.  Errors caused by an old archive no longer count against a job.
        """
        changed = {old for old, _ in self._replacements.items() ^ replacements.items()}
        if not changed:
            return
        self._replacements = dict(replacements)
        for identifier in self.store.workunits_at_hosts(self.batch):
            job = self.job(identifier)
            if job.details.bundle in changed:
                self._restart_with_new_archive(job)
            self.forget_job(identifier)
        self.add_to_commit("replaced", "delete from replaced", ())
        for row in replacements.items():
            self.add_to_commit(key=row, statement="insert into replaced values (?, ?)", values=row)

    def _restart_with_new_archive(self, job: StoredJob) -> None:
        """Restart a job's instances on emulated hosts, and withdraw those held by clients."""
        now = self.now()
        results: list[Result] = []
        at_clients: list[int] = []
        for result in job.results:
            is_awaited = result.host is not None and result.received_time is None
            if is_awaited and is_emulated(result.host):
                result = result.copy()
                result.sent_time = now  # invalidates the checkpoint written by the old code
            elif is_awaited:  # also if its deadline has passed: a client may still report it
                at_clients.append(result.instance)
            results.append(result)
        workunit = job.workunit
        if not workunit.finished:
            workunit = renew_attempts(workunit, results)
            self._disregard_earlier_results(job.workunit, workunit, len(results))
        self.update_and_settle(job, *withdraw(workunit, results, at_clients, now))

    def send(self, job: StoredJob, instance: int, host: str, execution: Execution) -> None:
        """Record that an instance was sent to *host*."""
        job.executions[instance] = execution
        self._unsent.forget_retry(job.workunit.id, instance)
        self._update(job, *send(job.workunit, job.results, instance, host, self.now()))

    def restart_instance(self, job: StoredJob, result: Result) -> None:
        """Give an instance a new deadline, because its host has restarted."""
        restarted = result.copy()
        restarted.report_deadline = self.now() + job.workunit.delay_bound
        workunit = job.workunit.copy()
        workunit.transition_time = min(workunit.transition_time, restarted.report_deadline)
        results = [restarted if other is result else other for other in job.results]
        self._update(job, workunit, results)

    def upload(self, slot: str, result_name: str) -> bytes | None:
        """Move a result's output out of its working directory; return its digest, or None.

        An invalid output is stored too.  The validator rejects it later, and
        :meth:`refusal_of_examined` gives the reason.
        """
        try:
            self.uploads.take_from_slot(slot, result_name)
        except FileNotFoundError:
            return None
        return self.examine_output(result_name)

    def examine_output(self, result_name: str) -> bytes | None:
        """Return the digest of an uploaded output, and remember whether it is valid."""
        data = self.uploads.read(result_name, "", self._max_output)
        if data is None:
            return None
        output = output_digest(data)
        if output not in self._refusals:
            self._refusals[output] = self._judgement.refusal(data)
        return output

    def refusal_of_examined(self, output: Output) -> str | None:
        """Return why an output that was just examined is not valid; None if it is valid."""
        return self._refusals.get(output)

    def report(self, identifier: int, reported: Report, same_user: bool = False) -> None:
        """Process a host's report about a workunit.

        With *same_user*, accept the report even from a host that the result was not sent to.
        """
        job = self.job(identifier)
        workunit, results, _ = report(
            job.workunit, job.results, reported, self.now(), same_user=same_user
        )
        self.update_and_settle(job, workunit, results)

    def expire(self, identifier: int, instance: int) -> None:
        """Treat an instance as having missed its deadline now."""
        job = self.job(identifier)
        self.update_and_settle(job, *expire(job.workunit, job.results, [instance], self.now()))

    def detach(self, identifier: int, host: str) -> None:
        """Give up the instances of a workunit that *host* has lost."""
        job = self.job(identifier)
        self.update_and_settle(job, *detach(job.workunit, job.results, host, self.now()))

    def withdraw(self, result: Result) -> None:
        """Take *result* back from its host, because the host can't report it."""
        job = self.job(result.workunit)
        self.update_and_settle(
            job, *withdraw(job.workunit, job.results, [result.instance], self.now())
        )

    def cancel(self, sequences: Collection[int] | None = None) -> set[int]:
        """Cancel the unfinished jobs among *sequences* (default: all); return their workunit IDs.

        Emulated hosts report their instances as aborted at once.
        """
        identifiers = set(self.store.unfinished_workunits(self.batch))
        if sequences is not None:
            identifiers &= {workunit_id(self.batch, sequence) for sequence in sequences}
        for identifier in sorted(identifiers):
            job = self.job(identifier)
            self.update_and_settle(job, *cancel(job.workunit, job.results, self.now()))
            for result in job.results:
                if result.server_state == ServerState.IN_PROGRESS and is_emulated(result.host):
                    self.report(identifier, Report.aborted_by_project(result.instance))
        return identifiers

    def reissue(self, sequences: Sequence[int], unless_there: bool = False) -> None:
        """Run finished jobs again; with *unless_there*, only those whose outcome is missing.

        The instances of a cancelled job that clients still hold are expired, because those clients
        either abort them or are gone.
        """
        for sequence in sequences:
            job = self.job(workunit_id(self.batch, sequence))
            if not job.workunit.finished or (unless_there and self._has_outcome(job)):
                continue
            if job.workunit.succeeded:
                self.tally.done -= 1
            else:
                self.tally.failed -= 1
            was_cancelled = bool(job.workunit.error_mask & ErrorMask.CANCELLED)
            workunit, results = reissue(job.workunit, job.results, self.now())
            self._disregard_earlier_results(job.workunit, workunit, len(results))
            self.update_and_settle(job, workunit, results)
            if was_cancelled:
                self._expire_at_clients(job)

    def _expire_at_clients(self, job: StoredJob) -> None:
        """Expire the instances of a job that real clients have."""
        for result in job.results:
            if result.server_state == ServerState.IN_PROGRESS and not is_emulated(result.host):
                self.expire(job.workunit.id, result.instance)

    def _disregard_earlier_results(self, old: Workunit, new: Workunit, result_count: int) -> None:
        """Record that the existing results of *old* don't count against the renewed workunit.

        BOINC's rules raised the limits of *new* by the total numbers of errors and results.  Those
        disregarded earlier were already part of the limits of *old*, so subtract them here.
        """
        disregarded = self.store.disregarded_counts(old.id)
        error_count = new.max_error_results - old.max_error_results
        new.max_error_results -= disregarded.errors
        new.max_total_results -= disregarded.results
        self.write_disregarded(old.id, DisregardedCounts(error_count, result_count))

    def write_disregarded(self, workunit: int, disregarded: DisregardedCounts) -> None:
        """Store, at the next commit, how many of a workunit's errors and results don't count."""
        statement = "insert or replace into again values (?, ?, ?)"
        self.add_to_commit(("again", workunit), statement, (workunit, *disregarded))

    def _has_outcome(self, job: StoredJob) -> bool:
        """Whether the outcome of a finished workunit was delivered, or is about to be."""
        name = _outcome_name(job.workunit.name, job.workunit.succeeded)
        is_due = any(name == delivered for _, delivered in self._deliveries)
        return is_due or self.uploads.has_outcome(name)

    # Commit and recovery.

    @property
    def has_changes(self) -> bool:
        """Whether anything has happened since the last commit."""
        return bool(self._changed_jobs or self._changed_results or self._pending_statements)

    def commit(self) -> bool:
        """Make all changes durable and deliver outcomes; return False if there were none."""
        if not self.has_changes:
            return False
        self.uploads.sync()
        crash_point("write rows", self.store.path)
        self.store.write(
            self._changed_jobs.values(),
            [(job, job.results[instance]) for (_, instance), job in self._changed_results.items()],
            self.now(),
            self._pending_statements.values(),
        )
        changed, self._changed_jobs = self._changed_jobs, {}
        self._changed_results, self._pending_statements = {}, {}
        self.uploads.deliver(self._deliveries)
        self._deliveries = []
        for name in self._unneeded_uploads:
            self.uploads.delete(name)
        self._unneeded_uploads = []
        for identifier in changed:
            self.forget_job(identifier)
        return True

    def recover(self) -> None:
        """Deliver the outcomes that a killed server left, and compute lost ones again."""
        self.deliver_or_delete_uploads()
        self.reissue(self._find_lost_outcomes())

    def results_in_progress(self) -> list[JobResult]:
        """Return the results in progress at hosts, as of the last commit."""
        return [
            JobResult(job, result)
            for job in map(self.job, self.store.workunits_in_progress(self.batch))
            for result in job.results
            if result.server_state == ServerState.IN_PROGRESS
        ]

    def deliver_or_delete_uploads(self) -> None:
        """Deliver the uploads that are outcomes, and delete obsolete ones.

        Outputs are named like 1_17_0 (batch, sequence, instance), failure reports like 1_17.error.
        """
        deliveries = []
        for name in self.uploads.upload_names():
            is_report = name.endswith(".error")
            workunit_name, _, instance = name.rpartition("." if is_report else "_")
            job = self._find_job(workunit_name)
            if job is None:  # from an abandoned batch, or a stray file
                self.uploads.delete(name)
            elif not job.workunit.delivered:
                continue
            elif is_report and not job.workunit.succeeded:
                deliveries.append((name, name))
            elif instance == str(job.workunit.canonical_instance):
                deliveries.append((name, f"{workunit_name}.out"))
            else:
                self.uploads.delete(name)
        self.uploads.deliver(deliveries)

    def _find_lost_outcomes(self) -> list[int]:
        """Return the sequence numbers of the jobs whose delivered outcome has disappeared.

        A power cut may undo the last deliveries, and people or other programs may remove files.
        """
        names = self.uploads.outcome_names()
        return [
            sequence
            for sequence, has_succeeded in self.store.assimilated_jobs(self.batch)
            if _outcome_name(f"{self.batch}_{sequence}", has_succeeded) not in names
        ]

    def _find_job(self, workunit_name: str) -> StoredJob | None:
        """Return the job with this workunit name, or None if it is not in this batch."""
        batch, _, sequence = workunit_name.partition("_")
        if batch != str(self.batch) or not re.fullmatch("[0-9]{1,12}", sequence):
            return None
        return self.store.find_job(workunit_name)


def _outcome_name(workunit: str, has_succeeded: bool) -> str:
    """Return the name of the file in new/ with the outcome of *workunit*."""
    return f"{workunit}.out" if has_succeeded else f"{workunit}.error"
