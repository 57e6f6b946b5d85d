"""Decides how much of a trial a function's new archive gets, and runs that trial.

A *probe* runs only the beginning of a call, and a *draft* is an untested archive.  The *findings*
of an earlier pool's trial can make another one unnecessary.

If the trial takes long, hosts start with a draft, the *provisional* archive, and the trial
continues in the background.  ``dispatch/pending_jobs.py`` holds back their results until it has
ended.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from pyboinc.errors import ConfigurationError
from pyboinc.executor import simulation_hooks
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.requirements import Requirements, TrialState
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.trials import trial_notes
from pyboinc.executor.remote.trials.background import BackgroundTask
from pyboinc.executor.remote.trials.comparison import CallComparer
from pyboinc.executor.remote.trials.findings import Repeat, TrialFindings, key_of_code
from pyboinc.executor.remote.trials.function_trial import MAX_WAIT_SECONDS, FunctionTrial, sample
from pyboinc.executor.remote.trials.launcher import OutOfMemory, time_limit


class _BackgroundTrial(NamedTuple):
    task: BackgroundTask[FunctionArchive]
    provisional: FunctionArchive


@dataclass
class TrialCoordinator:
    """Runs one function's trials, which *new_trial* makes.  A run's pools share the *findings*."""

    new_trial: Callable[[RemoteCall, Sequence[RemoteCall], Requirements | None], FunctionTrial]
    comparer: CallComparer
    findings: dict[Hashable, TrialFindings]
    show_note: Callable[[str], None]
    _background: _BackgroundTrial | None = field(default=None, init=False)

    @property
    def is_running(self) -> bool:
        return self._background is not None

    def new_archive(
        self,
        calls: Sequence[RemoteCall],
        other_calls: Sequence[RemoteCall],
        inherited: Requirements | None,
    ) -> FunctionArchive:
        """Return an archive for *calls*; raise ``ConfigurationError`` if a trial fails at once.

        A sample of *other_calls* is tried too.  *inherited* are the requirements of an archive that
        the new one replaces.
        """
        context = self.comparer.context
        trial = self.new_trial(calls[0], other_calls, inherited)
        if background := self._background:
            trial.inherited = background.provisional.requirements
            return trial.draft(TrialState.RUNNING)
        if context.skips_trial:
            return self._without_trial(trial)
        if context.hosts.are_simulated:  # a simulation must not depend on real time
            return self._in_simulation(trial, len(calls) + len(other_calls))
        findings = self.findings.get(key_of_code(context.function))
        if findings and findings.hold_for(context.function):
            return self._from_findings(trial, findings)
        return self._start(trial)

    def advance(self) -> FunctionArchive | None:
        """Continue the background trial.  When it ends, return its archive or raise its error."""
        if self._background is None:
            return None
        task, provisional = self._background
        task.advance()
        if not task.is_done:
            return None
        self._background = None
        tested = task.result()
        tested.inherited = provisional.inherited
        tested.returned_count = provisional.returned_count
        return tested

    def cancel(self) -> None:
        if background := self._background:
            background.task.cancel()
            self._background = None

    def time_calls(self, calls: Sequence[RemoteCall]) -> None:
        """Run a sample of *calls* locally, only to measure how long a call takes."""
        with suppress(OutOfMemory), time_limit(MAX_WAIT_SECONDS):
            self.comparer.run_locally(sample(calls))

    def _in_simulation(self, trial: FunctionTrial, call_count: int) -> FunctionArchive:
        """Run *trial* to its end, or only probe slow calls if the simulation takes samples."""
        launcher = self.comparer.launcher
        if simulation_hooks.is_sampling:
            trial.probe()
            # The first jobs of a real run get such a draft too.
            return trial.draft() if launcher.has_slow_calls else trial.run()
        if simulation_hooks.on_slow_trial:
            launcher.on_slow_run = partial(simulation_hooks.on_slow_trial, call_count)
        try:
            return self._run_with_kept_runs(trial)
        finally:
            launcher.on_slow_run = None

    def _run_with_kept_runs(self, trial: FunctionTrial) -> FunctionArchive:
        """Run *trial*, which may reuse runs that the simulation has kept.

        Those may be outdated, so if the trial then fails, it is repeated without them.
        """
        try:
            return trial.run()
        except ConfigurationError:
            if not self.comparer.launcher.kept.were_used:
                raise
        self.comparer.launcher.kept.stop_using()
        return trial.run()

    def _without_trial(self, trial: FunctionTrial) -> FunctionArchive:
        function = trial.function
        if trial.hosts.are_managed:  # without a trial, calls must be assumed to need these
            function.late_files.add_compiled_files()
        archive = trial.draft()
        archive.add_notes(trial_notes.about_function(trial.context))
        archive.add_notes([notes.trial_skipped(function.name, trial.context.programs.missing_here)])
        return archive

    def _from_findings(self, trial: FunctionTrial, findings: TrialFindings) -> FunctionArchive:
        findings.pass_on(trial.needs, self.comparer.call_time)
        trial.inherited = findings.archive.requirements
        if findings.repeat is Repeat.PROBE:
            trial.probe()
        archive = trial.draft()
        archive.add_notes(trial_notes.about_function(trial.context))
        return archive

    def _start(self, trial: FunctionTrial) -> FunctionArchive:
        """Return the tested archive, or a provisional one if *trial* takes too long."""
        self.show_note(notes.trial_started(trial.function.name))
        task = BackgroundTask(lambda: self._run_and_remember(trial))
        try:
            task.advance(until=trial.should_start_hosts)
            if not task.is_done:
                # If not even a draft can be sent, only the whole trial can tell why.
                with suppress(ConfigurationError):
                    return self._continue_in_background(trial, task)
                task.advance(until=lambda: False)
        except BaseException:
            task.cancel()
            raise
        return task.result()

    def _continue_in_background(
        self, trial: FunctionTrial, task: BackgroundTask[FunctionArchive]
    ) -> FunctionArchive:
        archive = trial.draft(TrialState.RUNNING)
        archive.add_notes([notes.trial_continues(trial.function.name)])
        trial.has_sent_jobs = True
        self._background = _BackgroundTrial(task, archive)
        return archive

    def _run_and_remember(self, trial: FunctionTrial) -> FunctionArchive:
        key = key_of_code(trial.function)  # now, since the program may submit other code meanwhile
        archive = trial.run()
        self.findings[key] = TrialFindings.of(trial, archive)
        return archive
