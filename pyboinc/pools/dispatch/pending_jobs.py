"""Tracks the jobs that a pool waits for, and decides what becomes of their calls.

A job contains one or more calls, and may be new or left by an earlier run.  Besides its permanent
sequence number, it has an *index*: its position among the jobs that this run has asked for.

When a job ends, each of its calls is either delivered to the program, or returns to its function's
*queue* to wait for another job.  For example, if a job of eight calls fails, they are retried in
jobs of four, then two, and then one.  Only a call that has failed alone raises ``JobsFailed``.  If
a host says which call has crashed, that one is isolated at once: by ``job_control.py`` after a
status report, and otherwise when the job has failed.
"""

from __future__ import annotations

import math
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from pyboinc.errors import ConfigurationError, EncodeError, PyboincError, SlaveError
from pyboinc.jobs.backend_api import Failure, Job, failure_to_bytes
from pyboinc.jobs.backend_api.attempts import INCONCLUSIVE, NO_REPLY
from pyboinc.jobs.backend_api.statuses import CallStatus
from pyboinc.jobs.jobdir import OUTPUT, OutcomeFile
from pyboinc.master.batch import MasterBatch
from pyboinc.master.reporting.failures_text import group_by_cause
from pyboinc.master.reporting.next_command import directory_suffix
from pyboinc.master.resuming.uncalled import jobs_on_hosts
from pyboinc.pools import own_files
from pyboinc.pools.cache.earlier_results import CacheEntry, EarlierResults
from pyboinc.pools.cache.result_matcher import ReusePolicy
from pyboinc.pools.dispatch.call_queue import CallQueue
from pyboinc.pools.dispatch.job_state import PendingJob
from pyboinc.pools.dispatch.questions import jobs_on_hosts_error
from pyboinc.pools.dispatch.result_delivery import ResultDelivery
from pyboinc.pools.dispatch.review_log import ReviewLog
from pyboinc.pools.exceptions import JobsFailed
from pyboinc.pools.job_output import JobOutput
from pyboinc.pools.local.finished_calls import CallLogs
from pyboinc.pools.program_calls import CallVerdict, PoolCall
from pyboinc.pools.remote.refusals import copy_error
from pyboinc.shipping.analysis.stdlib_shadowing import unshadowed_imports
from pyboinc.slave.raised_calls import failed_import_in
from pyboinc.utils.messages.formatting import printable_line

if TYPE_CHECKING:
    from pyboinc.pools.dispatch.host_results import HostResults

_MAX_TIMEOUTS = 3
"""How often a local job with a single call may time out before the call fails."""


