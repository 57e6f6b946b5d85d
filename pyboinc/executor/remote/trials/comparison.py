"""Runs calls both locally and in a sandbox that imitates a host, and compares the outcomes.

If the outcomes may differ, the sandbox is rerun with the files that the calls read locally or
failed to find in the sandbox.  Adding files only at that point avoids sending unnecessary ones.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from tempfile import mkdtemp
from typing import NamedTuple

from pyboinc.config import Settings
from pyboinc.config.table import count_cores, physical_memory
from pyboinc.errors import ConfigurationError, EncodeError
from pyboinc.executor.job_sizes import CallTime
from pyboinc.executor.remote.function_context import FunctionContext
from pyboinc.executor.remote.needs import MAX_BYTES_FOR_EACH_HOST
from pyboinc.executor.remote.observation import Observation
from pyboinc.executor.remote.packing.function_archive import (
    FunctionArchive,
    PreparedJob,
    archive_bytes,
)
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.program.remote_function import RemoteCall, RemoteFunction
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.early_sandbox import EarlySandbox
from pyboinc.executor.remote.trials.launcher import (
    SAMPLE_SECONDS,
    RunningTrial,
    Trial,
    TrialLauncher,
    TrialPair,
)
from pyboinc.executor.remote.trials.trial_files import FileDifferences, MissingFiles
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobs.backend_api import Hosts
from pyboinc.jobs.jobdir.paths import JobPaths
from pyboinc.jobs.jobdir.text_log import TextLog
from pyboinc.shipping.analysis.job_files import MAX_MEMBERS
from pyboinc.shipping.archive.packing import PackedArchive
from pyboinc.slave.files_left import may_be_result
from pyboinc.utils.filesystem import disk
from pyboinc.utils.messages.formatting import shorten_list
from pyboinc.utils.messages.log import say

_MAX_REPEATS = 8

_EARLY_SHARE = 0.25
"""A sandbox has ended early if it took less than this share of an interrupted local run's time."""

_ENDS_EARLY = (
    "takes long here, but ends at once there, so its program probably lacks a file; name that with "
    "include=[...]"
)
_HASH_ORDER_ADVICE = (
    "; a third interpreter gives yet another result, so it depends on hash() of a "
    "string or on the order of a set: sort the set, or use hashlib. The dates and "
    "absolute paths of its files vary too: pass those as arguments"
)
_DIFFERS_INSIDE = (
    "returns objects that look the same here and there, but differ inside, so the trial cannot "
    "confirm that hosts compute the same"
)
_PICKLES_VARY = (
    "returns objects whose pickles differ each time, so no two hosts would agree; give the pool "
    "quorum=1"
)
_MISSING_OUTPUTS = (
    "writes {files} here, but not there; pass it the path as an argument, and name any files that "
    "it needs with include=[...]"
)
_HIDDEN_OUTPUTS = (
    "writes {files}, but hidden files below ~ stay on hosts; if you need them, put their "
    "directory into a global variable"
)


class CallComparison(NamedTuple):
    """The last *trials* of some calls, and a description of how they differ, if they do."""

    trials: TrialPair
    problem: str | None
    supplied: MissingFiles
    """The files that the sandbox was given because the calls lacked them."""
    paths: Sequence[Set[str]] = ()
    """For each call, the extra paths that it had in the sandbox."""

    def observation_of(self, calls: Sequence[RemoteCall]) -> Observation:
        return Observation(paths_by_call=dict(zip(calls, self.paths, strict=False)))


class TriedCalls(NamedTuple):
    calls: Sequence[RemoteCall]
    comparison: CallComparison


