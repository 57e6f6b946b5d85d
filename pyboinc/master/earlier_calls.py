"""Compares the current run of a program with the run that recorded its calls.

This module gathers the facts; :mod:`pyboinc.reuse.decisions` decides what follows from them. An
*origin* is everything that the calls depend on: code, arguments, files and environment.  A *phase*
is one call of ``pyboinc_master``.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.config import Settings
from pyboinc.jobdir import OUTPUT, JobDirectory
from pyboinc.jobdir.compact import CallJobMap
from pyboinc.master.changes_since_run import (
    MAX_CHANGES_SHOWN,
    find_changes_since_format_1,
    find_relevant_slave_changes,
    find_slave_changes,
    open_handler_log,
)
from pyboinc.master.next_command import command_for_new_batch, master_command, with_settings
from pyboinc.master.origin_of_calls import LATER_PHASE, OriginOfCalls
from pyboinc.printed import shorten_list
from pyboinc.reuse.decisions import CallFacts, ProgramFacts
from pyboinc.reuse.origin import Origin
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.random_states import random_states

# The reasons shown to the user when no file has changed.
_OTHER_CALLS = "the program makes other calls now"
_OTHER_PHASE = "the last calls here were others of this program"

# The reasons why handlers and later phases make their calls anew.
HANDLERS_CHANGED = "what handles results was changed, and makes its calls anew"
_JOBS_REDONE = "jobs are done again, and calls that followed from results are made anew"


@dataclass(frozen=True)
class Comparison:
    """How this run differs from the recorded one, as seen before ``make_calls`` is called."""

    directory: JobDirectory
    origin: OriginOfCalls
    previous: Origin | None
    """The origin of the recorded calls; None if an executor or the first release made them."""
    current: Origin
    program_changes: list[str]
    """A phrase for each difference in the program, its arguments and what it reads."""
    slave_changes: list[str]
    first_random_states: dict[str, Any]

    @classmethod
    def make(cls, directory: JobDirectory, origin: OriginOfCalls) -> Comparison:
        """Compare the current program with what is recorded in *directory*."""
        # A notebook user was not asked about changed slaves, and unfinished jobs were not switched
        # to the current slave, so in a notebook every change counts.
        find_changes = find_relevant_slave_changes if origin.program else find_slave_changes
        slave_changes = find_changes(directory, phase=1)
        edition = directory.journal.edition
        previous = origin.recorded(edition)
        if previous is not None:
            current = origin.find(previous, edition)
            changes = previous.changes(current)
        else:
            current = Origin()
            changed_files = find_changes_since_format_1(directory.path, directory.run_record)
            default_reason = _OTHER_PHASE if origin.follows_executors else _OTHER_CALLS
            changes = [default_reason] if changed_files is None else changed_files
        return cls(directory, origin, previous, current, changes, slave_changes, random_states())

    def program_facts(self, settings: Settings) -> ProgramFacts:
        """Return the facts that decide whether ``make_calls`` is called again."""
        previous = self.previous or Origin()
        return ProgramFacts(
            wants_new_calls=settings.keep_results,
            wants_recorded_calls=settings.accept_changes and not self._other_program_exists(),
            has_accepted_before=previous.is_accepted,
            program_changed=bool(self.program_changes),
            slave_changed=bool(self.slave_changes),
            is_of_first_release=self.previous is None,
            reads_incomparable_data=bool(self.current.others or previous.others),
            may_start_at_other_phase=self._has_other_first_function() or self._may_skip_phases(),
        )

    def call_facts(self, program_facts: ProgramFacts, recorded: CallJobMap) -> CallFacts:
        """Return the facts that decide whether the new calls replace the *recorded* ones."""
        directory, calls = self.directory, self.directory.program
        jobs, recorded_jobs = calls.jobs(), recorded.jobs(0, directory.journal.phases[1])
        done = [outcome.sequence for outcome in directory.outcomes() if outcome.kind == OUTPUT]
        return CallFacts(
            before=program_facts,
            makes_same_calls=jobs == recorded_jobs,
            makes_no_calls=not jobs,
            makes_all_recorded_calls=all(calls.call_of(job) is not None for job in recorded_jobs),
            makes_only_earlier_calls=bool(jobs) and self._count_earlier_jobs() == len(jobs),
            makes_fewer_calls=len(jobs) < len(recorded_jobs),
            begins_with_other_phase=self._begins_with_other_phase(),
            looked_for_saved_answers=open_handler_log(directory).changed_between_phases(
                PROGRAM_READS.patterns
            ),
            some_result_fits=any(calls.call_of(job) is not None for job in done),
            # Later phases, executors and notebook cells can all find their results again.
            nothing_is_at_stake=(
                not (done and jobs)
                or self.origin.program is None
                or self._is_of_later_phase()
                or self._is_of_executor(recorded)
            ),
        )

    def reason_to_redo_later_calls(self) -> str | None:
        """Return why handlers and later phases may now make different calls; None if they won't."""
        if self._results_may_differ():
            return _JOBS_REDONE
        return HANDLERS_CHANGED if self._handlers_may_differ() else None

    def _results_may_differ(self) -> bool:
        """Whether jobs are being redone whose results may have led to later calls."""
        if self.directory.run_record.reruns:
            return True
        # The last phase began only after all earlier phases were fully handled.
        last_phase = max(self.directory.journal.phases)
        return not self.directory.is_handled_up_to(last_phase - 1)

    def _handlers_may_differ(self) -> bool:
        """Whether handlers or later phases may make different calls, given the same results."""
        if self.program_changes:
            return True
        if self.previous is None:
            return False
        return (
            any(self.previous.code.get(name) != key for name, key in self.current.code.items())
            or open_handler_log(self.directory).have_inputs_changed()
        )

    def _has_other_first_function(self) -> bool:
        """Whether a different function of the same program made the recorded calls."""
        if self.previous is None or self.previous.program != self.current.program:
            return False
        return self.previous.function not in ("", self.current.function)

    def _may_skip_phases(self) -> bool:
        """Whether the program saved a file after a phase and is now looking for that file."""
        directory, handler_log = self.directory, open_handler_log(self.directory)
        has_ended_phase = directory.is_handled_up_to(1) or bool(directory.run_record.reruns)
        may_have_more_phases = len(directory.journal.phases) > 1 or not handler_log.has_ended()
        return (
            self.previous is not None
            and has_ended_phase
            and may_have_more_phases
            and handler_log.changed_between_phases(PROGRAM_READS.patterns_looked_for())
        )

    def _begins_with_other_phase(self) -> bool:
        """Whether the new calls come from a different function, or were not drawn at random."""
        if self._has_other_first_function():
            return True
        return self.origin.program is not None and (
            self._count_earlier_jobs() == len(self.directory.program)
            or random_states() == self.first_random_states
        )

    def _is_of_later_phase(self) -> bool:
        return self.previous is not None and LATER_PHASE in self.previous.others

    def _is_of_executor(self, calls: CallJobMap) -> bool:
        """Whether an ``Executor`` made *calls*, in this program or another."""
        spool = self.directory.spool
        return any(spool.call(job).slave.endswith(FUNCTION_SUFFIX) for job in calls.jobs(0, 1))

    def _count_earlier_jobs(self) -> int:
        """Return how many of the new calls reuse jobs from an earlier run."""
        committed = self.directory.journal.job_count
        return sum(job < committed for job in self.directory.program.jobs())

    def _other_program(self) -> str | None:
        """Return the name of the program that made the recorded calls, unless it is this one."""
        if self.previous is None or self.previous.program == self.current.program:
            return None
        return self.previous.program or None

    def _other_program_exists(self) -> bool:
        """Whether a different program made the recorded calls, as opposed to this one renamed."""
        name = self._other_program()
        return name is not None and (self.directory.path / name).is_file()

    # Messages.

    def fill_in(self, message: str, **extra_fields: str) -> str:
        """Format a decision's *message* with the numbers, reasons and commands for this run."""
        if not message:
            return message
        total, earlier = len(self.directory.program), self._count_earlier_jobs()
        new = total - earlier
        command = master_command(self.directory)
        return message.format(
            changes=self._describe_changes(),
            total=total,
            earlier=earlier,
            new_jobs="1 is a new job" if new == 1 else f"{new:,} are new jobs",
            fresh_command=command_for_new_batch(command, self.directory.run_record),
            **extra_fields,
        )

    def _describe_changes(self) -> str:
        """Return why the program made its calls again, as the first half of a sentence."""
        if changes := list(dict.fromkeys(self.program_changes + self.slave_changes)):
            return shorten_list(changes, MAX_CHANGES_SHOWN, "; ")
        is_other_phase = self.origin.follows_executors or self._is_of_later_phase()
        return _OTHER_PHASE if is_other_phase else _OTHER_CALLS

    def describe_choices(self, program: Path) -> str:
        """Return the user's options when no earlier result matches the new calls."""
        command, other = master_command(self.directory, program), self._other_program()
        choices = (
            f"  {with_settings(command, {'keep_results': True})}\n"
            "      do all of these, and keep the earlier results for a run that wants them again\n"
            f"  {command_for_new_batch(command, self.directory.run_record)}\n"
            "      set the earlier results aside, and do all of these"
        )
        if self._other_program_exists():
            return (
                f"  put {program.name}, and its slave, into a directory of its own\n"
                f"      {other} keeps its results, and both may run at once\n{choices}"
            )
        way_out = "give this program a directory of its own" if other else "run it as before"
        return (
            f"{choices}\n  {command} --accept-changes\n"
            "      go on with the calls that were made before\n"
            f"  or {way_out}: the earlier results are all there"
        )
