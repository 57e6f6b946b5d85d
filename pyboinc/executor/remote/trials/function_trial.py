"""Finds out by experiment what a function needs on hosts, and tests its archive.

The source of a function does not show which files or environment variables it needs.  So its first
call runs twice.  The local run shows what the call reads and writes, and the sandbox has only the
archive.  As long as the results differ, more is added to the archive's requirements.  Then a sample
of the other calls is compared in the same way.

That can take minutes, so the first local run is a *probe*, which is interrupted after seconds.
:meth:`FunctionTrial.draft` makes an untested archive from it, with which hosts can start.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from pyboinc.errors import ConfigurationError
from pyboinc.executor.call_reads import Dependency
from pyboinc.executor.local.trial_options import IMPORT_ONLY
from pyboinc.executor.named_directories import own_directories_of
from pyboinc.executor.paths_in_text import home_directory
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.requirements import Requirements, TrialState
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.program.unsendable_objects import explain_shared_object
from pyboinc.executor.remote.trials import trial_files, trial_notes
from pyboinc.executor.remote.trials.background import suspend
from pyboinc.executor.remote.trials.candidates import candidate_requirements, with_inherited
from pyboinc.executor.remote.trials.causes import explain_problem
from pyboinc.executor.remote.trials.comparison import CallComparer, CallComparison, TriedCalls
from pyboinc.executor.remote.trials.early_sandbox import EarlySandbox
from pyboinc.executor.remote.trials.input_trials import (
    describe_unobserved_inputs,
    observe_inputs,
    with_common_inputs,
)
from pyboinc.executor.remote.trials.launcher import (
    SAMPLE_SECONDS,
    OutOfMemory,
    Trial,
    TrialPair,
    time_limit,
)
from pyboinc.executor.remote.trials.output_trials import OutputTrials
from pyboinc.executor.remote.trials.program_trials import programs_named_in, try_without_programs
from pyboinc.executor.remote.trials.trial_files import MissingFiles
from pyboinc.executor.remote.trials.unsent_paths import UnsentPaths
from pyboinc.reuse.record import ReadKind
from pyboinc.shipping.analysis.job_files import ArchiveTooLarge

MAX_WAIT_SECONDS = 10
"""How long hosts wait for a trial of slow calls."""

PROBE_SECONDS = 4
"""The time limit of a probe.  Two fit into the wait: those of the first and of the last call."""

_MAX_SAMPLE_SIZE = 32

_HOME = Dependency(ReadKind.ENVIRONMENT, "HOME")


@dataclass
class FunctionTrial:
    """A trial of *first_call* and a sample of *other_calls*, which finds a function's archive.

    *pack* makes an archive, and *repack* a replacement for one.

    If the archive replaces another, that one's requirements are *inherited*, since later calls may
    still need them.
    """

    pack: Callable[[Requirements], FunctionArchive]
    repack: Callable[[FunctionArchive, Requirements], FunctionArchive]
    comparer: CallComparer
    outputs: OutputTrials
    first_call: RemoteCall
    other_calls: Sequence[RemoteCall]
    inherited: Requirements | None = None
    has_sent_jobs: bool = False
    local_runs: dict[RemoteCall, Trial] = field(default_factory=dict, init=False)
    """The latest local run that began with each call."""
    _deadline: float = field(
        init=False, default_factory=lambda: time.monotonic() + MAX_WAIT_SECONDS
    )

    def __post_init__(self) -> None:
        self.context = self.comparer.context
        self.needs = self.context.needs
        self.function = self.context.function
        self.definitions = self.function.definitions
        self.hosts = self.context.hosts
        self.launcher = self.comparer.launcher
        self._paths = UnsentPaths(self.comparer)

    def should_start_hosts(self) -> bool:
        """Whether hosts have waited long enough.  A trial of quick calls ends soon in any case."""
        return self.launcher.has_slow_calls and time.monotonic() >= self._deadline

    def run(self) -> FunctionArchive:
        """Return a tested archive; raise ``ConfigurationError`` if the calls pass with none."""
        try:
            return self._with_adjusted_contents(self._run)
        except OutOfMemory:
            archive = self.draft()
            archive.add_notes([trial_notes.out_of_memory(self.function.name)])
            return archive

    def probe(self) -> None:
        """Run only the beginning of the first and the last call, for :meth:`draft`."""
        with suppress(OutOfMemory):  # a draft is made from whatever has been seen
            self._probe_last_call(self._probe(self.first_call))

    def draft(self, state: TrialState = TrialState.SKIPPED) -> FunctionArchive:
        """Return an untested archive with what the local runs so far have read."""
        return self._with_adjusted_contents(partial(self._draft, state))

    def _with_adjusted_contents(self, build: Callable[[], FunctionArchive]) -> FunctionArchive:
        """Call *build*, and again after each error that other contents of the archive may cure."""
        while True:
            try:
                return build()
            except ConfigurationError as error:
                # A manager's proxy can be pickled, but its token looks like a credential, and a job
                # crashes when it loads one.  Neither error tells the user what to do.
                if explanation := explain_shared_object(self.function.sent_values()):
                    raise self._refusal(explanation) from error
                if not (self.hosts.are_managed and self._adjust_contents(error)):
                    raise

    def _adjust_contents(self, error: ConfigurationError) -> bool:
        """Change what a lab gets after *error*; return whether another attempt may succeed."""
        if isinstance(error, ArchiveTooLarge):
            return self.function.late_files.leave_out()
        # Compiled modules rule out hosts of other platforms, so they are the last resort.
        return self.function.late_files.add_compiled_files()

    def _refusal(self, problem: str) -> ConfigurationError:
        return ConfigurationError(notes.refusal(self.hosts, problem, self.has_sent_jobs))

    # The untested archive.

    def _draft(self, state: TrialState) -> FunctionArchive:
        first_run = self.local_runs.get(self.first_call)
        requirements = next(iter(self._candidates(first_run)))
        archive = self.pack(replace(requirements, trial=state))
        if tried := [self._untested(archive, [call], run) for call, run in self.local_runs.items()]:
            self.outputs.learn_from_local_runs(archive, tried)
            archive = self._with_derived_inputs(archive, tried)
        if self.context.settings.gpus:
            imported = self.comparer.run_with_option(archive, [self.first_call], IMPORT_ONLY)
            archive = self._with_imported_variables(archive, imported)
        return archive

    def _untested(
        self, archive: FunctionArchive, calls: Sequence[RemoteCall], local: Trial
    ) -> TriedCalls:
        """Return a comparison without a sandbox, assuming that *calls* need all that they read."""
        positions = range(len(calls))
        read = (trial_files.data_files_read(self.needs, local, position) for position in positions)
        unneeded = archive.names_sent(calls) | trial_files.written_unread(self.function, local)
        supplied = MissingFiles([names - unneeded for names in read], listed=frozenset())
        trials = TrialPair(self.function.name, local, Trial.empty())
        return TriedCalls(calls, CallComparison(trials, problem=None, supplied=supplied))

    # The tested archive.

    def _run(self) -> FunctionArchive:
        archive, first = self._try_first_call()
        tried = [TriedCalls([self.first_call], first)]
        if not first.problem and (sample := self._try_sample(archive, first.trials.local)):
            tried.append(sample)

        hints = list(trial_notes.about_dates(self.context, archive, first.trials.local))
        if tried[-1].comparison.problem:
            raise self._refusal(explain_problem(archive, tried[-1], self.context.reports, hints))
        if problem := self.outputs.learn_from(archive, tried):
            raise self._refusal(problem)

        archive = self._with_derived_inputs(archive, tried)
        archive = self._with_imported_variables(archive, first.trials.remote)
        if not self.hosts.are_simulated:  # those have all of this computer's programs
            sandbox = first.trials.remote
            found = *sandbox.found_programs, *sandbox.found_by_imports
            self.needs.add(self.context.programs.observe_commands(found))
            required, warnings = try_without_programs(self.comparer, archive, tried[0])
            self.needs.add(required)
            hints += warnings
        if not archive.meets_needs():
            archive = self.repack(archive, archive.requirements)

        if not all(self.launcher.is_complete(run) for run in self.local_runs.values()):
            # No result shows whether the settings of packages matter, so they are sent in any case.
            self.definitions.add_package_settings(first.trials.portable_package_settings())
            cut_short = replace(archive.requirements, trial=TrialState.CUT_SHORT)
            archive = self.repack(archive, cut_short)

        archive.add_notes(trial_notes.about(self.comparer, archive, tried, len(self.other_calls)))
        archive.add_notes([*hints, *self._paths.notes])
        return archive

    def _try_first_call(self) -> tuple[FunctionArchive, CallComparison]:
        """Grow an archive until the first call has the same outcome with it as locally."""
        calls = [self.first_call]
        definitions = self.definitions
        guess = partial(self.pack, self.inherited or self.context.minimal_requirements())
        supplied = MissingFiles.none()
        requirements = self.context.minimal_requirements()

        def attempt(requirements: Requirements) -> tuple[FunctionArchive, CallComparison]:
            nonlocal supplied
            archive = self.pack(requirements)
            comparison = self.comparer.compare(archive, local, calls, early)
            self.needs.add(comparison.observation_of(calls))
            supplied = supplied.joined(comparison.supplied)
            return archive, comparison._replace(supplied=supplied)

        def attempt_candidates() -> tuple[FunctionArchive, CallComparison]:
            """Attempt ever larger requirements, until the call passes or none is left."""
            nonlocal requirements, supplied
            supplied = MissingFiles.none()
            for requirements in self._candidates(local):
                archive, comparison = attempt(requirements)
                if not comparison.problem:
                    break
            return archive, comparison

        with self.comparer.early_sandbox(calls, guess) as early:
            local = self._run_first_call(early)
            if local.output.results:  # empty if the call was killed
                definitions.allow_classes_in(local.output.results[0])
            archive, comparison = self._paths.compare(calls, attempt_candidates)

            # The program may have changed variables of installed packages.  Send those that differ.
            while comparison.problem and definitions.add_package_settings(
                comparison.trials.differing_package_settings()
            ):
                archive, comparison = attempt(requirements)

            # A directory is not sent just because a command names it, but hosts may share it.
            if comparison.problem and requirements.starts_program and _HOME in requirements.reads:
                with_home, retried = attempt(replace(requirements, home="", shares_home=True))
                if _passes_with_shared_home(retried):
                    return with_home, retried
            return self._paths.retry_with_shared_disk(archive, comparison, attempt_candidates)

    def _run_first_call(self, early: EarlySandbox) -> Trial:
        """Run the first call locally.  If a probe shows that it is slow, let hosts start first."""
        if not self.hosts.are_simulated:  # a simulation must not depend on real time
            probe = self._probe(self.first_call, early)
            if not probe.was_cut_short:
                return probe
            self._probe_last_call(probe)
            self._deadline = time.monotonic()  # hosts need not wait any longer
            suspend()
        return self._run_locally([self.first_call], early)

    def _probe(self, call: RemoteCall, early: EarlySandbox | None = None) -> Trial:
        with time_limit(PROBE_SECONDS):
            return self._run_locally([call], early)

    def _probe_last_call(self, first_run: Trial) -> None:
        """Probe a second call, which shows which files are common to all calls."""
        if trial_files.uses_files(self.function, first_run):
            for call in self._sample(1):
                self._probe(call)

    def _run_locally(self, calls: Sequence[RemoteCall], early: EarlySandbox | None) -> Trial:
        local = self.comparer.run_locally(calls, beside=early)
        self.local_runs[calls[0]] = local
        self.needs.add(self.context.programs.observe_commands(programs_named_in(local)))
        return local

    def _try_sample(self, archive: FunctionArchive, first_run: Trial) -> TriedCalls | None:
        """Try the other calls that there is time for; if files are used, at least the last one."""
        count = int(SAMPLE_SECONDS / max(first_run.seconds, 0.01))
        is_only_for_files = not count or self.hosts.are_simulated
        if is_only_for_files:
            has_outputs = bool(archive.requirements.outputs)
            count = 1 if has_outputs or trial_files.uses_files(self.function, first_run) else 0
        if not (calls := self._sample(count)):
            return None

        # What the first call was given goes into the archive in the end, so these have it too.
        with_common = [calls[0].with_paths(self.first_call.extra_paths), *calls[1:]]
        with self.comparer.early_sandbox(with_common, lambda: archive) as early:
            local = self._run_locally(calls, None if first_run.was_cut_short else early)
            if is_only_for_files and (
                local.was_cut_short or not self._uses_other_files(archive, calls)
            ):
                return self._untested(archive, calls, local)

            def attempt() -> tuple[FunctionArchive, CallComparison]:
                return archive, self.comparer.compare(archive, local, with_common, early)

            _, comparison = self._paths.compare(with_common, attempt)
            _, comparison = self._paths.retry_with_shared_disk(archive, comparison, attempt)
        self.needs.add(comparison.observation_of(calls))
        return TriedCalls(calls, comparison)

    def _uses_other_files(self, archive: FunctionArchive, calls: Sequence[RemoteCall]) -> bool:
        """Whether the local run of *calls* has written files, or read any that they would lack."""
        local = self.local_runs[calls[0]]
        read = trial_files.data_files_read(self.needs, local, position=0)
        unsent = read - archive.names_sent(calls)
        written = trial_files.paths_written(self.function, local)
        return bool(unsent or written or archive.requirements.outputs)

    def _sample(self, count: int) -> list[RemoteCall]:
        return [call for call in sample(self.other_calls, count) if call is not self.first_call]

    # Packing.

    def _candidates(self, local: Trial | None) -> Iterable[Requirements]:
        """Return growing guesses at the requirements, given the first call's *local* run."""
        candidates: Iterable[Requirements] = [self.context.minimal_requirements()]
        if local:
            candidates = candidate_requirements(self.context, self.first_call, local)
        if inherited := self.inherited:
            return (with_inherited(self.function, guess, inherited) for guess in candidates)
        return candidates

    def _with_derived_inputs(
        self, archive: FunctionArchive, tried: Sequence[TriedCalls]
    ) -> FunctionArchive:
        """Derive patterns from the *tried* calls; return an archive with their inputs."""
        self.needs.add(observe_inputs(archive, tried))
        requirements = with_common_inputs(archive, tried)
        if problem := describe_unobserved_inputs(archive, tried, requirements, self.context.jobs):
            raise self._refusal(problem)

        before = archive.requirements
        if (
            requirements.reads == before.reads
            and requirements.input_patterns == before.input_patterns
            and requirements.reads_in_c_code == before.reads_in_c_code
        ):
            archive.requirements = requirements
            return archive
        return self.repack(archive, requirements)

    def _with_imported_variables(self, archive: FunctionArchive, sandbox: Trial) -> FunctionArchive:
        """Return an archive whose GPU jobs compute the variables that the import sets."""
        imported = list(sandbox.imported_variables)
        # A simulation's hosts are like this computer, and its later runs skip the sandbox.
        if not imported or self.hosts.are_simulated:
            return archive
        requirements = replace(archive.requirements, imported_variables=imported)
        return self.repack(archive, requirements)


def _passes_with_shared_home(comparison: CallComparison) -> bool:
    """Whether the calls pass, and a command names a home path that hosts can check for."""
    directories = map(Path, own_directories_of(comparison.trials.remote.command_paths))
    is_in_home = (directory.is_relative_to(home_directory()) for directory in directories)
    return not comparison.problem and any(is_in_home)


def sample(calls: Sequence[RemoteCall], count: int = _MAX_SAMPLE_SIZE) -> list[RemoteCall]:
    """Return up to *count* evenly spaced *calls*, starting with the last."""
    count = min(count, len(calls), _MAX_SAMPLE_SIZE)
    return [calls[-1 - len(calls) * step // count] for step in range(count)]
