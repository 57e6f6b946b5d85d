"""Runs a call on this computer after its host has reported something that cannot be taken on trust.

For example, a public host returns ``odd.json``, which no pattern covers.  If the same call writes
that file here, a pattern is added for it, and the host's copy is accepted.

Such a *follow-up trial* runs in the background, one at a time.  For private hosts it has the usual
time limit.  For public hosts it has none, since nothing else can vouch for their files.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial

from pyboinc.errors import ConfigurationError, EncodeError, SlaveError
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.call_review import CallReview, CallVerdict, ReturnedCall
from pyboinc.executor.remote.function_programs import ProgramNeed
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.patterns.derived_outputs import extend
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.refusals import copy_error
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.background import BackgroundTask
from pyboinc.executor.remote.trials.comparison import CallComparer
from pyboinc.executor.remote.trials.launcher import OutOfMemory, Trial, time_limit
from pyboinc.executor.remote.trials.output_trials import OutputTrials, SandboxedCall
from pyboinc.executor.remote.trials.program_trials import does_the_same
from pyboinc.slave.files_left import may_be_result

_MAX_FRUITLESS_TRIALS = 3
"""No more calls of a function are tried once this many have shown nothing new."""


@dataclass
class FollowUpTrials:
    """The follow-up trials of one function.  *archive_for* returns an archive for a call."""

    review: CallReview
    comparer: CallComparer
    outputs: OutputTrials
    archive_for: Callable[[RemoteCall], FunctionArchive]
    show_note: Callable[[str], None]
    task: BackgroundTask[None] | None = field(default=None, init=False)
    _calls_to_resend: set[RemoteCall] = field(default_factory=set, init=False)
    _fruitless_trials: int = field(default=0, init=False)
    _host_error: SlaveError | None = field(default=None, init=False)

    def decide(self, returned: ReturnedCall) -> CallVerdict:
        """Start a trial of the call if that may help.  After ``HOLD``, ask again when it has ended.

        Raise ``SlaveError`` if hosts write no files where calls here do.
        """
        call = returned.call
        if self._host_error and self.review.lacks_expected_files(returned):
            raise copy_error(self._host_error)
        if self.task:
            return CallVerdict.HOLD
        if programs := self.review.programs_in_doubt(returned):
            self.show_note(notes.comparing_without(self.comparer.function.name, sorted(programs)))
            self.task = BackgroundTask(partial(self._decide_on_programs, programs, returned))
            return CallVerdict.HOLD
        has_given_up = self._fruitless_trials >= _MAX_FRUITLESS_TRIALS
        if call.was_tried_here or has_given_up or self.comparer.builder.skips_trial:
            return CallVerdict.ACCEPT
        call.was_tried_here = True
        try:
            archive = self.archive_for(call)
        except (ConfigurationError, EncodeError):  # the host's own result stands
            return CallVerdict.ACCEPT
        self.show_note(notes.follow_up(self.comparer.function.name, self.comparer.hosts))
        self.task = BackgroundTask(partial(self._run, archive, returned))
        return CallVerdict.HOLD

    def advance(self) -> bool:
        """Continue the running trial; return whether it has just ended."""
        task = self.task
        if task is None:
            return False
        # A simulation must not depend on real time, so it waits.
        task.advance(until=lambda: not self.comparer.hosts.are_simulated)
        if task.is_done:
            self.task = None
            task.result()
        return task.is_done

    def cancel(self) -> None:
        if self.task:
            self.task.cancel()
            self.task = None

    def take_resend(self, call: RemoteCall) -> bool:
        """Return True, once, if a trial has found files that *call* lacked on its host."""
        must_resend = call in self._calls_to_resend
        self._calls_to_resend.discard(call)
        return must_resend

    def _run(self, archive: FunctionArchive, returned: ReturnedCall) -> None:
        needed_pattern = self.review.needs_pattern(returned)
        try:
            with nullcontext() if self.comparer.hosts.are_private else time_limit(None):
                has_new_inputs = self._try_call(archive, returned)
        except (ConfigurationError, EncodeError, OutOfMemory):  # the host's own result stands
            has_new_inputs = False
        if has_new_inputs:
            self._calls_to_resend.add(returned.call)
        elif not needed_pattern or self.review.needs_pattern(returned):
            self._fruitless_trials += 1

    def _decide_on_programs(self, names: set[str], returned: ReturnedCall) -> None:
        """Require the programs unless the call, which has lacked them, does the same here."""
        try:
            local = self.comparer.run_locally([returned.call])
        except (ConfigurationError, EncodeError, OutOfMemory):
            local = Trial.empty()
        if does_the_same(self.comparer.function, returned, local):
            self.review.programs.harmless_queries.update(returned.report.failed_queries)
        else:
            self.review.programs.update(dict.fromkeys(names, ProgramNeed.REQUIRED))

    def _try_call(self, archive: FunctionArchive, returned: ReturnedCall) -> bool:
        """Learn from a trial of the call; return whether it has got further inputs."""
        comparer = self.comparer
        call = returned.call
        if not (returned.requirements.starts_program or self.review.may_lack_file(returned)):
            self._learn_outputs(archive, call, comparer.run_in_sandbox(archive, [call]))
            return False

        paths_before = call.extra_paths
        local = comparer.run_locally([call])
        trials, problem, supplied = comparer.compare(archive, local, [call])
        has_raised = bool(trials.remote.output.exceptions)
        if not has_raised:
            self._learn_outputs(archive, call, trials.remote)
        needs_guess = not comparer.hosts.are_private and supplied.listed
        if problem or has_raised or needs_guess:
            call.extra_paths = paths_before
            return False

        inputs = comparer.function.derived_inputs
        inputs.observe(supplied.names | trial_files.data_files_read(comparer.function, local, 0))
        extend(inputs.patterns, inputs.patterns_for(supplied.names))
        self.outputs.learn_directories(local)
        if not supplied.names and self.review.lacks_expected_files(returned):
            self._blame_hosts_if_written(trials.remote)
        has_new_directory = returned.error is not None and call.extra_paths != paths_before
        return bool(supplied.names) or has_new_directory

    def _learn_outputs(self, archive: FunctionArchive, call: RemoteCall, trial: Trial) -> None:
        self.outputs.learn(archive, list(SandboxedCall.all_of(trial, [call])))

    def _blame_hosts_if_written(self, sandbox: Trial) -> None:
        function = self.comparer.function
        derived = function.derived_outputs
        for _, name, _ in sandbox.output.returned_files.get(0, ()):
            if derived.covers(name) and name not in derived.skipped and may_be_result(name):
                self._host_error = SlaveError(notes.nothing_written(function, name))
                return
