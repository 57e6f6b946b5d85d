"""Repeats a call on this computer when its host's report cannot be taken on trust.

For example, a host returns ``run.sh``, which no pattern covers.  If the same call writes that file
here, a pattern is added for it, and the host's copy is accepted.

Such a *follow-up trial* runs in the background, one at a time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from weakref import WeakSet

from pyboinc.errors import ConfigurationError, EncodeError, SlaveError
from pyboinc.executor.program_calls import CallVerdict
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.call_review import CallReview, ReturnedCall
from pyboinc.executor.remote.function_programs import require
from pyboinc.executor.remote.observation import Observation, merge
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.refusals import copy_error
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.background import BackgroundTask
from pyboinc.executor.remote.trials.comparison import CallComparer
from pyboinc.executor.remote.trials.launcher import OutOfMemory, Trial
from pyboinc.executor.remote.trials.output_trials import OutputTrials, SandboxedCall
from pyboinc.executor.remote.trials.program_trials import does_the_same
from pyboinc.slave.files_left import may_be_result

_MAX_FRUITLESS_TRIALS = 3
"""No more calls of a function are tried once this many have shown nothing new."""


@dataclass
class FollowUpTrials:
    """Runs the follow-up trials of one function.  *archive_for* returns an archive for calls."""

    review: CallReview
    comparer: CallComparer
    outputs: OutputTrials
    archive_for: Callable[[list[RemoteCall]], FunctionArchive]
    show_note: Callable[[str], None]
    task: BackgroundTask[None] | None = field(default=None, init=False)
    _tried_calls: WeakSet[RemoteCall] = field(default_factory=WeakSet, init=False)
    _calls_to_resend: set[RemoteCall] = field(default_factory=set, init=False)
    _fruitless_trials: int = field(default=0, init=False)
    _host_error: SlaveError | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        self.needs = self.comparer.needs
        self.function = self.comparer.function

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
            self.show_note(notes.comparing_without(self.function.name, sorted(programs)))
            self.task = BackgroundTask(partial(self._decide_on_programs, programs, returned))
            return CallVerdict.HOLD
        has_given_up = self._fruitless_trials >= _MAX_FRUITLESS_TRIALS
        if call in self._tried_calls or has_given_up or self.comparer.context.skips_trial:
            return CallVerdict.ACCEPT
        self._tried_calls.add(call)
        try:
            archive = self.archive_for([call])
        except (ConfigurationError, EncodeError):  # the host's own result stands
            return CallVerdict.ACCEPT
        self.show_note(notes.follow_up(self.function.name))
        self.task = BackgroundTask(partial(self._run, archive, returned))
        return CallVerdict.HOLD

    def advance(self) -> bool:
        """Continue the running trial; return whether it has just ended."""
        task = self.task
        if task is None:
            return False
        # A simulation must not depend on real time, so it waits.
        task.advance(until=lambda: not self.comparer.context.hosts.are_simulated)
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
        """Run one follow-up trial; mark the call to be resent, or count a fruitless trial."""
        needed_pattern = self.review.needs_pattern(returned)
        try:
            has_new_inputs = self._try_call(archive, returned)
        except (ConfigurationError, EncodeError, OutOfMemory):  # the host's own result stands
            has_new_inputs = False
        if has_new_inputs:
            self._calls_to_resend.add(returned.call)
        elif not needed_pattern or self.review.needs_pattern(returned):  # no pattern was learnt
            self._fruitless_trials += 1

    def _decide_on_programs(self, names: set[str], returned: ReturnedCall) -> None:
        """Mark the missed programs as required, unless the call has the same outcome here."""
        try:
            local = self.comparer.run_locally([returned.call])
        except (ConfigurationError, EncodeError, OutOfMemory):
            local = Trial.empty()
        if does_the_same(self.function, returned, local):
            self.needs.add(Observation(harmless_queries=set(returned.report.failed_queries)))
        else:
            self.needs.add(require(names))

    def _try_call(self, archive: FunctionArchive, returned: ReturnedCall) -> bool:
        """Try the call, and record its needs; return whether further inputs were found."""
        comparer = self.comparer
        call = returned.call
        if not (returned.requirements.starts_program or self.review.may_lack_file(returned)):
            # Only its outputs are in doubt, and the sandbox alone shows those.
            self._learn_outputs(archive, call, comparer.run_in_sandbox(archive, [call]))
            return False

        local = comparer.run_locally([call])
        comparison = comparer.compare(archive, local, [call])
        trials, problem, supplied, [paths] = comparison
        has_raised = bool(trials.remote.output.exceptions)
        if not has_raised:
            self._learn_outputs(archive, call.with_paths(paths), trials.remote)
        if problem or has_raised:
            return False

        has_new_paths = not paths <= call.extra_paths
        read = trial_files.data_files_read(self.needs, local, position=0)
        seen = Observation.of_inputs(supplied.names | read)
        patterns = merge(self.needs.known, seen).patterns_for(supplied.names)
        self.needs.add(replace(seen, paths_by_call={call: paths}, input_patterns=set(patterns)))
        self.outputs.learn_directories(local)
        if not supplied.names and self.review.lacks_expected_files(returned):
            self._blame_hosts_if_written(trials.remote)
        return bool(supplied.names) or (returned.error is not None and has_new_paths)

    def _learn_outputs(self, archive: FunctionArchive, call: RemoteCall, trial: Trial) -> None:
        self.outputs.learn(archive, list(SandboxedCall.all_of(trial, [call])))

    def _blame_hosts_if_written(self, sandbox: Trial) -> None:
        """If the call has written its usual files here, fail the calls that write none on hosts."""
        derived = self.needs.outputs
        for _, name, _ in sandbox.output.returned_files.get(0, ()):
            if derived.covers(name) and name not in derived.skipped and may_be_result(name):
                self._host_error = SlaveError(notes.nothing_written(self.function, name))
                return