class CallComparer:
    """Runs and compares one function's trials, and records their duration in *call_time*."""

    def __init__(
        self, context: FunctionContext, launcher: TrialLauncher, call_time: CallTime
    ) -> None:
        self.context = context
        self.launcher = launcher
        self.call_time = call_time
        self.needs = context.needs
        self.function = context.function
        self.program = context.function.program
        self.unsent_directories: set[str] = set()
        """The directories that calls use by absolute path, and that hosts may also write to."""

    def early_sandbox(
        self, calls: Sequence[RemoteCall], guess: Callable[[], FunctionArchive]
    ) -> EarlySandbox:
        """Return a sandbox to run beside :meth:`run_locally`, with an archive from *guess*."""
        return EarlySandbox(list(calls), guess, self._start_early, self.context.reports)

    def _start_early(
        self, archive: FunctionArchive, calls: Sequence[RemoteCall], stack: ExitStack
    ) -> RunningTrial:
        job = self.context.jobs.for_trial(archive, calls)
        start = self.launcher.start_beside_local_trial
        return stack.enter_context(start(self._archive_of(job), job.input))

    def run_locally(self, calls: Sequence[RemoteCall], beside: EarlySandbox | None = None) -> Trial:
        """Run *calls* in a fork of this process, with the sandbox *beside* running in parallel."""
        may_overlap = _may_overlap(self.context.settings, self.context.hosts)
        trial = self.launcher.run_in_fork(
            [call.local_call for call in calls],
            self.function.named_directories.outermost(),
            beside.start_or_restart if beside and may_overlap else lambda: None,
        )
        if self._move_conflicting_output(trial):
            return self.run_locally(calls)
        trial = self._observe(trial)
        self._record_duration(trial)
        if len(calls) == 1 and trial.seconds >= SAMPLE_SECONDS:
            calls[0].seconds_here = trial.seconds

        # Retry without the sandbox, in case its C code locked a file that both trials use.
        has_raised = trial.output.exceptions and not trial.was_cut_short
        if beside and beside.starts and has_raised and not beside.raises_like(trial):
            beside.discard()
            return self.run_locally(calls)
        return trial

    def run_for_symptom(self, call: RemoteCall, identity: str) -> Trial:
        """Run *call* locally until it shows the symptom *identity*; leave returned files alone."""
        private = [*self.function.named_directories.outermost(), *self.unsent_directories]
        trial = self.launcher.run_in_fork([call.local_call], private, awaited_symptom=identity)
        return self._observe(trial)

    def _observe(self, trial: Trial) -> Trial:
        """Record the files that a local *trial* has used; return it without its doubtful reads."""
        is_allowed = self.context.requests.is_allowed
        trial, seen = trial_files.observe_local_run(self.needs, trial, is_allowed)
        self.needs.add(seen)
        if self.context.settings.outputs:
            for path in seen.written_by_trials:
                self.context.writers.set(path, self.function.name)
        return trial

    def _record_duration(self, trial: Trial) -> None:
        call_time = self.call_time
        if self.launcher.lacks_gpu and not trial.has_only_results:
            call_time.was_tried = True  # it failed without a GPU, so its duration is meaningless
        elif not self.context.hosts.are_simulated:  # a simulation must not depend on real time
            call_time.record_trial(len(trial.output.results), trial.seconds, trial.was_cut_short)

    def _move_conflicting_output(self, trial: Trial) -> bool:
        """If *trial* failed because an old output exists, move that aside and return True."""
        conflict = conflicting_path(self.function, trial)
        if conflict is None or self.context.settings.outputs:
            return False
        leftovers = find_leftovers(self.function, self.context.writers)
        if not move_aside(self.function, conflict, leftovers):
            return False
        # This keeps the other old outputs off hosts.
        self.needs.add(Observation(written_by_trials=leftovers))
        return True

    def run_in_sandbox(
        self,
        archive: FunctionArchive,
        calls: Sequence[RemoteCall],
        files: Mapping[str, bytes] = {},
    ) -> Trial:
        return self._run_job(archive, self.context.jobs.for_trial(archive, calls, files))

    def run_with_option(
        self, archive: FunctionArchive, calls: Sequence[RemoteCall], option: str, value: str = "1"
    ) -> Trial:
        """Run *calls* in a sandbox with an *option* from ``trial_options.py``."""
        job = self.context.jobs.for_trial(archive, calls)
        return self.launcher.run_in_sandbox(self._archive_of(job), job.input, {option: value})

    def _run_job(self, archive: FunctionArchive, job: PreparedJob) -> Trial:
        """Run *job* in a sandbox, unless a simulation has kept an equal run."""
        launcher = self.launcher
        place = launcher.kept.place_of_sandbox(archive.requirements, job, launcher.readable_paths)
        return launcher.run_in_sandbox(self._archive_of(job), job.input, place=place)

    def _archive_of(self, job: PreparedJob) -> PackedArchive:
        """Return the archive of *job* with its data, once its large files are stored."""
        self.context.archives.store_large_files(job.packed)
        return replace(job.packed, data=archive_bytes(self.function, job.packed))

    def compare(
        self,
        archive: FunctionArchive,
        local: Trial,
        calls: Sequence[RemoteCall],
        early: EarlySandbox | None = None,
    ) -> CallComparison:
        """Run copies of *calls* in the sandbox, adding missed files, and compare with *local*.

        A run is skipped if the *early* sandbox, or an earlier master of a simulation, has made it.
        """
        directories = trial_files.directories_written_to(self.function, local)
        calls = _copy_calls(calls, [directories])
        job = self.context.jobs.for_trial(archive, calls)
        supplied = MissingFiles.none()
        trials, missing = self._run_sandbox(archive, local, calls, job, early)
        for _ in range(_MAX_REPEATS):
            if not (missing.names and self._should_supply(archive, trials, calls, missing)):
                break
            missing_paths = (map(self.program.path_for, names) for names in missing.by_call)
            with_missing = _copy_calls(calls, missing_paths)
            if (larger_job := self._job_with(archive, with_missing, missing)) is None:
                break
            calls = with_missing
            supplied = supplied.joined(missing)
            trials, missing = self._run_sandbox(archive, local, calls, larger_job, early)

        problem = self._find_problem(archive, trials, calls)
        if problem and early and early.was_taken:
            # Confirm the problem in a regular sandbox, which runs with nothing in parallel.
            early.was_taken = False
            again = self.compare(archive, local, calls)
            return again._replace(supplied=supplied.joined(again.supplied))
        return CallComparison(trials, problem, supplied, [call.extra_paths for call in calls])

    def _run_sandbox(
        self,
        archive: FunctionArchive,
        local: Trial,
        calls: Sequence[RemoteCall],
        job: PreparedJob,
        early: EarlySandbox | None,
    ) -> tuple[TrialPair, MissingFiles]:
        """Run the *job* of *calls* once; return both trials, and the files that it has lacked."""
        sent = archive.names_sent(calls)
        remote = early.take(archive, calls, local) if early else None
        remote = remote or self._run_job(archive, job)
        sent.update(map(self.program.name_of, self.needs.known.written_by_trials))
        self.needs.add(trial_files.observe_lookups(self.needs, remote, len(calls), sent))
        trials = TrialPair(self.function.name, local, remote)
        return trials, trial_files.find_missing_files(archive, calls, trials, sent)

    def _should_supply(
        self,
        archive: FunctionArchive,
        trials: TrialPair,
        calls: Sequence[RemoteCall],
        missing: MissingFiles,
    ) -> bool:
        """Whether the *missing* files may have affected the outcome in the sandbox."""
        are_alike = trials.are_alike(self.program.job_directory)
        if are_alike and not any(self.file_differences(archive.requirements, trials)):
            return False
        if archive.requirements.send_rules.grants_requests:
            return True
        # For public hosts, extra files may stop the run with a request for `include`.  So files
        # that were only listed, or that the sandbox recreated, count only if the trials differ.
        recreated = trial_files.returned_by_host(self.function, trials.remote.output)
        read = missing.names - missing.listed - set(map(self.program.name_of, recreated))
        return bool(read or self._find_problem(archive, trials, calls))

    def _job_with(
        self, archive: FunctionArchive, calls: Sequence[RemoteCall], missing: MissingFiles
    ) -> PreparedJob | None:
        """Return a job of *calls*, which have the *missing* files; None if those cannot be sent."""
        # The listed files have only matched a search, so the calls may not need them.
        listed_bytes = self.needs.size_of(missing.listed)
        if listed_bytes > MAX_BYTES_FOR_EACH_HOST or len(missing.listed) > MAX_MEMBERS:
            return None
        try:
            return self.context.jobs.for_trial(archive, calls)
        except (ConfigurationError, EncodeError):  # they have a credential, or do not fit
            if missing.names - missing.listed:
                raise
            return None

    def _find_problem(
        self, archive: FunctionArchive, trials: TrialPair, calls: Sequence[RemoteCall]
    ) -> str | None:
        """Describe a difference between the *trials* that chance does not explain, if any."""
        if self._has_given_up_early(archive, trials, calls):
            return f"{self.function.name}() {_ENDS_EARLY}"
        if refusal := trials.describe_refusal():
            return refusal
        problem = trials.describe_difference()
        if problem:
            if repeat := self._find_differing_repeat(trials, calls):
                # The results differ even between local runs, for example because they contain the
                # time.  So only report calls that raise in the sandbox but not locally.
                raise_locally = {*trials.local.output.exceptions, *repeat.output.exceptions}
                problem = trials.describe_difference(
                    only_at=trials.remote.output.exceptions.keys() - raise_locally
                )
            elif not (problem := trials.describe_visible_difference()):
                archive.add_notes([f"{self.function.name}() {_DIFFERS_INSIDE}"])
            elif self._varies_between_interpreters(archive, calls, trials):
                problem += _HASH_ORDER_ADVICE
        return (
            problem
            or self._problem_with_quorum(archive, trials, calls)
            or self._compare_files(archive, trials, calls)
        )

    def _problem_with_quorum(
        self, archive: FunctionArchive, trials: TrialPair, calls: Sequence[RemoteCall]
    ) -> str | None:
        """Describe pickled results that vary, if several hosts must agree on them.

        A server compares the bytes of pickles, never their values.
        """
        pickles = trials.remote.output.pickles
        if not (pickles and self.context.jobs.has_quorum):
            return None
        if self.run_in_sandbox(archive, calls).output.pickles != pickles:
            return f"{self.function.name}() {_PICKLES_VARY}"
        return None

    def _has_given_up_early(
        self, archive: FunctionArchive, trials: TrialPair, calls: Sequence[RemoteCall]
    ) -> bool:
        """Whether a long call's program complains and ends at once in the sandbox, twice.

        A call that ignores the exit status leaves no other sign, and has no result to compare.
        """

        def has_given_up(sandbox: Trial) -> bool:
            is_early = sandbox.seconds < _EARLY_SHARE * trials.local.seconds
            return is_early and sandbox.has_only_results and bool(sandbox.output.report(0).stderr)

        return (
            trials.local.was_cut_short
            and archive.requirements.starts_program
            and has_given_up(trials.remote)
            and has_given_up(self.run_in_sandbox(archive, calls))
        )

    def _find_differing_repeat(
        self, trials: TrialPair, calls: Sequence[RemoteCall]
    ) -> Trial | None:
        """Run *calls* locally again; return the first trial that differs from the original, if any.

        Several attempts are made, because a random result may be the same twice by chance.
        """
        repeats_within_budget = int(SAMPLE_SECONDS / max(trials.local.seconds, 0.01))
        # An exception in the sandbox is seldom caused by randomness, so one repeat is enough.
        has_raised = bool(trials.remote.output.exceptions)
        attempts = 1 if has_raised else max(1, min(repeats_within_budget, _MAX_REPEATS))
        for _ in range(attempts):
            repeat = self.run_locally(calls)
            if trials._replace(remote=repeat).describe_difference():
                return repeat
        return None

    def _varies_between_interpreters(
        self, archive: FunctionArchive, calls: Sequence[RemoteCall], trials: TrialPair
    ) -> bool:
        """Whether a second sandboxed trial differs from the first, as if it depended on hash()."""
        if trials.remote.output.exceptions:
            return False
        again = self.run_in_sandbox(archive, calls)
        return trials._replace(local=again).describe_difference() is not None

    def _compare_files(
        self, archive: FunctionArchive, trials: TrialPair, calls: Sequence[RemoteCall]
    ) -> str | None:
        """Describe the files that only the local trial writes; warn about those that differ."""
        missing, different = self.file_differences(archive.requirements, trials)
        if missing or different:  # those that differ between local runs too do not count
            again = self.run_locally(calls[:1])
            missing, different = self.file_differences(archive.requirements, trials, again)

        notes = []
        if missing:
            text = _MISSING_OUTPUTS.format(files=shorten_list(missing))
            if archive.requirements.outputs or trials.local.output.results[0] is None:
                return f"{self.function.name}() {text}"
            notes += self.context.reports.of_missing_files(archive.packed.digest, text)

        if hidden := trial_files.hidden_home_files_written(self.function, trials.local):
            text = _HIDDEN_OUTPUTS.format(files=shorten_list(hidden))
            remote = trials.remote.output
            returns_none = trials.remote.has_only_results and remote.results[0] is None
            if archive.requirements.returns_any_file and returns_none and not remote.returned_files:
                return f"{self.function.name}() returns None and {text}"
            notes += self.context.reports.of_missing_files(archive.packed.digest, text)

        if different:
            notes += self.context.reports.of_different_files(archive.packed.digest, different)
        archive.add_notes(notes)
        return None

    def file_differences(
        self, requirements: Requirements, trials: TrialPair, again: Trial | None = None
    ) -> FileDifferences:
        """Compare the files that the first call wrote locally and in the sandbox.

        If a second local trial *again* is given, ignore whatever differs between the local runs.
        """
        local = trials.local.output
        remote = trials.remote.output
        are_complete = local.results and remote.results and not trials.local.was_cut_short
        first_call_has_raised = 0 in local.exceptions or 0 in remote.exceptions
        if not are_complete or first_call_has_raised:
            return FileDifferences([], [])

        written = partial(trial_files.written_locally, self.function, requirements)
        expected = written(trials.local)
        if again is not None:
            repeated = written(again)
            expected = {
                path: digest if repeated[path] == digest else None
                for path, digest in expected.items()
                if path in repeated
            }

        program = self.program
        returned = trial_files.returned_by_host(self.function, remote)
        returned |= dict.fromkeys(map(program.path_for, remote.report(0).unreturned_files))
        # A local trial sees a file under its real path, and a host under that of a link to it.
        returned |= {os.path.realpath(path): returned[path] for path in list(returned)}
        missing, different = FileDifferences.between(expected, returned, program.working_directory)
        if not requirements.outputs:
            missing = list(filter(may_be_result, missing))
            different = list(filter(may_be_result, different))
        return FileDifferences(missing, different)


