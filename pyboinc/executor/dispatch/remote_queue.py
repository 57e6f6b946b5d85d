"""Queues the calls of a function that runs on hosts, and reviews their results.

The queue connects ``dispatch`` with the package ``remote``, which packs the function, runs its
trials and checks what hosts return.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from pyboinc.errors import ConfigurationError, EncodeError, JobsFailed, SlaveError
from pyboinc.executor import simulation_hooks
from pyboinc.executor.cache.result_matcher import ReusePolicy
from pyboinc.executor.cache.stored_jobs import attachments_in, digests_of_files, read_archive
from pyboinc.executor.dispatch.call_queue import MAX_INPUT_BYTES, CallQueue
from pyboinc.executor.dispatch.review_log import JobStatus, ReviewLog
from pyboinc.executor.job_output import JobOutput, Unpack
from pyboinc.executor.job_sizes import JobSizes
from pyboinc.executor.program_calls import CallVerdict
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.archive_builder import ArchiveBuilder
from pyboinc.executor.remote.archive_selector import ArchiveSelector
from pyboinc.executor.remote.call_review import CallReview, ReturnedCall
from pyboinc.executor.remote.host_only_failures import HostOnlyFailures, KnownSymptoms, longest_time
from pyboinc.executor.remote.needs import Needs
from pyboinc.executor.remote.observation import Observation
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.job_inputs import JobInputs
from pyboinc.executor.remote.packing.requirements import Requirements, TrialState
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.executor.remote.program.remote_function import RemoteCall, RemoteFunction
from pyboinc.executor.remote.program.separate_values import with_parts
from pyboinc.executor.remote.public_hosts import NotNamed, refusal_of_call
from pyboinc.executor.remote.results.sent_jobs import SentJob
from pyboinc.executor.remote.trials.comparison import CallComparer
from pyboinc.executor.remote.trials.coordinator import TrialCoordinator
from pyboinc.executor.remote.trials.findings import TrialFindings
from pyboinc.executor.remote.trials.follow_up import FollowUpTrials
from pyboinc.executor.remote.trials.function_trial import FunctionTrial
from pyboinc.executor.remote.trials.launcher import TrialLauncher
from pyboinc.executor.remote.trials.output_trials import OutputTrials
from pyboinc.executor.value_store import LARGE_VALUE_BYTES
from pyboinc.jobs.backend_api import Job
from pyboinc.jobs.backend_api.attempts import stderr_of_success
from pyboinc.jobs.jobdir.paths import ARCHIVES_DIRECTORY
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.master.batch import MasterBatch
from pyboinc.shipping.analysis.missed_files import with_directories
from pyboinc.shipping.archive.packing import PackedArchive
from pyboinc.slave.calls.files.call_files import attached_directories
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.observers.symptoms import RAISED, Symptom
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.file_report import FileReport

_WEIGHT_OF_SHARED_FILES = MAX_INPUT_BYTES // 32
"""The input size charged to a call that adds large shared values, to keep them few per job."""


class RemoteCallQueue(CallQueue):
    """A queue whose jobs in *batch* are sent to other computers.

    All pools of a run share the *findings* of their trials, and the function's *symptoms*.
    *unpack* decodes a job's output.
    """

    jobs_need_copy = False

    def __init__(
        self,
        function: RemoteFunction,
        policy: ReusePolicy,
        log: ReviewLog,
        batch: MasterBatch,
        unpack: Unpack,
        findings: dict[Hashable, TrialFindings],
        symptoms: KnownSymptoms,
    ) -> None:
        super().__init__(function, policy, log)
        self._program = function.program
        self._encoder = function.encoder
        self._policy = policy
        self._batch = batch
        self._has_told_of_rejection = False
        # A simulation must not depend on when the program's thread cancels a call.
        self.is_cancellable_in_job = not batch.hosts().are_simulated

        settings = batch.settings
        builder = ArchiveBuilder(
            function, settings, batch.hosts(), batch.calls, batch.directory, self.waiting
        )
        self._builder = builder
        self._context = context = builder.context
        self._needs = context.needs
        self._reports = context.reports
        max_output = batch.directory.run_record.max_output
        launcher = TrialLauncher(
            function, context.needs.rules, settings, max_output, unpack, batch.stop_if_requested
        )
        comparer = CallComparer(context, launcher, self.call_time)
        outputs = OutputTrials(comparer)
        new_trial = partial(FunctionTrial, builder.pack, builder.repack, comparer, outputs)
        self._trials = TrialCoordinator(new_trial, comparer, findings, batch.show_note_once)
        self._archives = ArchiveSelector(builder, self._trials, policy.earlier, self.waiting)
        self._review = CallReview(context, batch.show_notes)
        self._follow_ups = FollowUpTrials(
            self._review, comparer, outputs, self._archives.archive_for, batch.show_note_once
        )
        self._failures = HostOnlyFailures(comparer, symptoms, batch.show_note_once)

    # Making jobs.

    @property
    def is_learning(self) -> bool:
        has_no_timing = self._context.skips_trial and self.call_time.seconds is None
        return self._trials.is_running or has_no_timing

    def time_calls(self, sizes: JobSizes) -> None:
        is_worthwhile = self.call_time.is_unknown and sizes.needs_timing(len(self.waiting))
        if self._context.skips_trial or not is_worthwhile:
            return
        self._batch.show_notes(f"timing {self.name}() locally, to choose how many calls make a job")
        with suppress(ConfigurationError, EncodeError):  # reported later, through each future
            self._archives.archive_for([self.waiting[0]])
            if not self.call_time.was_tried:  # the archive was reused
                self._trials.time_calls(self.waiting)

    def try_calls(self, calls: Sequence[RemoteCall]) -> bool:
        if not self.call_time.is_unknown:
            return False
        with suppress(ConfigurationError, EncodeError):  # reported later, through each future
            self._archives.archive_for(calls)
        return self.call_time.seconds is not None

    def input_size(self, call: RemoteCall, counted: set[str]) -> int:
        """Estimate a call's bytes, with its separate values and the files that it names."""
        in_archive = self._archives.latest_files
        paths = {path for path in call.files if self._program.recorded_name(path) not in in_archive}
        own_bytes = call.content_bytes() + self._needs.size_of(paths | call.extra_paths)
        return own_bytes + self._size_of_values(call, counted)

    def _size_of_values(self, call: RemoteCall, counted: set[str]) -> int:
        values = with_parts(value for value in call.values if value.name not in counted)
        new = [value for name, value in values.items() if name not in counted]
        counted.update(values)
        is_shared = self._encoder.is_shared
        adds_files = any(is_shared(value) and value.size >= LARGE_VALUE_BYTES for value in new)
        attached = sum(value.size for value in new if not is_shared(value))
        return attached + (_WEIGHT_OF_SHARED_FILES if adds_files else 0)

    def prepare_job(self, calls: Sequence[RemoteCall]) -> tuple[PackedArchive, bytes]:
        """Return the archive and the input; raise ``ConfigurationError`` if the trial fails."""
        archive = self._archives.archive_for(calls)
        return self._builder.prepare_job(archive, calls, self.call_time.expected_seconds)

    # Trials.

    def advance_trials(self, has_running_jobs: Callable[[], bool]) -> bool:
        has_news = self._follow_ups.advance()
        if self._follow_ups.task is None:  # without private files, two runs could clash
            has_news |= self._failures.advance()
        has_news |= self._archives.advance_trial(self._batch.warn_once)
        return has_news | self._review.stop_waiting(has_running_jobs)

    def cancel_trials(self) -> None:
        self._archives.cancel_trial()
        self._follow_ups.cancel()
        self._failures.cancel()

    @property
    def has_calls_to_compare(self) -> bool:
        return self._failures.is_busy

    @property
    def has_running_trial(self) -> bool:
        return self._trials.is_running

    def status_of(self, sequence: int) -> JobStatus:
        return self._log.status_of(sequence)

    def decide_on(self, provisional: Sequence[tuple[int, Sequence[RemoteCall]]]) -> None:
        all_calls = [call for _, calls in provisional for call in calls]
        for sequence, calls in provisional:
            try:
                archive = self._archives.archive_for(calls, all_calls)
                if archive.requirements.trial is TrialState.RUNNING:
                    return
                status = self._compare(archive, self._sent(sequence), calls)
            except (ConfigurationError, EncodeError):  # preparing the next job raises it again
                status = JobStatus.REJECTED
            self._log.set_status(sequence, status)

    def _compare(
        self, tested: FunctionArchive, job: SentJob, calls: Sequence[RemoteCall]
    ) -> JobStatus:
        """Confirm a provisional *job* if it had all that the *tested* archive has, or reject it."""
        missing = find_missing(self._context.jobs, tested, job, calls)
        if not missing:
            self._reports.carry_over(tested.packed.digest, job.archive)
            return JobStatus.CONFIRMED
        if not self._has_told_of_rejection:
            self._has_told_of_rejection = True
            self._batch.show_notes(notes.jobs_replaced(self.name, missing))
        return JobStatus.REJECTED

    def _sent(self, sequence: int) -> SentJob:
        job = self._log.sent_job(sequence)
        assert job is not None
        return job

    # Results.

    def review(
        self,
        sequence: int,
        output: JobOutput,
        position: int,
        call: RemoteCall,
        is_cached: bool,
        details: Job | None = None,
    ) -> CallVerdict:
        try:
            verdict = self._review_call(sequence, output, position, call, is_cached, details)
            if verdict is CallVerdict.ACCEPT and details and not self._context.hosts.are_private:
                self._require_some_output(output, position, details)
        except NotNamed as error:
            if not error.is_result_complete:
                self._log.set_verdict(sequence, position, CallVerdict.RESEND)
                if is_cached:  # its job was sent with the settings of an earlier run
                    return CallVerdict.RESEND
            self._archives.refuse(error)
            raise
        return verdict

    def _require_some_output(self, output: JobOutput, position: int, details: Job) -> None:
        """Raise if the call has returned no file, and its job has left some that are not named.

        Files beside the named ones are taken for scratch files, as all are with ``outputs=[]``.
        """
        has_failed = position in output.exceptions
        if has_failed or position in output.returned_files or not self._context.outputs:
            return
        if left := FileReport.read(stderr_of_success(details.attempts)).undeclared:
            paths = [os.path.join(self._program.working_directory, name) for name in left]
            raise refusal_of_call(self._context, outputs=[*map(self._program.name_of, paths)])

    def _review_call(
        self,
        sequence: int,
        output: JobOutput,
        position: int,
        call: RemoteCall,
        is_cached: bool,
        details: Job | None,
    ) -> CallVerdict:
        has_result = position < len(output.results) and position not in output.exceptions
        self._failures.raised.has_any_result |= has_result
        job = self._log.sent_job(sequence)
        if job is None:  # an earlier run has made the call on this computer
            return super().review(sequence, output, position, call, is_cached)

        # Use the verdict of an earlier review, and skip calls that have nothing to review.
        logged = self._log.verdict_on(sequence, position)
        awaits_trial = self.status_of(sequence) is JobStatus.PROVISIONAL
        if logged is CallVerdict.ACCEPT or (
            not logged and not _needs_review(job, output, position, is_cached)
        ):
            self._failures.known.has_sound_result |= has_result
            return CallVerdict.HOLD if awaits_trial else CallVerdict.ACCEPT
        requirements = job.full_requirements
        returned = ReturnedCall(call, requirements, output, position, job.outline)
        if logged or (is_cached and returned.error):
            self._review.prepare_to_resend(returned)  # its next job may not have been made
            call.has_raised_before |= not logged
            return CallVerdict.RESEND

        try:
            verdict = self._verdict_on(returned, awaits_trial)
        except SlaveError:  # by the next run, the hosts may have been fixed
            self._log.set_verdict(sequence, position, CallVerdict.RESEND)
            raise
        if verdict is CallVerdict.ACCEPT:
            verdict = self._failures.decide(returned, details, job.archive)
        if verdict is CallVerdict.ACCEPT:
            self._review.warn_of_doubts(returned, job.archive)

        if verdict is CallVerdict.RESEND:
            self._log.set_verdict(sequence, position, verdict)
        elif verdict is CallVerdict.ACCEPT and returned.error is None:
            for_next_run = CallVerdict.RESEND if self._failures.has_failed(returned) else verdict
            self._log.set_verdict(sequence, position, for_next_run)
            self._failures.known.has_sound_result |= for_next_run is verdict
        return verdict

    def _verdict_on(self, returned: ReturnedCall, awaits_trial: bool) -> CallVerdict:
        if self._follow_ups.take_resend(returned.call):
            return CallVerdict.RESEND
        verdict = self._review.decide(returned, awaits_trial)
        if verdict is CallVerdict.FOLLOW_UP:
            verdict = self._follow_ups.decide(returned)
        if verdict is CallVerdict.ACCEPT and (lacked := self._review.lacked_paths(returned)):
            if self._follow_ups.task:  # it may show that hosts are to get the file
                return CallVerdict.HOLD
            raise SlaveError(notes.lacked_paths(self._review.function, lacked))
        return verdict

    def note_failed_import(
        self, sequence: int, call: RemoteCall, error: JobsFailed, error_class: str
    ) -> None:
        if job := self._log.sent_job(sequence):
            (failure,) = error.failures
            # Present the failed import as a call that raised, so that it is compared like one.
            symptom = Symptom(RAISED, error_class, seconds=longest_time(failure.attempts))
            output = JobOutput(
                [None], {0: error}, reports={0: CallReport(symptoms=[symptom.encode()])}
            )
            returned = ReturnedCall(call, job.requirements, output, 0)
            self._failures.decide(returned, Job(failure.index, host=failure.host), job.archive)

    def examine_job(
        self, sequence: int, details: Job, output: JobOutput, calls: Sequence[RemoteCall]
    ) -> FileReport | None:
        job = self._log.sent_job(sequence)
        if job is None:
            return None
        if simulation_hooks.on_job_of_hosts:
            simulation_hooks.on_job_of_hosts(self._context, job, calls, output)
        report = FileReport.read(stderr_of_success(details.attempts))
        requirements = job.requirements
        if any(report):
            requirements = job.full_requirements
        # If a call is sent again, the files that the job missed may be that call's.  So do not
        # attribute them to the other calls.
        verdicts = (self._log.verdict_on(sequence, position) for position in output.reports)
        kept_calls = [] if CallVerdict.RESEND in verdicts else calls
        self._batch.show_notes(
            *self._reports.of_job(job.archive, requirements, kept_calls, output, report)
        )
        return report

    @property
    def derived_outputs(self) -> DerivedOutputs:
        return self._needs.outputs

    def give_up_undeclared_outputs(self) -> bool:
        patterns = self.derived_outputs.patterns
        self._needs.add(Observation(outputs=DerivedOutputs(varying=patterns, is_disputed=True)))
        return bool(patterns)

    def is_named_by_calls(self, path: str) -> bool:
        return path in self._encoder.use_counts

    def was_written_by_trial(self, path: str) -> bool:
        return path in self._needs.known.written_by_trials

    def has_new_included_files(
        self, job: SpooledCall, requirements: Requirements, call: RemoteCall
    ) -> bool:
        return self._builder.updates.has_new_included_files(job, requirements, call, self._policy)

    def earlier_warnings(self, archive: str) -> list[str]:
        return self._reports.stored(archive)


