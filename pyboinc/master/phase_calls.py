"""Runs ``make_calls`` for a phase, or reuses the calls that an earlier run recorded.

A *phase* is one call of ``pyboinc_master``.  An *edition* is the set of calls made by one version
of the program.  The tables in :mod:`pyboinc.reuse.decisions` choose between old and new calls.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from pyboinc.config import Settings
from pyboinc.errors import CheckpointMismatch
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.compact import CallJobMap
from pyboinc.master.calls import Calls
from pyboinc.master.earlier_calls import HANDLERS_CHANGED, Comparison
from pyboinc.master.origin_of_calls import OriginOfCalls
from pyboinc.master.program_variables import ProgramVariables
from pyboinc.master.random_start import record_first_states
from pyboinc.reuse import decisions
from pyboinc.reuse.decisions import (
    CALL_CASES,
    PROGRAM_CASES,
    CallFacts,
    Decision,
    ProgramFacts,
    decide,
)

MakeCalls = Callable[[], object]


@dataclass(frozen=True, slots=True)
class PhaseCalls:
    """The calls of a program, phase by phase.

    *call_make_calls* invokes the user's ``make_calls``, and *tell* shows the user a note.
    """

    directory: JobDirectory
    settings: Settings
    calls: Calls
    origin: OriginOfCalls
    variables: ProgramVariables
    call_make_calls: Callable[[MakeCalls], None]
    tell: Callable[[str], None]

    def make_or_keep(self, phase: int, make_calls: MakeCalls) -> None:
        """Let the program make the calls of *phase*, unless the recorded ones are still valid.

        Only the first phase checks for changes: replacing its calls discards the recorded calls of
        all later phases.
        """
        if phase not in self.directory.journal.phases:
            self._make_calls(phase, make_calls)
        elif phase > 1:
            self._keep_calls(phase, make_calls)
        else:
            self._resume_first_phase(make_calls)

    def _resume_first_phase(self, make_calls: MakeCalls) -> None:
        """Keep or replace the recorded calls of the first phase, as the decision tables say."""
        comparison = Comparison.make(self.directory, self.origin)
        facts = comparison.program_facts(self.settings)
        reason = comparison.reason_to_redo_later_calls()
        case = decide(PROGRAM_CASES, facts)
        self.tell(comparison.fill_in(case.message))
        if case.decision is Decision.CALL_MAKE_CALLS:
            discarded = self._make_calls_again(make_calls, comparison, facts)
            if discarded is not None:
                self._return_to_recorded_calls(discarded, reason)
            return
        self.origin.is_accepted = facts.has_accepted_before
        self._keep_calls(1, make_calls)
        if reason is not None:
            self._drop_later_calls(reason, skipped_make_calls=True)

    def _return_to_recorded_calls(self, discarded: CallFacts, reason: str | None) -> None:
        """Continue with the recorded calls although ``make_calls`` has run again.

        *reason* says why handlers and later phases must make their calls anew, if they must.
        """
        if not discarded.makes_same_calls:
            facts = discarded.before
            accepts_now = facts.wants_recorded_calls and facts.program_changed
            self.origin.is_accepted = accepts_now or facts.has_accepted_before
            for note in self.variables.undo(phase=1):
                self.tell(note)
        elif not self.variables.are_as_recorded(phase=1):
            reason = reason or HANDLERS_CHANGED
        if reason is not None:
            self._drop_later_calls(reason, skipped_make_calls=False)
        elif discarded.makes_same_calls:
            self._record_origin(1, self.directory.journal.edition)

    def _make_calls(self, phase: int, make_calls: MakeCalls) -> None:
        """Call *make_calls*, and commit all its calls atomically (M3, M4 in tests/steps.md)."""
        committed = self.directory.journal.call_count
        self.calls.continue_at(phase, committed)
        self.variables.remember_values(make_calls)
        try:
            self.call_make_calls(make_calls)
        except BaseException:
            self.calls.drop_from(committed)
            raise
        self._commit(phase)

    def _make_calls_again(
        self, make_calls: MakeCalls, comparison: Comparison, program_facts: ProgramFacts
    ) -> CallFacts | None:
        """Call *make_calls* again; return None if its calls replace the recorded ones.

        Otherwise return the facts about the discarded new calls.  The recorded calls stay in force
        until new ones are committed, so an error or a crash in between changes nothing.
        """
        record, program = self.directory.run_record, self.origin.program
        with self._setting_recorded_aside(phase=1) as recorded:
            self.variables.remember_values(
                make_calls, decisions.may_discard_new_calls(program_facts)
            )
            self.call_make_calls(make_calls)
            facts = comparison.call_facts(program_facts, recorded)
            case = decide(CALL_CASES, facts)
            if case.decision is Decision.ASK:
                assert program is not None, "no case asks the user of a notebook"
                raise CheckpointMismatch(
                    comparison.fill_in(
                        case.message,
                        first_difference=self.calls.describe_first_difference(recorded),
                        choices=comparison.describe_choices(program),
                    )
                )
            self.tell(comparison.fill_in(case.message))
            if case.decision is Decision.KEEP_RECORDED:
                return facts
            record.slaves, record.preload = [], []
            self._commit(1, anew=True)
            return None

    def _keep_calls(self, phase: int, make_calls: MakeCalls) -> None:
        """Keep the recorded calls, and restore the variables that *make_calls* set at the time.

        If some values could not be recorded, such as an open file, *make_calls* is called again
        just to set them.
        """
        makes_the_same_calls = False
        if self.variables.have_unrecordable(phase):
            with self._setting_recorded_aside(phase) as recorded:
                self.variables.remember_values(make_calls)
                self.call_make_calls(make_calls)
                first, end = recorded.count_up_to(phase - 1), self.directory.journal.phases[phase]
                calls_now = self.directory.program.jobs(first)
                makes_the_same_calls = calls_now == recorded.jobs(first, end)
        for note in self.variables.restore(make_calls, phase, makes_the_same_calls):
            self.tell(note)

    @contextmanager
    def _setting_recorded_aside(self, phase: int) -> Iterator[CallJobMap]:
        """Set the recorded calls aside and yield them, so that *phase* can make its calls again.

        On exit the recorded calls are restored, unless the new ones were committed.
        """
        journal, recorded = self.directory.journal, self.directory.program
        edition, first = journal.edition, recorded.count_up_to(phase - 1)
        journal.program = recorded.truncated_copy(first)
        self.calls.continue_at(phase, first)
        try:
            yield recorded
        finally:
            if journal.edition == edition:
                journal.program = recorded
                self.calls.drop_from(len(recorded))

    def _drop_later_calls(self, reason: str, skipped_make_calls: bool) -> None:
        """Keep the calls of ``make_calls``, but allow changed handlers to make different calls.

        A new call with the same slave and input as an earlier job reuses that job's result.
        """
        journal, recorded = self.directory.journal, self.directory.program
        kept_count = journal.phases[1]
        if not journal.handled and len(journal.phases) == 1:
            self._record_origin(1, journal.edition)
            return
        if len(recorded) > kept_count:
            self.tell(f"{reason}; those with an earlier input keep their result")
        journal.program = recorded.truncated_copy(kept_count)
        self.calls.continue_at(1, kept_count)
        self._record_origin(1, journal.edition + 1, skipped_make_calls)
        self.calls.commit(anew=True)

    def _commit(self, phase: int, anew: bool = False) -> None:
        """Commit the calls that the program has made, and record what they depend on."""
        edition = self.directory.journal.edition
        self._record_origin(phase, edition + 1 if anew else edition)
        self.calls.commit(anew)

    def _record_origin(self, phase: int, edition: int, skipped_make_calls: bool = False) -> None:
        """Record what the calls of *edition* depend on, and the variables that *phase* set."""
        self.origin.record(edition, skipped_make_calls)
        self.variables.record_changes(edition, phase)
        record_first_states(self.directory.state)
        self.calls.record_slaves()
