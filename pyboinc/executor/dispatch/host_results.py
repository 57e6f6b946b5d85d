"""Decides whether the results of a host's job can be used, and brings its files home.

A host has only the files that were sent to it.  For example, a call that reads ``extra/7.csv`` if
that exists returns a wrong result without it, and raises nothing.  So each call that comes back is
*reviewed*, and is sent again if it has missed a file that it can get.  Likewise, a cached result is
not used if the settings now name files that its job did not get, or did not return.

Jobs that ran in forks of the program had all the user's files, and pass every check here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from typing import cast

from pyboinc.backends import Job
from pyboinc.backends.attempts import stderr_of_success
from pyboinc.errors import SlaveError
from pyboinc.executor.cache.earlier_results import EarlierResults
from pyboinc.executor.dispatch.call_queue import CallQueue, VolunteerCallQueue
from pyboinc.executor.dispatch.job_state import PendingJob
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.program_calls import PoolCall
from pyboinc.executor.remote.packing.archive_for_volunteers import Needs
from pyboinc.executor.remote.patterns.output_settings import declared_outputs, returns_any_file
from pyboinc.executor.remote.program.function_for_volunteers import VolunteerCall
from pyboinc.executor.remote.results.host_reports import stored_warnings
from pyboinc.executor.remote.results.returned_files import ReturnedFiles
from pyboinc.jobdir.text_log import TextLog
from pyboinc.master.batch import MasterBatch
from pyboinc.slave.file_report import FileReport
from pyboinc.slave.files_left import describe_loss, may_be_result

# The verdicts on the calls of hosts, as they are logged.
_KEPT = "kept"
_RESENT = "resent"


class HostResults:
    """The results of hosts for *batch*.  *earlier* returns the cache, which settings replace."""

    def __init__(self, batch: MasterBatch, earlier: Callable[[], EarlierResults]) -> None:
        self._batch = batch
        self._earlier = earlier
        self._directory = batch.directory
        self._returned_files = ReturnedFiles(batch.directory, batch.warn_once)
        self._reviews = TextLog(batch.directory.paths.reviews)
        self._reasons: dict[int, str | None] = {}  # by sequence

    def check_output(self, job: PendingJob, output: JobOutput) -> None:
        """Raise ``RejectedResult`` if *output* has a file that must not be put in place."""
        if isinstance(job.queue, VolunteerCallQueue) or output.returned_files:
            self._returned_files.check(job.sequence, job.queue, output)

    def take_unusable_calls(
        self, job: PendingJob, output: JobOutput
    ) -> Iterator[tuple[PoolCall, SlaveError | None]]:
        """Review the calls of *job*; remove and yield those whose results must not be used.

        A call comes with an error if sending it again would not help.  Each verdict is logged,
        because a later run finds other files.
        """
        if not isinstance(job.queue, VolunteerCallQueue):
            # A local run must not reuse what a run on hosts has rejected.
            for position in list(job.calls) if job.is_cached else ():
                if self._reviews.get(self._key_of_review(job.sequence, position)) == _RESENT:
                    yield job.calls.pop(position), None
            return
        needs = self._returned_files.needs_of(job.sequence)
        if needs is None:
            return
        with_attachments = cache(lambda: needs.with_files(self.sent_with(job.sequence)))
        for position, call in list(job.calls.items()):
            error = output.exceptions.get(position)
            has_news = position in output.reports or position in output.returned_files or error
            is_plain = not (has_news or (needs.starts_program and not job.is_cached))
            if is_plain or (call.is_reused and job.is_cached and error):
                continue
            key = self._key_of_review(job.sequence, position)
            verdict = self._reviews.get(key)
            loss = None
            try:
                if not verdict and job.queue.review.must_resend(
                    cast(VolunteerCall, call), with_attachments(), output, position
                ):
                    verdict = _RESENT
            except SlaveError as raised:
                verdict = _RESENT  # by the next run, the hosts may have been fixed
                loss = raised
            if verdict or not error:
                self._reviews.set(key, verdict or _KEPT)
            if verdict == _RESENT:
                yield job.calls.pop(position), loss

    def _key_of_review(self, sequence: int, position: int) -> str:
        return f"{self._directory.run_record.token[:8]} {sequence} {position}"

    def warn_of_files(self, job: PendingJob, details: Job, output: JobOutput) -> None:
        """Warn if the job's stderr shows that it has used files otherwise than it would here."""
        if not isinstance(job.queue, VolunteerCallQueue):
            return
        sequence = job.sequence
        needs = self._needs_of(sequence)
        if needs is None:
            return
        archive = self._directory.spool.call(sequence).bundle
        stderr = stderr_of_success(details.attempts)
        report = FileReport.read(stderr)
        self._earlier().changes.searches.record(sequence, report)
        if report.extended:
            self._returned_files.keep_files_replaced_by(sequence)
        if report.searched:
            needs = needs.with_files(self.sent_with(sequence))
        # The job's searches may be those of a call that has been sent again with its files.
        keys = (self._key_of_review(sequence, position) for position in output.reports)
        calls = [] if _RESENT in map(self._reviews.get, keys) else [*job.calls.values()]
        kept = cast("list[VolunteerCall]", calls)
        reports = job.queue.builder.reports
        self._batch.show_notes(*reports.of_job(archive, needs, kept, output, stderr))

    def put_files_in_place(
        self, job: PendingJob, output: JobOutput, position: int, sent: Callable[[], dict[str, str]]
    ) -> JobOutput:
        """Write a call's files; return *output*, where the call fails if it has lost its result."""
        lost = self._returned_files.put_in_place(
            job.sequence,
            job.queue,
            output.returned_files[position],
            sent,
            is_new=not job.is_cached,
            position=position,
        )
        for name, problem in lost.items():
            if output.result_or_error(position) is None and may_be_result(name):
                error = SlaveError(describe_loss(job.queue.name, name, problem))
                return output._replace(exceptions={**output.exceptions, position: error})
        return output

    def reason_not_to_reuse(self, queue: CallQueue, sequence: int, call: PoolCall) -> str | None:
        """Return a note unless a host's job got and returned the files that are now named."""
        if sequence not in self._reasons:
            self._reasons[sequence] = self._find_reason(queue, sequence, call)
        return self._reasons[sequence]

    def forget_reasons(self) -> None:
        """Call this when new calls arrive, because the program may have added files for them."""
        self._reasons.clear()

    def _find_reason(self, queue: CallQueue, sequence: int, call: PoolCall) -> str | None:
        needs = self._needs_of(sequence)
        if needs is None:
            return None
        outputs = declared_outputs(self._batch.settings, str(self._directory.path))
        job = self._directory.spool.call(sequence)
        is_given_up = bool(needs.outputs) and returns_any_file(self._batch.settings)
        state = str(self._directory.state)
        has_left_files = is_given_up and "left" in stored_warnings(state, job.bundle)
        if has_left_files or not set(outputs) <= set(needs.outputs):
            return (
                f"the setting outputs has changed: calls of {queue.name}() that have left such "
                "files on their hosts are recomputed"
            )
        if queue.has_new_included_files(job, needs, call):
            return f"the setting include matches new files: calls of {queue.name}() are recomputed"
        for warning in queue.earlier_warnings(job.bundle):
            self._batch.warn_once(warning)
        return None

    def _needs_of(self, sequence: int) -> Needs | None:
        """Return what a host's job was sent with, counting included files outside its archive."""
        needs = self._returned_files.needs_of(sequence)
        if needs is None or not (self._batch.settings.include or needs.input_patterns):
            return needs
        return needs.with_files(self.sent_with(sequence))

    def sent_with(self, sequence: int) -> dict[str, str]:
        """Return the digests of the files in a job's archive and input, by name."""
        needs = self._returned_files.needs_of(sequence) or Needs()
        return needs.paths | self._earlier().stored.hash_attached_files(
            self._directory.spool.call(sequence)
        )
