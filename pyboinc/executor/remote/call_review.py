"""Looks at each call that comes back from a host, for files that the trials did not foresee.

A call that has missed a file which the derived patterns cover is sent again with it.  Anything else
that a host says is only a reason to try that call on this computer, to its end.  The patterns then
grow by what it is seen to do here.  So no host can obtain a file, or write one, by asking for it.

After three such trials that show nothing new, no more are made for that function.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from pyboinc.errors import ConfigurationError, EncodeError, SlaveError
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.remote.missing_programs import describe_missing_programs, not_found_by_shell
from pyboinc.executor.remote.packing.archive_for_volunteers import Needs, VolunteerArchive
from pyboinc.executor.remote.patterns.derived_outputs import extend
from pyboinc.executor.remote.program.function_for_volunteers import VolunteerCall
from pyboinc.executor.remote.refusals import own_copy
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.comparison import CallComparer
from pyboinc.executor.remote.trials.output_trials import OutputTrials, SandboxedCall
from pyboinc.slave.files_left import may_be_result

_MAX_FRUITLESS_TRIALS = 3
"""No more calls of a function are tried once this many have shown nothing new."""

_MAX_PATTERNS = 200  # of one call; each costs a search


@dataclass
class CallReview:
    """*archive_for* returns an archive that can run a call, and *show_note* tells the user."""

    comparer: CallComparer
    outputs: OutputTrials
    archive_for: Callable[[VolunteerCall], VolunteerArchive]
    show_note: Callable[[str], None]
    _fruitless_trials: int = field(default=0, init=False)
    _loss: SlaveError | None = field(default=None, init=False)

    def must_resend(
        self, call: VolunteerCall, needs: Needs, output: JobOutput, position: int
    ) -> bool:
        """Review the *call* at *position* in the *output* of a job that was sent with *needs*.

        Raise ``SlaveError`` if its host lacks a program, or writes no files where calls here do.
        """
        function = self.comparer.function
        error = output.exceptions.get(position)
        if needs.starts_program and error is None:
            self._require_programs(needs, output, position)
        written = [name for _, name, _ in output.returned_files.get(position, ())]
        lacked = self.comparer.reports.files_lacked(
            needs,
            [call],
            output.report(position).looked_for[:_MAX_PATTERNS],
            returned=set(map(function.program.path_for, written)),
            has_failed=error is not None,
        )
        if granted := list(filter(function.derived_inputs.may_be_asked_for, lacked)):
            call.add_paths(map(function.program.path_for, granted))
            return True
        # A subprocess that lacks its program or its input often just writes nothing.
        has_written = written or output.report(position).optional
        is_empty = not (has_written or error) and self._expects_files(needs)
        if is_empty and self._loss:
            raise own_copy(self._loss)
        if call.was_tried_here or self._fruitless_trials >= _MAX_FRUITLESS_TRIALS:
            return False
        # C code does not tell which file it has missed, but its library raises an OSError.
        is_about_a_file = type(error) in (FileNotFoundError, OSError)
        may_get_file = self.comparer.hosts.are_private or function.outgoing.select(lacked).sent
        may_lack_file = bool(lacked and may_get_file) or is_about_a_file
        has_unknown_file = needs.returns_any_file and bool(self._uncovered(needs, written))
        if not (may_lack_file or has_unknown_file or is_empty):
            return False

        # A call with unusual outputs may have unusual inputs too, which a subprocess misses unseen.
        may_lack_file |= needs.starts_program
        call.was_tried_here = True
        self.show_note(f"running a call of {function.name}() here too, to see which files it uses")
        try:
            with self.comparer.launcher.without_time_limit():
                must_resend = self._try_here(call, may_lack_file, error is not None, is_empty)
        except (ConfigurationError, EncodeError):  # the host's own result stands
            must_resend = False
        is_covered_now = has_unknown_file and not self._uncovered(needs, written)
        self._fruitless_trials += not (must_resend or is_covered_now)
        return must_resend

    def _require_programs(self, needs: Needs, output: JobOutput, position: int) -> None:
        stderr = output.report(position).stderr.encode(errors="replace")
        files = (content for _, _, content in output.returned_files.get(position, ()))
        names = not_found_by_shell([stderr, *files])
        if problems := list(describe_missing_programs(self.comparer.function.name, needs, names)):
            raise SlaveError("\n".join(problems))

    def _expects_files(self, needs: Needs) -> bool:
        derived = self.comparer.function.derived_outputs
        has_patterns = needs.returns_any_file and bool(derived.patterns)
        return has_patterns and needs.starts_program and not derived.varying

    def _uncovered(self, needs: Needs, names: Collection[str]) -> list[str]:
        current = self.comparer.function.derived_outputs
        known = needs.derived, current
        return [
            name
            for name in names
            if not (any(each.covers(name) for each in known) or name in current.skipped)
        ]

    def _try_here(
        self, call: VolunteerCall, may_lack_file: bool, has_failed: bool, is_empty: bool
    ) -> bool:
        """Learn from a trial of *call*; return whether a host would do better with another job."""
        comparer = self.comparer
        archive = self.archive_for(call)
        if not may_lack_file:
            trial = comparer.run_in_sandbox(archive, [call])
            self.outputs.learn(archive, list(SandboxedCall.all_of(trial, [call])))
            return False

        function = comparer.function
        paths_before = call.extra_paths
        local = comparer.run_locally([call])
        trials, problem, supplied = comparer.compare(archive, local, [call])
        if (
            problem
            or trials.remote.output.exceptions
            or (not comparer.hosts.are_private and supplied.listed)
        ):
            call.extra_paths = paths_before
            if not trials.remote.output.exceptions:
                self.outputs.learn(archive, list(SandboxedCall.all_of(trials.remote, [call])))
            return False
        inputs = function.derived_inputs
        inputs.observe(supplied.names | trial_files.data_files_read(function, local, 0))
        extend(inputs.patterns, inputs.patterns_for(supplied.names))
        self.outputs.learn_directories(local)
        self.outputs.learn(archive, list(SandboxedCall.all_of(trials.remote, [call])))
        files = trials.remote.output.returned_files.get(0, ())
        derived = function.derived_outputs
        names = [
            name for _, name, _ in files if derived.covers(name) and name not in derived.skipped
        ]
        if is_empty and not supplied.names and (name := next(filter(may_be_result, names), None)):
            self._loss = SlaveError(
                f"{function.name}() writes {function.program.display_name(name)} here, but has "
                "written nothing on a host, which may lack a program that it starts; install that "
                "on the hosts, or put it into your project and start it by a relative path"
            )
            raise own_copy(self._loss)
        return bool(supplied.names) or (has_failed and call.extra_paths != paths_before)