def _needs_review(job: SentJob, output: JobOutput, position: int, is_cached: bool) -> bool:
    """Whether a call has anything to review.  Most return just a value, and do not."""
    if position in output.exceptions:
        return not is_cached or position in output.reports
    if position in output.reports or position in output.returned_files:
        return position < len(output.results)
    return job.requirements.starts_program and not is_cached and position < len(output.results)


def find_missing(
    jobs: JobInputs, tested: FunctionArchive, job: SentJob, calls: Sequence[RemoteCall]
) -> set[str]:
    """Return what a provisional *job* lacks, compared with one from the *tested* archive.

    For example, the trial finds after a minute that calls also read ``grid.txt``, which earlier
    jobs lack.  Each item is a phrase for a message: "grid.txt", "$SEED" or "to return *.png".
    """
    wanted = attachments_in(jobs.for_hosts(tested, calls, seconds_per_call=None).input)
    missing = _items_in_job(tested.needs, tested.packed.digest, wanted)
    missing -= _items_in_job(tested.needs, job.archive, job.attachments)
    missing |= _missing_directories(tested, calls, job)
    # `only` has the patterns of the files to return.  Without it, the job returns every file.
    if job.options.only is None:
        return missing | {f"to leave {name} on hosts" for name in tested.needs.outputs.varying}
    patterns = set(JobOptions.of(wanted).only or ()).difference(job.options.only)
    return missing | {f"to return {pattern}" for pattern in patterns}


