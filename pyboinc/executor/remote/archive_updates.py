"""Decides whether a function's archive still has the files that its calls need.

After the archive is packed, calls may return files, and the program may add or remove some.  Small
additions are attached to each job.  Any other change requires a new archive.

The *included* files are those that match the setting ``include``, or a pattern that was derived
from the trial's inputs.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.executor.cache.result_matcher import ReusePolicy
from pyboinc.executor.call_reads import first_change, state_of, without_kind
from pyboinc.executor.remote.logical_clock import next_moment
from pyboinc.executor.remote.needs import Needs
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.include_matches import IncludeMatches
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.patterns.output_settings import declared_outputs
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.results.host_reports import HostReports
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.reuse.record import ReadKind
from pyboinc.slave.calls.files.output_patterns import matches_outputs
from pyboinc.utils.filesystem import disk

_MAX_ADDED_BYTES = 1 << 20
"""The most new data to attach to each job.  A new archive would cost a trial and a download."""


@dataclass
class ArchiveUpdates:
    """Compares a function's archives with the current state of its input files."""

    needs: Needs
    settings: Settings
    included: IncludeMatches
    reports: HostReports

    def __post_init__(self) -> None:
        self.function = self.needs.function
        self.program = self.needs.program

    def lacks_returned_files(self, archive: FunctionArchive, calls: Sequence[RemoteCall]) -> bool:
        """Whether *calls* may need files that were returned after *archive* was made."""
        returned_count = max(call.returned_before for call in calls)
        if returned_count <= archive.returned_count:
            return False
        archive.returned_count = returned_count
        if self._has_stale_listing(archive.requirements):
            return True
        return not set(self.included.search()).issubset(archive.requirements.included_files)

    def _has_stale_listing(self, requirements: Requirements) -> bool:
        """Whether a directory listing or glob result from the trial may be out of date."""
        directory = self.program.job_directory
        for read, state in requirements.reads.items():
            # Later calls may glob for other declared outputs, which only a new trial can reveal.
            # Undeclared outputs need no trial, because a call that misses one is resubmitted.
            if read.kind is ReadKind.MATCHES and requirements.outputs:
                return True
            if state_of(read, directory) != state:
                is_file = read.kind is ReadKind.PATH and Path(directory, read.name).is_file()
                if not is_file:  # a changed file is sent with each job instead
                    return True
        return False

    def follow_files(self, archive: FunctionArchive, calls: Sequence[RemoteCall]) -> bool:
        """Update ``archive.added_files`` with the included files created since it was packed.

        Return False if *calls* need a new archive instead.
        """
        submitted_at = max(call.submitted_at for call in calls)
        if submitted_at < archive.checked_at:
            return True
        moment = next_moment()
        try:
            included = self.included.for_call(submitted_at)
        except ConfigurationError:
            return False  # building an archive reports that

        program = self.program
        written_by_trials = self.needs.known.written_by_trials
        added = {
            name
            for name in included - archive.files - program.sources.keys()
            if program.path_for(name) not in written_by_trials
            and program.path_for(name) not in RETURNED_PATHS  # those lead to a new archive
        }
        if self._has_removed_file(archive) or (added and not self._can_add(archive, added)):
            return False
        archive.added_files = added
        archive.checked_at = moment
        return True

    def _has_removed_file(self, archive: FunctionArchive) -> bool:
        """Whether a file in *archive* was deleted, unless only some calls' arguments name it."""
        needed_by_all = {
            *archive.requirements.included_files,
            *(archive.inherited or Requirements()).paths,
        }
        named_by_arguments = self.function.encoder.use_counts
        written_by_trials = self.needs.known.written_by_trials
        paths = {name: self.program.path_for(name) for name in archive.files}
        return any(
            path not in named_by_arguments or name in needed_by_all
            for name, path in paths.items()
            if not os.path.isfile(path) and path not in written_by_trials
        )

    def _can_add(self, archive: FunctionArchive, names: set[str]) -> bool:
        """Whether the files *names* can be attached to each job, avoiding a new archive."""
        reads = without_kind(archive.requirements.reads, ReadKind.COMMAND_DIRECTORY)
        paths = [Path(self.program.path_for(name)) for name in names]
        # Only an archive records which files are executable, and what the first call's directory
        # searches have found.  If such a search would now find something else, a later run could
        # not reuse the results, so a new archive is needed.
        searches = {
            read: state
            for read, state in reads.items()
            if read.kind is not ReadKind.PATH or read.name not in archive.files
        }
        return (
            sum(map(disk.size_of, paths)) <= _MAX_ADDED_BYTES
            and not any(os.access(path, os.X_OK) for path in paths)
            and not first_change(searches, self.program.job_directory, {})
        )

    def has_new_included_files(
        self,
        job: SpooledCall,
        requirements: Requirements,
        call: RemoteCall,
        policy: ReusePolicy,
    ) -> bool:
        """Whether *call* would now get included files that its *job* of an earlier run did not.

        If so, the cached result of that job cannot be reused.
        """
        try:
            included = self.included.named_for_call(call.submitted_at)
        except ConfigurationError:
            return False  # building an archive reports that
        roots = self.program.output_roots
        outputs = declared_outputs(self.settings, self.program.job_directory)
        has_missed = self.reports.doubts_about(job.bundle).may_lack_inputs
        # Unlike a resumed run, a new run starts with all the files that the previous one created.
        # A subprocess might read them, and its reads cannot be observed.
        may_find_later_files = requirements.starts_program and not policy.run.resumable

        def is_new_input(name: str) -> bool:
            """Whether the file *name*, which the earlier job lacked, could change the result."""
            path = self.program.path_for(name)
            if not matches_outputs(path, roots, outputs):
                if has_missed:
                    return True
                if not requirements.included_files:
                    # Users usually add `include` to fix failed calls, so other results stay valid.
                    return False
                is_later = policy.earlier.stored.was_for_other_calls(
                    name, job, self.function.version
                )
                return may_find_later_files or not is_later
            # The file is another call's output.  It counts if it was returned before this call was
            # submitted, and the earlier job either missed an input, or is older than the file's.
            # Cached results arrive early, so an older job may have overlapped with this one.
            return RETURNED_PATHS.is_among_first(call.returned_before, path) and (
                has_missed or RETURNED_PATHS.first_job_of(path) > job.sequence
            )

        return any(map(is_new_input, included - requirements.paths.keys()))
