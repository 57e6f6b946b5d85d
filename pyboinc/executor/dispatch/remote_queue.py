"""Queues the calls of a function that runs on hosts, and picks the archive for each job.

An archive holds the program's code and data.  Building one is slow, so it is used for many jobs,
even in later runs.  A new one is built when calls refer to a function or class that the archive
lacks.  Changes to the user's files may need a new archive too.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import replace
from typing import cast

from pyboinc.archive.packing import PackedArchive
from pyboinc.errors import ConfigurationError, EncodeError
from pyboinc.executor.cache.earlier_results import EarlierResults
from pyboinc.executor.dispatch.call_queue import MAX_INPUT_BYTES, CallQueue
from pyboinc.executor.program_calls import PoolCall
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.archive_builder import ArchiveBuilder
from pyboinc.executor.remote.call_review import CallReview, CallVerdict, ReturnedCall
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.packing.value_packer import is_for_values
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.program.separate_values import with_parts
from pyboinc.executor.remote.trials.comparison import CallComparer
from pyboinc.executor.remote.trials.coordinator import TrialCoordinator
from pyboinc.executor.remote.trials.findings import TrialFindings
from pyboinc.executor.remote.trials.follow_up import FollowUpTrials
from pyboinc.executor.remote.trials.launcher import TrialLauncher
from pyboinc.executor.remote.trials.output_trials import OutputTrials
from pyboinc.executor.value_store import LARGE_VALUE_BYTES
from pyboinc.jobdir.archive_store import ListedFiles
from pyboinc.jobdir.spool import SpooledCall
from pyboinc.master.batch import MasterBatch
from pyboinc.slave.large_files import LargeFile

_WEIGHT_OF_SHARED_FILES = MAX_INPUT_BYTES // 32
"""A call that adds large shared values to a job counts as this, so that a job has few of them."""


class RemoteCallQueue(CallQueue):
    """A queue whose jobs are sent to other computers, with archives from *builder*."""

    jobs_need_copy = False

    def __init__(
        self,
        builder: ArchiveBuilder,
        launcher: TrialLauncher,
        earlier: EarlierResults,
        findings: dict[Hashable, TrialFindings],
        batch: MasterBatch,
    ) -> None:
        super().__init__(builder.function, earlier)
        self.builder = builder
        builder.jobs.packer.waiting_calls = self._waiting_calls
        self._earlier = earlier
        self.call_time = builder.call_time
        # An archive without a manifest was made for local jobs, and lacks the program's code.
        # One with the large files of a call suits only that call.
        self._earlier_archives = [
            archive
            for archive in earlier.stored.archives()
            if archive.version == builder.function.version
            and archive.manifest
            and not any(map(_is_named_by_call, ListedFiles.of(archive.path).large))
        ]
        self._archives: list[FunctionArchive] = []
        self._build_error: ConfigurationError | EncodeError | None = None
        self._follows_files = True
        self._warn = batch.warn_once
        comparer = CallComparer(builder, launcher)
        outputs = OutputTrials(comparer)
        self.trials = TrialCoordinator(builder, comparer, outputs, findings, batch.show_note_once)
        self.review = CallReview(
            builder.function,
            builder.requests,
            builder.reports,
            builder.programs,
            builder.variables,
            builder.outputs,
            batch.show_notes,
        )
        self.follow_ups = FollowUpTrials(
            self.review,
            comparer,
            outputs,
            lambda call: self.archive_for([call]),
            batch.show_note_once,
        )

    @property
    def derived_outputs(self) -> DerivedOutputs:
        return self.builder.function.derived_outputs

    @property
    def _waiting_calls(self) -> Sequence[RemoteCall]:
        return cast("Sequence[RemoteCall]", self.waiting)

    @property
    def is_learning(self) -> bool:
        has_no_timing = self.builder.skips_trial and self.call_time.seconds is None
        return self.trials.is_running or has_no_timing

    def verdict_on(self, returned: ReturnedCall, awaits_trial: bool) -> CallVerdict:
        """Review a call, and hold it for a follow-up trial if it needs one."""
        if self.follow_ups.take_resend(returned.call):
            return CallVerdict.RESEND
        verdict = self.review.decide(returned, awaits_trial)
        return self.follow_ups.decide(returned) if verdict is CallVerdict.FOLLOW_UP else verdict

    def advance_trials(self) -> bool:
        """Continue the trials in the background; return whether one of them has ended."""
        has_follow_up_ended = self.follow_ups.advance()
        try:
            tested = self.trials.advance()
        except (ConfigurationError, EncodeError) as error:
            self._build_error = error
            return True
        if tested:
            self._archives.clear()
            self._store(tested)
            for note in tested.packed.notes:
                self._warn(note)
        return has_follow_up_ended or tested is not None

    def cancel_trials(self) -> None:
        self.trials.cancel()
        self.follow_ups.cancel()
        self._archives = [each for each in self._archives if not each.requirements.awaits_trial]

    def input_size(self, call: PoolCall, counted: set[str]) -> int:
        """Also count the call's separate values, and the files that its arguments name."""
        call = cast(RemoteCall, call)
        function = self.builder.function
        in_archive = self._archives[-1].files if self._archives else ()
        paths = {
            path for path in call.files if function.program.recorded_name(path) not in in_archive
        }
        paths |= call.extra_paths
        own_bytes = call.content_bytes() + function.derived_inputs.size_of(paths)
        return own_bytes + self._size_of_values(call, counted)

    def _size_of_values(self, call: RemoteCall, counted: set[str]) -> int:
        values = with_parts(value for value in call.values if value.name not in counted)
        new = [value for name, value in values.items() if name not in counted]
        counted.update(values)
        is_shared = self.builder.function.encoder.is_shared
        adds_files = any(is_shared(value) and value.size >= LARGE_VALUE_BYTES for value in new)
        attached = sum(value.size for value in new if not is_shared(value))
        return attached + (_WEIGHT_OF_SHARED_FILES if adds_files else 0)

    def is_named_by_calls(self, path: str) -> bool:
        return path in self.builder.function.encoder.use_counts

    def has_new_included_files(
        self, job: SpooledCall, requirements: Requirements, call: PoolCall
    ) -> bool:
        return self.builder.updates.has_new_included_files(
            job, requirements, cast(RemoteCall, call), self._earlier
        )

    def earlier_warnings(self, archive: str) -> list[str]:
        return self.builder.reports.stored(archive)

    def prepare_job(self, calls: Sequence[PoolCall]) -> tuple[PackedArchive, bytes]:
        """Return the archive and the input; raise ``ConfigurationError`` if the trial fails."""
        job_calls = cast("Sequence[RemoteCall]", calls)
        return self.builder.prepare_job(self.archive_for(job_calls), job_calls)

    def time_calls(self) -> None:
        """Measure how long a call takes, by running some of the waiting calls on this computer."""
        self.archive_for([self._waiting_calls[0]])
        if not self.call_time.was_tried:  # the archive was reused
            self.trials.time_calls(self._waiting_calls)

    def try_calls(self, calls: Sequence[PoolCall]) -> None:
        """Get an archive for *calls*.  If that takes a trial, it shows how long a call takes."""
        self.archive_for(cast("Sequence[RemoteCall]", calls))

    def archive_for(
        self, calls: Sequence[RemoteCall], others: Sequence[RemoteCall] = ()
    ) -> FunctionArchive:
        """Return an archive that can run *calls*; build one if necessary.

        A trial takes its sample from the waiting calls, or else from the *others*.
        """
        if self._build_error:
            raise self._build_error
        # This raises if the calls contain a password or another credential that must not be sent.
        self.builder.store.guard.check([*self.builder.function.credentials_in_calls.found.values()])
        lacks_files = self.builder.updates.lacks_returned_files
        outdated = [archive for archive in self._archives if lacks_files(archive, calls)]
        self._archives = [archive for archive in self._archives if archive not in outdated]
        for archive in self._archives:
            if archive.has_all_definitions():
                current = self._with_current_files(archive, calls)
                return self._with_current_needs(current)
        try:
            added = self._add_archive(calls, outdated[0] if outdated else None, others)
            return self._with_current_needs(added)
        except ConfigurationError as error:
            self._build_error = error
            raise

    def _with_current_needs(self, archive: FunctionArchive) -> FunctionArchive:
        """Return *archive*, or its replacement if calls have missed programs or variables."""
        has_programs = archive.requirements.programs == self.builder.programs.needs
        if has_programs and self.builder.variables.are_all_in(archive.requirements):
            return archive
        replacement = self.builder.repack(archive, archive.requirements)
        replacement.inherited = archive.inherited
        replacement.returned_count = archive.returned_count
        self._archives.remove(archive)
        self._store(replacement)
        return replacement

    def _with_current_files(
        self, archive: FunctionArchive, calls: Sequence[RemoteCall]
    ) -> FunctionArchive:
        """Return *archive*, or its replacement if the program has added or removed files."""
        if not self._follows_files or self.builder.updates.follow_files(archive, calls):
            return archive
        try:
            replacement = self._add_archive(calls, replaced=archive)
        except ConfigurationError as error:
            # The calls may not need those files, in which case the program is correct.
            self._follows_files = False
            archive.add_notes([notes.outdated_files(self.name, error)])
            return archive
        self._archives.remove(archive)
        return replacement

    def _add_archive(
        self,
        calls: Sequence[RemoteCall],
        replaced: FunctionArchive | None,
        others: Sequence[RemoteCall] = (),
    ) -> FunctionArchive:
        inherited = (replaced.inherited or replaced.requirements) if replaced else None
        archive = self._reload_archive() or self.trials.new_archive(
            calls,
            list(self._waiting_calls or others),
            inherited,
        )
        archive.inherited = inherited
        archive.returned_count = max(call.returned_before for call in calls)
        self._store(archive)
        return archive

    def _store(self, archive: FunctionArchive) -> None:
        self.builder.store.archives.add_function(archive.packed)
        archive.packed = replace(archive.packed, data=b"")  # it is on disk now: free the memory
        self._archives.append(archive)

    def _reload_archive(self) -> FunctionArchive | None:
        """Return the last archive of an earlier run, if it is valid.

        Only the first call of this method looks at earlier archives.
        """
        # A host notices that a call misses a file only if the archive lists it.
        stored = [] if self._earlier.changes.searches.has_found_new_file else self._earlier_archives
        self._earlier_archives = []
        archive = self.builder.reload(stored[-1]) if stored else None
        return archive if archive and archive.has_all_definitions() else None


def _is_named_by_call(file: LargeFile) -> bool:
    return file.is_of_call and not is_for_values(file.name)