def _copy_calls(
    calls: Sequence[RemoteCall], paths_by_call: Iterable[Iterable[str]]
) -> list[RemoteCall]:
    """Copy *calls* with further paths.  A host's request may change the originals meanwhile."""
    padded = chain(paths_by_call, [()] * len(calls))
    return [call.with_paths(paths) for call, paths in zip(calls, padded, strict=False)]


def _may_overlap(settings: Settings, hosts: Hosts) -> bool:
    """Whether a sandbox may run beside a local trial.  A simulation must not depend on timing."""
    fits = 2 * settings.cores <= count_cores() and 2 * settings.memory <= physical_memory()
    return fits and not settings.gpus and not hosts.are_simulated


def find_leftovers(function: RemoteFunction, writers: TextLog) -> set[str]:
    """Return the files that earlier runs of *function* returned; *writers* logs who wrote each."""
    paths = (path for path, writer in writers.items() if writer == function.name)
    return {path for path in paths if path not in RETURNED_PATHS}


def conflicting_path(function: RemoteFunction, trial: Trial) -> Path | None:
    """Return the path for which a call of a local *trial* raised ``FileExistsError``."""
    for error in trial.output.exceptions.values():
        if isinstance(error, FileExistsError) and isinstance(error.filename, str | Path):
            return Path(os.path.abspath(Path(function.program.working_directory, error.filename)))
    return None


def move_aside(function: RemoteFunction, path: Path, leftovers: set[str]) -> bool:
    """Move *path* to ``.pyboinc/replaced`` if it holds only *leftovers*; return True if moved.

    For example, a call that copies a template to ``case_5`` always succeeds on a host, which starts
    clean.  But ``case_5`` is returned to this computer, so the next run's local trial would raise
    ``FileExistsError``.
    """
    contents = [path, *path.rglob("*")] if path.exists() else []
    files = {str(entry) for entry in contents if entry.is_symlink() or not entry.is_dir()}
    if not (files and files <= leftovers):
        return False
    replaced = JobPaths(Path(function.program.job_directory)).replaced_files
    with disk.wrap_os_errors("move", path):
        disk.make_private_directory(replaced)
        kept = shutil.move(path, mkdtemp(dir=replaced))
    name = function.program.display_name(str(path))
    say(f"pyboinc: {function.name}() creates {name} again; an earlier run's is kept as {kept}")
    return True
