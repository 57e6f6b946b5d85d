"""Decides whether the results of a host's job can be used, and brings its files home.

A host has only the files that were sent to it.  For example, a call that reads ``extra/7.csv`` if
that exists returns a wrong result without it, and raises nothing.  So each call that comes back is
*reviewed*, and is sent again if it has missed a file that it can get.  Likewise, a cached result is
not used if the settings now name files that its job did not get, or did not return.

Jobs that ran in forks of the program had all the user's files, and pass every check here.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from typing import cast

from pyboinc.backend_api import Job
from pyboinc.backend_api.attempts import stderr_of_success
from pyboinc.errors import ConfigurationError, EncodeError, RejectedResult, SlaveError
from pyboinc.executor.cache.earlier_results import EarlierResults
from pyboinc.executor.dispatch.call_queue import CallQueue
from pyboinc.executor.dispatch.job_state import PendingJob
from pyboinc.executor.dispatch.provisional_jobs import JobStatus, ProvisionalJobs
from pyboinc.executor.dispatch.remote_queue import RemoteCallQueue
from pyboinc.executor.job_output import JobOutput, UnloadedPickle
from pyboinc.executor.program_calls import PoolCall
from pyboinc.executor.remote.call_review import CallVerdict, ReturnedCall
from pyboinc.executor.remote.function_programs import (
    programs_for_archive,
)
from pyboinc.executor.remote.patterns.output_settings import declared_outputs, returns_any_file
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.refusals import note_withheld
from pyboinc.executor.remote.results.host_reports import stored_warnings
from pyboinc.executor.remote.results.placement_summary import PlacementSummary
from pyboinc.executor.remote.results.received_file import ReceivedFile
from pyboinc.executor.remote.results.returned_files import ReturnedFiles
from pyboinc.executor.remote.results.sent_jobs import SentJob, SentJobs
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobdir.text_log import TextLog
from pyboinc.master.batch import MasterBatch
from pyboinc.slave.file_report import FileReport
from pyboinc.slave.files_left import describe_loss, may_be_result
from pyboinc.slave.needed_programs import NeededPrograms

# The verdicts on the calls of hosts, as they are logged.
_KEPT = "kept"
_RESENT = "resent"


class HostResults:
    """The results of hosts for *batch*.  *earlier* returns the cache, which settings replace."""

    def __init__(
        self, batch: MasterBatch, earlier: Callable[[], EarlierResults], summary: PlacementSummary
    ) -> None:
        self._summary = summary
        self._batch = batch
        self._earlier = earlier
        self._directory = batch.directory
        self._returned_files = ReturnedFiles(batch.directory, batch.warn_once)
        self._reviews = TextLog(batch.directory.paths.reviews)
        self._sent_jobs = SentJobs(batch.directory)
        self._provisional = ProvisionalJobs(batch, self._reviews)
        self._reasons: dict[int, str | None] = {}  # by sequence
        self._current_programs: dict[str, NeededPrograms] = {}  # by archive

    def check_output(self, job: PendingJob, output: JobOutput) -> None:
        """Raise ``RejectedResult`` if *output* has a file that must not be put in place."""
        if not (isinstance(job.queue, RemoteCallQueue) or output.returned_files):
            return
        if sent := self._sent_jobs.get(job.sequence):
            self._returned_files.check(sent, job.queue, output)
        elif output.returned_files:
            raise RejectedResult("it has files, although its job has run on this computer")

    # Jobs that have started before the end of their trial.

    def status_of(self, job: PendingJob) -> JobStatus:
        if not isinstance(job.queue, RemoteCallQueue):
            return JobStatus.CONFIRMED
        return self._provisional.status(self._sent_jobs.get(job.sequence))

    def decide_on(self, queue: RemoteCallQueue, jobs: Sequence[PendingJob]) -> None:
        """Confirm or reject the provisional *jobs*, or start the trial that they still need."""
        all_calls = [call for job in jobs for call in _calls_of(job)]
        for job in jobs:
            sent = self._sent_jobs.get(job.sequence)
            assert sent is not None
            try:
                archive = queue.archive_for(_calls_of(job), all_calls)
                if archive.requirements.awaits_trial:
                    return
                self._provisional.compare(sent, queue, _calls_of(job), archive)
            except (ConfigurationError, EncodeError):  # each call gets it in place of its next job
                self._provisional.reject(sent)

    def has_returned_any_file(self, job: PendingJob) -> bool:
        """Whether *job* was to return all its files, although it has a quorum."""
        sent = self._sent_jobs.get(job.sequence)
        return sent is not None and sent.requirements.returns_any_file and sent.options.only is None

    # Reviewing calls.

    def review(self, job: PendingJob, output: JobOutput, position: int) -> CallVerdict:
        """Return ``ACCEPT``, ``RESEND`` or ``HOLD`` for the call at *position* in *job*.

        Raise ``SlaveError`` if sending it again would not help.  A final verdict is logged, because
        a later run finds other files.
        """
        queue = job.queue
        error = output.exceptions.get(position)
        if isinstance(error, EncodeError) and job.calls[position].is_reused:
            if isinstance(error, UnloadedPickle):
                self._batch.show_note_once(self._why_not_loaded(queue))
            return CallVerdict.RESEND  # its job was made with the settings of an earlier run
        key = self._key_of_review(job.sequence, position)
        logged = self._reviews.get(key)
        sent = self._sent_jobs.get(job.sequence) if not queue.jobs_need_copy else None
        if sent is None or not isinstance(queue, RemoteCallQueue):
            # A local run must not reuse what a run on hosts has rejected.
            return CallVerdict.RESEND if logged == _RESENT else CallVerdict.ACCEPT
        awaits_trial = self._provisional.status(sent) is JobStatus.PROVISIONAL
        if logged == _KEPT or not (logged or _needs_review(job, sent, output, position)):
            return CallVerdict.HOLD if awaits_trial else CallVerdict.ACCEPT
        call = cast(RemoteCall, job.calls[position])
        returned = ReturnedCall(call, sent.full_requirements, output, position)
        if logged == _RESENT or (job.is_cached and returned.error):
            queue.review.grant_missed_files(returned)  # its next job may not have been made
            queue.review.grant_missed_variables(returned, is_news=False)
            queue.review.require_missed_programs(returned, is_news=False)
            call.has_raised_before |= logged != _RESENT
            return CallVerdict.RESEND
        try:
            verdict = queue.verdict_on(returned, awaits_trial)
        except SlaveError:
            self._reviews.set(key, _RESENT)  # by the next run, the hosts may have been fixed
            raise
        if verdict is CallVerdict.RESEND:
            self._reviews.set(key, _RESENT)
        elif verdict is CallVerdict.ACCEPT:
            queue.review.warn_of_doubts(returned, sent.archive)
            if returned.error is None:
                self._reviews.set(key, _KEPT)
        return verdict

    def _why_not_loaded(self, queue: CallQueue) -> str:
        has_setting = self._batch.settings.trust_results
        reason = "may come from untrusted hosts" if has_setting else "need trust_results"
        return f"stored results of {queue.name}() are pickles that {reason}: they are recomputed"

    def _key_of_review(self, sequence: int, position: int) -> str:
        return f"{self._directory.run_record.token[:8]} {sequence} {position}"

    def warn_of_files(self, job: PendingJob, details: Job, output: JobOutput) -> None:
        """Warn if the job's stderr shows that it has used files otherwise than it would here."""
        if not isinstance(job.queue, RemoteCallQueue):
            return
        sequence = job.sequence
        sent = self._sent_jobs.get(sequence)
        if sent is None:
            return
        stderr = stderr_of_success(details.attempts)
        report = FileReport.read(stderr)
        self._earlier().changes.searches.record(sequence, report)
        if report.extended:
            self._returned_files.keep_files_replaced_by(sequence)
        requirements = sent.full_requirements if any(report) else sent.requirements
        # The job's searches may be those of a call that has been sent again with its files.
        keys = (self._key_of_review(sequence, position) for position in output.reports)
        calls = [] if _RESENT in map(self._reviews.get, keys) else [*job.calls.values()]
        kept = cast("list[RemoteCall]", calls)
        reports = job.queue.builder.reports
        self._batch.show_notes(*reports.of_job(sent.archive, requirements, kept, output, stderr))

    def put_files_in_place(self, job: PendingJob, output: JobOutput, position: int) -> JobOutput:
        """Write a call's files; return *output*, where the call fails if it has lost its result."""
        sent = self._sent_jobs.get(job.sequence)
        assert sent is not None
        outputs = declared_outputs(self._batch.settings, sent.job_directory)
        files = [
            ReceivedFile(file, sent, job.queue, output.report(position), outputs)
            for file in output.returned_files[position]
        ]
        lost = self._returned_files.put_in_place(files, position, is_new=not job.is_cached)
        for file in files:
            if file.display_name not in lost and str(file.path) in RETURNED_PATHS:
                self._summary.add(file)
        for name, problem in lost.items():
            if output.result_or_error(position) is None and may_be_result(name):
                error = SlaveError(describe_loss(job.queue.name, name, problem))
                return output._replace(exceptions={**output.exceptions, position: error})
        if only := _only_output_withheld(files, lost):
            text = f"the only output of {job.queue.name}() is left out: {only} {lost[only]}"
            note_withheld(job.calls[position].future, SlaveError(text))
        return output

    def reason_not_to_reuse(
        self, queue: CallQueue, sequence: int, call: PoolCall, is_finished: bool
    ) -> str | None:
        """Return a note unless a host's job got and returned the files that are now named."""
        if sequence not in self._reasons:
            self._reasons[sequence] = self._find_reason(queue, sequence, call, is_finished)
        return self._reasons[sequence]

    def forget_reasons(self) -> None:
        """Call this when new calls arrive, because the program may have added files for them."""
        self._reasons.clear()
        self._current_programs.clear()

    def _find_reason(
        self, queue: CallQueue, sequence: int, call: PoolCall, is_finished: bool
    ) -> str | None:
        sent = self._sent_jobs.get(sequence)
        if sent is None:
            return None
        status = self._provisional.status(sent)
        if status is JobStatus.REJECTED or (
            status is JobStatus.PROVISIONAL and queue.jobs_need_copy
        ):
            return f"calls of {queue.name}() that no trial has confirmed are recomputed"
        has_included_files = self._batch.settings.include or sent.requirements.input_patterns
        requirements = (
            sent.requirements.with_files(sent.digests) if has_included_files else sent.requirements
        )
        job = self._directory.spool.call(sequence)
        if self._has_other_programs(sent, is_finished):
            return f"the programs of {queue.name}() have changed: its calls are recomputed"
        if self._may_have_left_wanted_files(sent):
            return (
                f"the setting outputs has changed: calls of {queue.name}() that have left such "
                "files on their hosts are recomputed"
            )
        if queue.has_new_included_files(job, requirements, call):
            return f"the setting include matches new files: calls of {queue.name}() are recomputed"
        for warning in queue.earlier_warnings(job.bundle):
            self._batch.warn_once(warning)
        return None

    def _has_other_programs(self, job: SentJob, is_finished: bool) -> bool:
        """Whether *job* has other packages than it would now, or waits for other programs."""
        old = self._directory.archives.programs_of(job.archive)
        if job.archive not in self._current_programs:
            self._current_programs[job.archive] = programs_for_archive(
                self._batch.settings.programs, job.requirements.programs
            )
        new = self._current_programs[job.archive]
        if not is_finished and not set(old.required) <= set(new.required):
            return True
        return (old.named_packages, old.owner_packages) != (new.named_packages, new.owner_packages)

    def _may_have_left_wanted_files(self, job: SentJob) -> bool:
        """Whether the setting ``outputs`` now asks for files that *job* may not have returned."""
        settings = self._batch.settings
        outputs = declared_outputs(settings, job.job_directory)
        has_new_patterns = not set(outputs) <= set(job.requirements.outputs)
        if has_new_patterns and not job.requirements.returns_any_file:
            return True
        wants_more = has_new_patterns or (
            bool(job.requirements.outputs) and returns_any_file(settings)
        )
        warnings = stored_warnings(str(self._directory.state), job.archive) if wants_more else {}
        return "left" in warnings or "disputed" in warnings


def _only_output_withheld(files: Sequence[ReceivedFile], lost: Container[str]) -> str | None:
    """Name one of a call's *files* if all are *lost* just for lying outside the work directories.

    A file that is refused for its name, such as ``run.sh``, is more likely a scratch file.
    """
    outputs = [file for file in files if may_be_result(file.display_name)]
    are_withheld = all(
        file.display_name in lost
        and file.job.requirements.are_hosts_private
        and file.name_in_work_directory is None
        for file in outputs
    )
    return outputs[0].display_name if outputs and are_withheld else None


def _calls_of(job: PendingJob) -> list[RemoteCall]:
    return cast("list[RemoteCall]", list(job.calls.values()))


def _needs_review(job: PendingJob, sent: SentJob, output: JobOutput, position: int) -> bool:
    """Most calls return just a value, which leaves nothing to review."""
    if position in output.exceptions:
        return not job.is_cached or position in output.reports
    if position in output.reports or position in output.returned_files:
        return position < len(output.results)
    return sent.requirements.starts_program and not job.is_cached and position < len(output.results)