def _items_in_job(needs: Needs, archive: str, attachments: Mapping[str, bytes]) -> set[str]:
    """Return a phrase for each item in a job that a trial may have added."""
    path = Path(needs.function.state_directory, ARCHIVES_DIRECTORY, f"{archive}.zip")
    manifest = read_archive(path).manifest
    options = JobOptions.of(attachments)
    name_of = needs.program.display_name
    files = *manifest["data_files"], *digests_of_files(attachments, needs.program.job_directory)
    contents = {
        *map(name_of, files),
        *manifest["modules"],
        *manifest["result_classes"],
        *(f"${name}" for name in manifest["environment"]),
        *(".".join(name) for name in manifest["package_settings"]),
        *(f"its own {name}" for name in manifest["imported_variables"] or ()),
        *options.shared_directories,
        *options.shared_paths,
    }
    appended = options.headers.keys() & needs.outputs.appended_unobserved
    contents |= {f"to append to {name_of(name)}" for name in appended}
    if manifest["arguments"]:
        contents.add("the command line")
    if manifest["needs"]["home"]:
        contents.add("~")
    return contents


def _missing_directories(
    tested: FunctionArchive, calls: Sequence[RemoteCall], job: SentJob
) -> set[str]:
    """Return the directories that the *calls* expect to exist, but that *job* did not create."""
    program = tested.program
    wanted = filter(os.path.isdir, map(program.path_for, tested.names_sent(calls)))
    sent = *job.requirements.output_folders, *attached_directories(job.attachments)
    paths = map(program.path_for, (*sent, *program.sources))
    on_host = with_directories([program.working_directory, *paths])
    return {f"{program.display_name(path)}/" for path in wanted if path not in on_host}