class PendingJobs:
    """The jobs of *batch* whose results have not been delivered yet.

    *policy* says which earlier results may be used.
    """

    def __init__(self, batch: MasterBatch, policy: ReusePolicy) -> None:
        self.policy = policy
        self.has_failed_call = False
        """Whether a call has failed with its job, as opposed to raising an exception."""
        self.reused_calls = 0
        self.delivered_from_cache = 0
        """How many of the ``reused_calls`` have got their result, and were not made again."""
        self.oldest_reused_at = math.inf
        """When the oldest of the reused results was computed, in seconds since the epoch."""
        self._used_jobs: set[int] = set()  # created by this run, or reused by it
        self.jobs_of_earlier_masters: set[int] = set()
        """The jobs that this run had used before its batch was reopened."""
        self._batch = batch
        self._directory = batch.directory
        self._call_logs = CallLogs(batch.directory.state)
        self._jobs: dict[int, PendingJob] = {}
        self.delivery = ResultDelivery(batch)
        self.review_log = ReviewLog(batch.directory)
        self._host_results: HostResults | None = None
        self._held: list[PendingJob] = []  # finished jobs whose calls wait for a verdict
        self._failed_jobs: set[int] = set()
        self._queues_with_new_calls: set[CallQueue] = set()
        self._outputs: dict[int, JobOutput] = {}
        """The outputs of finished jobs, for calls that the program may still submit.  An output is
        replaced by an empty one if all its results have been delivered."""

    def __len__(self) -> int:
        return len(self._jobs)

    @property
    def earlier(self) -> EarlierResults:
        return self.policy.earlier

    @property
    def _hosts(self) -> HostResults:
        if self._host_results is None:
            with unshadowed_imports():  # a local pool needs it only to reuse the results of hosts
                from pyboinc.pools.dispatch.host_results import HostResults

            self._host_results = HostResults(self._batch, self.earlier, self.review_log)
        return self._host_results

    def _index_of(self, sequence: int) -> int | None:
        """Return the index of a job, or None if this run has not asked for it."""
        return self._directory.program.call_of(sequence)

    def count_of(self, queue: CallQueue) -> int:
        return sum(job.queue is queue for job in self._jobs.values())

    @property
    def has_held_calls(self) -> bool:
        return bool(self._held)

    def jobs_of_run(self) -> set[int]:
        """Return the sequences of the jobs that this run has created or reused."""
        return self._used_jobs | self.jobs_of_earlier_masters

    def sizes(self) -> list[int]:
        """Return the number of awaited calls in each job."""
        return [len(job.calls) for job in self._jobs.values()]

    def add(self, sequence: int, queue: CallQueue, calls: list[PoolCall]) -> None:
        self._jobs[sequence] = PendingJob(sequence, queue, dict(enumerate(calls)))
        queue.begin_job(sequence)
        self._used_jobs.add(sequence)

    def abandon(self, queue: CallQueue) -> None:
        """Cancel the jobs of *queue*; their outcomes are not delivered."""
        self._held = [job for job in self._held if job.queue is not queue]
        jobs = [job for job in self._jobs.values() if job.queue is queue]
        for job in jobs:
            job.is_abandoned = True
        self.withdraw(jobs)

    def unfinished(self) -> list[PendingJob]:
        """Return the jobs that may be running, and have not been withdrawn."""
        jobs = (job for job in self._jobs.values() if not job.is_cached)
        return [job for job in jobs if job.sequence not in self._failed_jobs]

    def withdraw(self, jobs: list[PendingJob]) -> None:
        """Cancel the *jobs*, and forget their calls."""
        for job in jobs:
            job.calls.clear()
            self._failed_jobs.add(job.sequence)
        if jobs:
            self._batch.backend.withdraw([job.sequence for job in jobs])
        for queue in {job.queue for job in jobs}:
            queue.end_jobs([job.sequence for job in jobs if job.queue is queue])

    def stop_early(self, jobs: list[PendingJob]) -> None:
        """Ask the running *jobs* to end after their current call."""
        jobs = [job for job in jobs if not job.is_stopping]
        for job in jobs:
            if job.queue.runs_in_place:
                job.request_stop(self._call_logs)
            job.is_stopping = True
        if sequences := [job.sequence for job in jobs if not job.queue.runs_in_place]:
            self._batch.backend.stop_early(sequences)

    # Reusing earlier jobs.

    def match_new_calls(self, queue: CallQueue) -> None:
        """Attach the queue's new calls to earlier jobs; move the rest to ``queue.waiting``."""
        calls = queue.new_calls
        queue.new_calls = []
        if calls and self.policy.may_reuse:
            if self._host_results is not None:
                self._host_results.forget_reasons()
            calls = [call for call in calls if not self._try_to_reuse(queue, call)]
            self._report_stale_results(queue)
            if calls:
                self._batch.show_notes(queue.matcher.explain_once())
        if calls and not queue.matcher.has_matched and queue not in self._queues_with_new_calls:
            self._queues_with_new_calls.add(queue)
            self._ask_before_giving_up_jobs(queue)
        for call in calls:
            call.identity = b""
            queue.enqueue(call)

    def _ask_before_giving_up_jobs(self, queue: CallQueue) -> None:
        """Raise if new jobs for *queue* would take the place of jobs that are still on hosts."""
        batch = self._batch
        earlier = self.earlier
        if batch.settings.fresh or not earlier.job_count:
            return
        on_hosts = set(jobs_on_hosts(self._directory, batch.backend))
        on_hosts.intersection_update(range(earlier.job_count))
        on_hosts -= self.jobs_of_run() | earlier.history.rejected
        if on_hosts and self._used_jobs:  # the program may yet call the other functions
            on_hosts &= {job.sequence for job in earlier.stored.jobs_of_function(queue.name)}
        if on_hosts:
            raise jobs_on_hosts_error(batch, len(on_hosts))

    def _try_to_reuse(self, queue: CallQueue, call: PoolCall) -> bool:
        """Attach *call* to an earlier job; return False if it needs a new job."""
        entry = self._claim(queue, call)
        if entry is None:
            return False
        if not queue.admit(call):  # it was cancelled
            return True
        sequence, position = entry.call
        is_finished = entry.has_result
        self.reused_calls += is_finished
        if sequence not in self._used_jobs:
            self._use_earlier_job(sequence, is_finished)
            if not is_finished:
                queue.begin_job(sequence)
        call.is_reused = True
        job = self._jobs.setdefault(sequence, PendingJob(sequence, queue, is_cached=is_finished))
        job.calls[position] = call
        if sequence in self._outputs:
            self._review_and_deliver(job, self._outputs[sequence])
        return True

    def _claim(self, queue: CallQueue, call: PoolCall) -> CacheEntry | None:
        """Claim a cached result for *call*, skipping those whose hosts had the wrong files."""
        problem = None
        while entry := queue.matcher.claim(call, self._failed_jobs):
            if not self.review_log.was_sent(entry.call.sequence):
                return entry
            is_finished = entry.has_result
            problem = self._hosts.reason_not_to_reuse(queue, entry.call.sequence, call, is_finished)
            if problem is None:
                return entry
        if problem:
            self._batch.show_note_once(problem)
        return None

    def _use_earlier_job(self, sequence: int, is_finished: bool) -> None:
        """Count an earlier run's job as part of this run, so that its outcome is handled."""
        stored = self.earlier.stored
        self._used_jobs.add(sequence)
        if is_finished:
            self.oldest_reused_at = min(self.oldest_reused_at, stored.finished_at(sequence))
        if stored.has_only_call_log(sequence):
            self._outputs[sequence] = stored.read_output(sequence) or JobOutput()
        elif self._index_of(sequence) is None:
            self._batch.calls.assign_job(sequence)

    def _report_stale_results(self, queue: CallQueue) -> None:
        """Tell the user why any cached results were not reused."""
        for note in queue.matcher.end_lookups():
            self._batch.show_note_once(note)

    def _retry(self, queue: CallQueue, call: PoolCall) -> None:
        """Look for another cached result for *call*, or else queue it for a new job."""
        call.is_reused = False
        self._report_stale_results(queue)
        if not (self.policy.may_reuse and self._try_to_reuse(queue, call)):
            queue.enqueue(call)

    # Following the local jobs that are running.

    def deliver_finished_calls(self) -> None:
        """Deliver the results that running jobs have logged."""
        for sequence, logs in self._call_logs.by_sequence().items():
            if job := self._jobs.get(sequence):
                for call, output, position in job.take_finished(logs):
                    self.delivery.deliver(job.queue, call, output, position)

    def take_back_calls(self, min_seconds: float, min_gain: float) -> None:
        """Queue again the calls that have not begun, of jobs that have run for *min_seconds*.

        Those calls must be expected to take *min_gain* seconds.
        """
        latest_start = time.monotonic() - min_seconds
        for job in list(self._jobs.values()):
            if job.may_stop_early(latest_start, min_gain):
                job.request_stop(self._call_logs)
                self.deliver_finished_calls()
            job.take_back_calls(self._call_logs)

    # Delivering results.

    def check_output(self, sequence: int, output: JobOutput) -> None:
        """Raise ``RejectedResult`` if a job's *output* has a file that must not be put in place."""
        job = self._jobs[sequence]
        if output.returned_files or not job.queue.jobs_need_copy:
            self._hosts.check_output(job, output)

    def handle_outcome(self, arrival: OutcomeFile, outcome: Any) -> None:
        """Deliver the results of a finished job, or retry the calls of a failed job."""
        sequence = arrival.sequence
        index = self._index_of(sequence)
        assert index is not None
        job = self._jobs[sequence]
        job.queue.end_jobs([sequence])
        if arrival.kind != OUTPUT:
            self._split_or_fail(sequence, replace(outcome, index=index))
            return

        outcome = self.earlier.stored.load_pickles(sequence, outcome)
        if outcome.exceptions:
            self.earlier.history.record_raised_call()
        call_count = len(outcome.results)
        # The program may yet ask for the other calls of an earlier job.
        is_new = sequence >= self.earlier.job_count
        are_all_awaited = is_new or all(position in job.calls for position in range(call_count))
        self._outputs[sequence] = JobOutput() if are_all_awaited else outcome

        name = arrival.file.rpartition(".")[0]
        details = Job(index, name, self._batch.backend.describe, self._batch.calls.input_of)
        job.details = details
        is_typical = self._review_and_deliver(job, outcome) or job.queue.jobs_need_copy
        self._call_logs.remove(self._call_logs.by_sequence().get(sequence, []))
        if is_typical:  # a call that stopped at a missing file would distort the time estimate
            job.queue.call_time.record_job(details, call_count)

    def _review_and_deliver(self, job: PendingJob, output: JobOutput) -> bool:
        """Deliver, resend or hold each call of *job*; return whether all are delivered."""
        job.mark_begun(len(output.results))
        job.drop_cancelled()
        verdicts = {position: self._review(job, output, position) for position in job.calls}
        held = {
            position: job.calls.pop(position)
            for position, verdict in verdicts.items()
            if verdict is CallVerdict.HOLD
        }
        resent = [
            job.calls.pop(position)
            for position, verdict in verdicts.items()
            if verdict is CallVerdict.RESEND
        ]
        for position, error in verdicts.items():
            if isinstance(error, PyboincError):
                call = job.calls.pop(position)
                failed_output = JobOutput(results=[None], exceptions={0: error})
                self.delivery.deliver(job.queue, call, failed_output, position=0)

        if held:
            self._held.append(replace(job, calls=held))
        elif job.details and verdicts and not job.queue.jobs_need_copy:
            # This comes first, because the program may change its files once it has a result.
            self._hosts.examine_job(job, job.details, output)
        are_all_accepted = bool(verdicts) and len(job.calls) == len(verdicts)
        self._deliver_output(job.sequence, output)
        for call in resent:
            self._retry(job.queue, call)
        for verdict in verdicts.values():
            if isinstance(verdict, ConfigurationError):
                self._stop(job.queue, verdict)
                break
        return are_all_accepted

    def _stop(self, queue: CallQueue, error: ConfigurationError) -> None:
        """Cancel the unfinished jobs of *queue*, whose calls would end in the same *error*."""
        jobs = [job for job in self.unfinished() if job.queue is queue]
        calls = [call for job in jobs for call in job.calls.values()]
        self.withdraw(jobs)
        for call in filter(PoolCall.start, calls):
            call.future.set_exception(copy_error(error))

    def _review(
        self, job: PendingJob, output: JobOutput, position: int
    ) -> CallVerdict | PyboincError:
        """Return the verdict on one call of *job*, or the error with which it must fail."""
        has_users_files = job.queue.jobs_need_copy  # its jobs run here, or share this disk
        if has_users_files and not job.is_cached:
            return CallVerdict.ACCEPT
        is_unusable = isinstance(output.exceptions.get(position), EncodeError)
        if has_users_files and not (is_unusable or self.review_log.was_sent(job.sequence)):
            call = job.calls[position]
            return job.queue.review(job.sequence, output, position, call, is_cached=True)
        try:
            return self._hosts.review(job, output, position)
        except SlaveError as error:
            return CallVerdict.RESEND if job.is_cached else error
        except ConfigurationError as error:
            return error

    def _deliver_output(self, sequence: int, output: JobOutput) -> None:
        """Put the job's files in place, and then deliver or retry each of its calls."""
        job = self._jobs.pop(sequence)
        # The files are those of the job's last call.  If that call is recomputed, it rewrites them.
        has_files = output.file_changes and len(output.results) - 1 not in output.exceptions
        roots = str(self._directory.path), job.queue.working_directory
        if has_files and not own_files.restore(output.file_changes, roots):
            output = output._replace(results=output.results[:-1])
        for position, call in job.calls.items():
            if position >= len(output.results):  # the job has ended before this call
                if not job.is_stopping:  # it ended by itself, so make the next job smaller
                    call.max_calls_in_job = len(output.results) or call.max_calls_in_job
                self._retry(job.queue, call)
            elif job.is_cached and position in output.exceptions:  # exceptions are not reused
                call.has_raised_before = True
                self._retry(job.queue, call)
            else:
                if position in output.returned_files:
                    output = self._hosts.put_files_in_place(job, output, position)
                self.delivered_from_cache += job.is_cached
                self.delivery.deliver(job.queue, call, output, position)

    def review_held_calls(self, queue: CallQueue) -> None:
        """Review the held calls of *queue* again, if they need not wait any longer."""
        if not queue.ends_hold(lambda: self.count_of(queue) > 0):
            return
        released = [job for job in self._held if job.queue is queue]
        self._held = [job for job in self._held if job.queue is not queue]
        for job in released:
            self._jobs[job.sequence] = job
            output = self.earlier.stored.load_output(job.sequence)
            self._review_and_deliver(job, output or JobOutput())

    # Failures.

    def _split_or_fail(self, sequence: int, failure: Failure) -> None:
        """Handle a failed job: retry its calls in smaller jobs, or fail a call that was alone."""
        job = self._jobs.pop(sequence)
        self._failed_jobs.add(sequence)
        if job.timeout_failure:  # the backend reports such a job as merely cancelled
            failure = job.timeout_failure
            self._directory.deliver(sequence, failure_to_bytes(failure))
        elif job.is_abandoned and not failure.cancelled:
            # The job has lost its workers, and used up its attempts, before it could be cancelled.
            self._directory.deliver(sequence, failure_to_bytes(_as_cancelled(failure)))
        has_disagreed = any(attempt.outcome == INCONCLUSIVE for attempt in failure.attempts)
        # Replicas may disagree only in a returned file, such as one that has the host's name in it.
        may_be_due_to_files = has_disagreed and self._hosts.has_returned_any_file(job)
        if may_be_due_to_files:
            job.queue.give_up_undeclared_outputs()

        crashed = CallStatus.at_crash(failure.stderr)
        if crashed and crashed.position in job.calls and len(job.calls) > 1:
            job.isolate(crashed)
            return
        for call in job.calls.values():
            if may_be_due_to_files and not call.has_disagreed:
                call.has_disagreed = True
                call.is_reused = False
                job.queue.enqueue(call)
            elif len(job.calls) > 1 or job.has_lost_calls:
                call.max_calls_in_job = max(1, len(job.calls) // 2)
                call.chunk = None
                job.queue.enqueue(call)
            elif call.is_reused:
                self._retry(job.queue, call)
            elif call.start():
                self._fail_call(job, call, failure)

    def _fail_call(self, job: PendingJob, call: PoolCall, failure: Failure) -> None:
        """Give ``JobsFailed`` to *call*, which was alone in the failed *job*."""
        self.has_failed_call = True
        job.queue.forget_checkpoint(call)
        cause = group_by_cause([failure])[0].text
        replay = f"{failure.replay}{directory_suffix(self._directory.path)}"
        error_class = failed_import_in(failure.stderr)
        verb = f"cannot import what it needs on {failure.host}" if error_class else "failed"
        text = f"{job.queue.name}() {printable_line(verb)}: {cause} (try it here: {replay})"
        call.future.set_exception(JobsFailed(text, (failure,)))

    def cancel_timed_out_jobs(self) -> None:
        """Cancel local jobs that keep reaching their time limit, as further retries would too."""
        backend = self._batch.backend
        limit = self._batch.settings.delay_bound  # ignore timeouts under an earlier, lower limit
        for name, attempts in backend.retried():
            sequence = int(name.rpartition("_")[2])  # jobs are named BATCH_SEQUENCE
            job = self._jobs.get(sequence)
            index = self._index_of(sequence)
            if job is None or index is None or job.timeout_failure:
                continue
            timeouts = sum(
                attempt.outcome == NO_REPLY and attempt.elapsed >= limit for attempt in attempts
            )
            # A job with several calls is cancelled at its first timeout, so that it can be split.
            max_timeouts = _MAX_TIMEOUTS if len(job.calls) == 1 else 1
            if timeouts >= max_timeouts:
                reason = f"its time limit was reached {timeouts} times"
                job.timeout_failure = Failure(index, name, reason, attempts=attempts)
                backend.withdraw([sequence])


def _as_cancelled(failure: Failure) -> Failure:
    from pyboinc.jobs.project.states import REASONS_OF_ERRORS, ErrorMask  # slow to import

    reason = REASONS_OF_ERRORS[ErrorMask.CANCELLED]
    return replace(failure, reason=reason, error_mask=ErrorMask.CANCELLED)
