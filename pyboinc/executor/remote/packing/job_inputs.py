"""Puts together the input of a job or a sandboxed trial: its calls, options and directories."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from pyboinc.archive.credential_guard import CredentialGuard
from pyboinc.backends import Hosts
from pyboinc.config import Settings
from pyboinc.executor.program_calls import PoolCall
from pyboinc.executor.remote.packing.archive_for_volunteers import PreparedJob, VolunteerArchive
from pyboinc.executor.remote.patterns.output_directories import OutputDirectories
from pyboinc.executor.remote.patterns.output_settings import declared_outputs
from pyboinc.executor.remote.program.function_for_volunteers import (
    FunctionForVolunteers,
    VolunteerCall,
)
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.slave.calls.call_files import directory_attachments, limit_attachments
from pyboinc.slave.calls.call_runner import FILE_PREFIX
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.overrun_watch import overrun_attachments

_MAX_HEADERS = 100
_OVERRUN_FACTOR = 4  # a host that is merely slower than this computer should finish its job

# A shorter job is not worth splitting, because new jobs take time to reach a host.
_MIN_SECONDS_ON_A_PROJECT = 60.0
_MIN_SECONDS_NEARBY = 10.0


@dataclass
class JobInputs:
    """Prepares the jobs of *function*, whose outputs may have *max_output* bytes."""

    function: FunctionForVolunteers
    settings: Settings
    hosts: Hosts
    guard: CredentialGuard
    max_output: int
    written_by_trials: set[str] = field(default_factory=set)
    """What trials have left among the real files.  Their calls must not find it on a host."""

    @property
    def has_quorum(self) -> bool:
        return self.settings.limits.quorum > 1

    @property
    def returns_messages(self) -> bool:
        """Messages often tell the time, which would keep two outputs from agreeing."""
        return not self.has_quorum and not self.hosts.are_simulated

    def for_hosts(
        self,
        archive: VolunteerArchive,
        calls: Sequence[VolunteerCall],
        seconds_per_call: float | None,
    ) -> PreparedJob:
        """Return a job that stops early if its calls take far more than *seconds_per_call*."""
        derived = self.function.derived_outputs
        options = self._options(archive)._replace(
            headers=self._headers_for(calls), shared_directories=derived.shared_directories or ()
        )
        if self.has_quorum and options.returns_any_file:
            stable = [pattern for pattern in derived.patterns if pattern not in derived.varying]
            options = options._replace(only=stable)
        if self.returns_messages:
            options = options._replace(reports=True, loggers=self.function.loggers)
        seconds = overrun_seconds(self.settings, self.hosts, calls, seconds_per_call)
        return self._prepare(archive, calls, options, overrun_attachments(seconds))

    def for_trial(
        self,
        archive: VolunteerArchive,
        calls: Sequence[VolunteerCall],
        files: Mapping[str, bytes] = {},
    ) -> PreparedJob:
        """Return a job that reports all that its calls do, and also begins with these *files*."""
        options = self._options(archive)._replace(
            skipped=(),
            reports=True,
            loggers=self.function.loggers,
            is_trial=True,
        )
        attachments = {FILE_PREFIX + name: content for name, content in files.items()}
        return self._prepare(archive, calls, options, attachments)

    def _options(self, archive: VolunteerArchive) -> JobOptions:
        derived = self.function.derived_outputs
        return JobOptions(
            returns_any_file=archive.needs.returns_any_file,
            skipped=derived.skipped or (),
            starts_program=archive.needs.starts_program,
        )

    def _headers_for(self, calls: Sequence[VolunteerCall]) -> dict[str, str]:
        """Add the returned files that are like one with a header, or *calls* would miss them."""
        derived = self.function.derived_outputs
        common = {name: derived.headers[name] for name in derived.common}
        if not any(derived.headers.values()):
            return common
        paths = RETURNED_PATHS.latest_of_first(max(call.returned_before for call in calls))
        names = map(self.function.program.name_of, filter(os.path.isfile, paths[-_MAX_HEADERS:]))
        similar = {name: header for name in names if (header := derived.header_for(name))}
        return similar | common

    def _prepare(
        self,
        archive: VolunteerArchive,
        calls: Sequence[VolunteerCall],
        options: JobOptions,
        attachments: Mapping[str, bytes],
    ) -> PreparedJob:
        existing = self._existing_directories.for_call(max(call.submitted_at for call in calls))
        directories = {*existing, *(path for call in calls for path in call.extra_paths)}
        directories = set(filter(os.path.isdir, directories - self.written_by_trials))
        names = sorted(map(self.function.program.name_of, directories))
        all_attachments = {**directory_attachments(names), **limit_attachments(self.max_output)}
        return archive.prepare_job(calls, self.guard, options, {**all_attachments, **attachments})

    @cached_property
    def _existing_directories(self) -> OutputDirectories:
        function = self.function
        outputs = declared_outputs(self.settings, function.program.job_directory)
        return OutputDirectories(
            function.program.output_roots, outputs, function.derived_outputs, function.directories
        )


def overrun_seconds(
    settings: Settings, hosts: Hosts, calls: Sequence[PoolCall], seconds_per_call: float | None
) -> float | None:
    """Return after how long a job of *calls* stops early, or None if it must run all of them.

    A job's size follows from the duration of a few calls.  If the others are much slower, one host
    would work through them while the rest are idle.  The calls that it leaves get new jobs.
    """
    # Where a job stops depends on its host's speed.  Two instances would not agree, and a
    # simulation would not be repeatable.
    if settings.limits.quorum > 1 or hosts.are_simulated:
        return None
    has_chunksize = calls[0].chunk is not None
    if has_chunksize or len(calls) == 1 or seconds_per_call is None:
        return None
    minimum = _MIN_SECONDS_NEARBY if hosts.are_nearby else _MIN_SECONDS_ON_A_PROJECT
    return max(minimum, _OVERRUN_FACTOR * len(calls) * seconds_per_call)
