"""Builds the input of a job or a sandboxed trial: its calls, options and directories."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain, filterfalse, islice

from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError, EncodeError
from pyboinc.executor.program_calls import PoolCall
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.file_requests import FileRequests
from pyboinc.executor.remote.logical_clock import next_moment
from pyboinc.executor.remote.needs import Needs
from pyboinc.executor.remote.packing.function_archive import FunctionArchive, PreparedJob
from pyboinc.executor.remote.packing.outlines import Outlines, max_files
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.packing.value_packer import ValuePacker
from pyboinc.executor.remote.patterns.output_directories import MAX_DIRECTORIES, OutputDirectories
from pyboinc.executor.remote.patterns.output_settings import declared_outputs
from pyboinc.executor.remote.program.imported_files import is_directory
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobs.backend_api import Hosts
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.master.caller import program_arguments
from pyboinc.reuse.os_hooks import all_variable_names
from pyboinc.shipping.archive.credential_guard import CredentialGuard
from pyboinc.slave.calls.files.call_files import directory_attachments, limit_attachments
from pyboinc.slave.calls.files.input_files import FILE_PREFIX
from pyboinc.slave.calls.files.output_patterns import covers
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.observers.hashed_names import hash_of_name
from pyboinc.slave.calls.observers.unsent_files import MAX_LOCAL_FILES
from pyboinc.slave.calls.observers.unsent_variables import COMMAND_LINE, UNSENT_VARIABLES_ATTACHMENT
from pyboinc.slave.calls.overrun_watch import overrun_attachments

_MAX_HEADERS = 100  # the most returned files for which a job gets a header
_MAX_EXISTING = 2_000  # the most directories of the user's that a job creates
_OVERRUN_FACTOR = 4  # a host that is merely slower than this computer should finish its job

# A shorter job is not worth splitting, because new jobs take time to reach a host.
_MIN_SECONDS_ON_A_PROJECT = 60.0
_MIN_SECONDS_NEARBY = 10.0


@dataclass
class JobInputs:
    """Prepares the jobs of one function, for hosts or for a trial's sandbox."""

    needs: Needs
    settings: Settings
    hosts: Hosts
    guard: CredentialGuard
    directory: JobDirectory
    requests: FileRequests
    packer: ValuePacker

    def __post_init__(self) -> None:
        self.function = self.needs.function
        self.program = self.needs.program
        self._outlines = Outlines(self.requests, self._is_made_by_calls)
        self._existing: list[str] = []
        self._searched_at = 0

    @property
    def has_quorum(self) -> bool:
        return self.settings.limits.quorum > 1

    @property
    def returns_messages(self) -> bool:
        """Whether calls return what they print and log.  Timestamps would break a quorum."""
        return not self.has_quorum and not self.hosts.are_simulated

    def have_outline(self, requirements: Requirements) -> bool:
        """Whether jobs get an *outline*: a list of unsent files, whose use the host then watches.

        They need one if calls may read files that no trial has seen.  But not every host can use
        one, so the hosts of a quorum would disagree.
        """
        has_unseen_reads = (
            requirements.trial.is_incomplete
            or requirements.starts_program
            or requirements.reads_in_c_code
        )
        return has_unseen_reads and self.needs.rules.reveals_names and not self.has_quorum

    def names_with_placeholders(self, requirements: Requirements) -> set[str]:
        """Return the files that an outline is sure to list, unless they are sent."""
        if not self.have_outline(requirements):
            return set()
        return set(islice(self.requests.list_available(requirements), max_files(requirements)))

    def for_hosts(
        self,
        archive: FunctionArchive,
        calls: Sequence[RemoteCall],
        seconds_per_call: float | None,
    ) -> PreparedJob:
        """Return a job that stops early if its calls take far more than *seconds_per_call*."""
        options = self._options_for_hosts(archive, calls)
        seconds = overrun_seconds(self.settings, self.hosts, calls, seconds_per_call)
        attachments = {**overrun_attachments(seconds), **_unsent_variables(archive)}
        if self.have_outline(archive.requirements):
            outline = self._outlines.for_job(archive, calls)
            attachments |= outline.as_attachments()
            options = options._replace(must_watch=self._likely_inputs(archive, outline.names))
        job = self._with_possible_outputs(archive, calls, options, attachments)
        return job.with_notes(self._outlines.take_notes())

    def _likely_inputs(self, archive: FunctionArchive, unsent: Sequence[str]) -> Sequence[str]:
        """Return ``include`` patterns for the *unsent* files that C code is expected to read."""
        requirements = archive.requirements
        if not requirements.reads_in_c_code:
            return ()
        patterns = {
            notes.include_pattern(self.function, name)
            for pattern in requirements.input_patterns
            for name in unsent
            if covers(pattern, name)
        }
        return sorted(patterns) or ()

    def _with_possible_outputs(
        self,
        archive: FunctionArchive,
        calls: Sequence[RemoteCall],
        options: JobOptions,
        attachments: Mapping[str, bytes],
    ) -> PreparedJob:
        """Prepare a job that also has the named files which may be old outputs, if it can."""
        possible_outputs = archive.possible_outputs(calls) or ()
        try:
            with_all_files = options._replace(possible_outputs=possible_outputs)
            return self._prepare(archive, calls, with_all_files, attachments)
        except (ConfigurationError, EncodeError) as error:
            if not possible_outputs:
                raise
            # One has a credential or is too large, but the calls may well not need it.
            job = self._prepare(archive, calls, options, attachments)
            return job.with_notes([notes.unsendable_argument_files(self.function.name, error)])

    def _options_for_hosts(
        self, archive: FunctionArchive, calls: Sequence[RemoteCall]
    ) -> JobOptions:
        """Return the options that tell a host what to observe and to return for *calls*."""
        requirements = archive.requirements
        is_incomplete = requirements.trial.is_incomplete
        options = self._options(archive)._replace(
            headers=self._headers_for(calls),
            shared_directories=tuple(self.needs.outputs.shared_directories),
            required_paths=tuple(self.needs.outputs.required_paths),
            shared_paths=self.needs.shared_paths,
            starts_program=requirements.starts_program or (is_incomplete and self.has_quorum),
            is_trial_incomplete=is_incomplete,
            optional_programs=sorted(set(self.settings.optional_programs)) or (),
            has_quorum=self.has_quorum,
            only=self._stable_patterns(archive),
        )
        if self.needs.rules.reveals_names:
            directories = self.requests.directories.for_outputs()
            options = options._replace(
                work_directories=[*map(self.program.name_of, directories)],
                stops_at_miss=not self.hosts.are_simulated,  # stopping depends on real time
            )
            if not is_incomplete:
                options = options._replace(known_outputs=tuple(self.needs.outputs.patterns))
        if self.returns_messages:
            timed = tuple(index for index, call in enumerate(calls) if call.seconds_here)
            options = options._replace(reports=True, loggers=self.function.loggers, timed=timed)
        return options

    def _stable_patterns(self, archive: FunctionArchive) -> list[str] | None:
        """Return the only patterns that a job with a quorum may return; None for no limit."""
        requirements = archive.requirements
        derived = self.needs.outputs
        if not (self.has_quorum and requirements.returns_any_file):
            return None
        takes_any_file = requirements.placement_rules.places_without_pattern
        if requirements.trial.is_incomplete and takes_any_file and not derived.is_disputed:
            return None  # the server finds out on which files the hosts agree
        return [pattern for pattern in derived.patterns if pattern not in derived.varying]

    def for_trial(
        self,
        archive: FunctionArchive,
        calls: Sequence[RemoteCall],
        files: Mapping[str, bytes] = {},
    ) -> PreparedJob:
        """Return a job that reports all that its calls do, and also begins with these *files*."""
        options = self._options(archive)._replace(
            skipped=(), reports=True, loggers=self.function.loggers, is_trial=True
        )
        attachments = {FILE_PREFIX + name: content for name, content in files.items()}
        return self._prepare(archive, calls, options, attachments)

    def _options(self, archive: FunctionArchive) -> JobOptions:
        derived = self.needs.outputs
        return JobOptions(
            returns_any_file=archive.requirements.returns_any_file,
            skipped=tuple(derived.skipped),
            starts_program=archive.requirements.starts_program,
        )

    def _headers_for(self, calls: Sequence[RemoteCall]) -> dict[str, str]:
        """Return the header with which a host creates each file that calls append to.

        These are the files that all calls share, and recently returned ones that resemble them.
        """
        derived = self.needs.outputs
        common = {name: derived.headers[name] for name in derived.common}
        if not any(derived.headers.values()):
            return common
        paths = RETURNED_PATHS.latest_of_first(max(call.returned_before for call in calls))
        names = map(self.program.name_of, filter(os.path.isfile, paths[-_MAX_HEADERS:]))
        similar = {name: header for name in names if (header := derived.header_for(name))}
        return similar | common

    def _prepare(
        self,
        archive: FunctionArchive,
        calls: Sequence[RemoteCall],
        options: JobOptions,
        attachments: Mapping[str, bytes],
    ) -> PreparedJob:
        known = self.needs.known
        submitted_at = max(call.submitted_at for call in calls)
        for_outputs = self._output_directories.for_call(submitted_at, known.outputs.directories)
        directories = {path for call in calls for path in call.extra_paths}.union(for_outputs)
        if self.needs.rules.reveals_names:
            # A host searches them all after each call, which would slow quick calls down.
            count = _MAX_EXISTING if archive.requirements.trial.is_incomplete else MAX_DIRECTORIES
            directories.update(self._existing_directories(submitted_at)[:count])
        directories = set(filter(os.path.isdir, directories - known.written_by_trials))
        names = sorted(map(self.program.name_of, directories))

        all_attachments = {
            **directory_attachments(names),
            **limit_attachments(self.directory.run_record.max_output),
            **attachments,
        }
        return archive.prepare_job(calls, self.guard, self.packer, options, all_attachments)

    def _existing_directories(self, submitted_at: int) -> list[str]:
        """Return the directories in the work directories, except those that the calls create."""
        if submitted_at > self._searched_at:
            self._searched_at = next_moment()
            roots = self.requests.directories.for_outputs()
            entries = islice(self.requests.directories.walk(roots), MAX_LOCAL_FILES)
            paths = chain(roots, (entry.path for entry in entries if is_directory(entry)))
            self._existing = [*islice(filterfalse(self._is_made_by_calls, paths), _MAX_EXISTING)]
        return self._existing

    def _is_made_by_calls(self, path: str) -> bool:
        """Whether calls create the directory *path*; ``copytree`` would fail if it existed."""
        if maker := self.directory.writers.get(f"{path}/"):
            return maker == self.function.name
        # Earlier releases did not record the function.
        return bool(self.directory.creators.get(path))

    @cached_property
    def _output_directories(self) -> OutputDirectories:
        outputs = declared_outputs(self.settings, self.program.job_directory)
        return OutputDirectories(self.program.output_roots, outputs, self.function.directories)


def _unsent_variables(archive: FunctionArchive) -> dict[str, bytes]:
    """Return the attachment that lets a host notice a variable that it lacks."""
    requirements = archive.requirements
    names = [name for name in all_variable_names() if not name.startswith("PYBOINC_")]
    may_need_arguments = requirements.trial.is_incomplete and not requirements.sends_arguments
    if may_need_arguments and program_arguments():
        names.append(COMMAND_LINE)
    return {UNSENT_VARIABLES_ATTACHMENT: b"".join(sorted(map(hash_of_name, names)))}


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
