"""Provides the calls of each phase: by running ``make_calls``, or from an earlier run's record.

A *phase* is one call of ``pyboinc_master``.  When a changed program's calls replace the recorded
ones, the journal starts a new *edition*.  Until that is committed the recorded calls stay in force,
so an error or a crash changes nothing.  :mod:`pyboinc.reuse.decisions` chooses between the two.

*Later calls* are those that result handlers and later phases made.  They can be outdated even if
the calls of the first ``make_calls`` are not.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from pyboinc.errors import CheckpointMismatch
from pyboinc.jobdir.compact import CallJobMap
from pyboinc.master.batch import Batch
from pyboinc.master.program_variables import ProgramVariables
from pyboinc.master.run_comparison import HANDLERS_CHANGED, Fingerprinter, RunComparison
from pyboinc.reuse.decisions import CALL_CASES, PROGRAM_CASES, CallFacts, Decision, decide
from pyboinc.reuse.random_states import record_initial_random_states
from pyboinc.reuse.reachable_variables import belongs_to_user
from pyboinc.reuse.variable_changes import VariableTracker

MakeCalls = Callable[[], object]


class PhaseCalls:
    """Fills *batch* with calls.  *invoke* runs a ``make_calls`` and records what it calls."""

    def __init__(
        self, batch: Batch, fingerprinter: Fingerprinter, invoke: Callable[[MakeCalls], None]
    ) -> None:
        self._batch = batch
        self._directory = batch.directory
        self._fingerprinter = fingerprinter
        self._invoke = invoke
        self._variables = ProgramVariables(batch.directory)
        self._tracker: VariableTracker | None = None
        """Tracks the latest ``make_calls``; None if that was not run, or was undone."""
        self._is_accepted = False
        """Whether the user chose to keep the recorded calls although the program has changed."""

    def provide(self, make_calls: MakeCalls) -> None:
        """Let the program make the calls of the current phase, unless the recorded ones hold.

        Only the first phase checks for changes: replacing its calls discards all later ones.
        """
        if self._batch.phase not in self._directory.journal.phases:
            self._begin_new_phase(make_calls)
        elif self._batch.phase == 1:
            self._resume_first_phase(make_calls)
        else:
            self._restore_variables(make_calls)

    def _begin_new_phase(self, make_calls: MakeCalls) -> None:
        calls, journal = self._batch.calls, self._directory.journal
        first_call = journal.call_count
        calls.continue_at(self._batch.phase, first_call)
        try:
            self._run(make_calls)
        except BaseException:
            calls.drop_from(first_call)
            raise
        self._save_dependencies(journal.edition)
        calls.commit()

    def _resume_first_phase(self, make_calls: MakeCalls) -> None:
        comparison = RunComparison(self._directory, self._fingerprinter, self._batch.settings)
        reason_outdated = comparison.reason_later_calls_are_outdated()
        case = decide(PROGRAM_CASES, comparison.program_facts)
        if case.message:
            self._batch.tell(comparison.fill_in(case.message))
        if case.decision is Decision.SKIP_MAKE_CALLS:
            self._is_accepted = comparison.program_facts.has_accepted_before
            self._restore_variables(make_calls)
            if reason_outdated:
                self._drop_later_calls(reason_outdated, skipped_make_calls=True)
            return
        with self._recorded_calls_set_aside() as recorded:
            self._run(make_calls, may_undo=comparison.program_facts.may_discard_new_calls)
            facts = comparison.call_facts(recorded)
            verdict = decide(CALL_CASES, facts)
            if verdict.decision is Decision.ASK:
                raise CheckpointMismatch(comparison.fill_in(verdict.message, comparison.choices()))
            self._batch.tell(comparison.fill_in(verdict.message))
            if verdict.decision is Decision.TAKE_NEW:
                record = self._directory.run_record
                record.slaves, record.preload = [], []  # refilled from the new calls
                self._commit_new_edition()
                return
        if facts.makes_same_calls:
            self._confirm_recorded_calls(reason_outdated)
        else:
            self._revert_to_recorded_calls(facts, reason_outdated)

    def _confirm_recorded_calls(self, reason_outdated: str | None) -> None:
        """Continue after ``make_calls`` has made the same calls as before."""
        if self._tracker is not None:
            if self._variables.have_changed(self._tracker):  # handlers may depend on them
                reason_outdated = reason_outdated or HANDLERS_CHANGED
            else:
                self._variables.restore_random_states()
        if reason_outdated:
            self._drop_later_calls(reason_outdated)
        else:
            self._save_dependencies(self._directory.journal.edition)

    def _revert_to_recorded_calls(self, facts: CallFacts, reason_outdated: str | None) -> None:
        accepts_now = facts.asks_for_recorded_calls and facts.program_changed
        self._is_accepted = accepts_now or facts.has_accepted_before
        if self._tracker is not None:
            for warning in self._variables.revert(self._tracker):
                self._batch.tell(warning)
            self._tracker = None
        if reason_outdated:
            self._drop_later_calls(reason_outdated)

    def _restore_variables(self, make_calls: MakeCalls) -> None:
        """Keep the recorded calls, and restore the variables that *make_calls* set at the time.

        If some values could not be recorded, such as an open file, *make_calls* is run again just
        to set them.
        """
        phase, has_set_the_rest = self._batch.phase, False
        if self._variables.is_incomplete(phase):
            with self._recorded_calls_set_aside() as recorded:
                self._run(make_calls)
                first, end = recorded.count_up_to(phase - 1), self._directory.journal.phases[phase]
                has_set_the_rest = self._directory.program.jobs(first) == recorded.jobs(first, end)
        for warning in self._variables.restore(make_calls, phase, has_set_the_rest):
            self._batch.tell(warning)

    def _run(self, make_calls: MakeCalls, may_undo: bool = False) -> None:
        is_users = belongs_to_user(make_calls)  # a library's function sets none of their variables
        self._tracker = VariableTracker(make_calls, may_undo) if is_users else None
        self._invoke(make_calls)

    @contextmanager
    def _recorded_calls_set_aside(self) -> Iterator[CallJobMap]:
        """Yield the recorded calls while the current phase makes its calls again.

        On exit they are put back, unless a new edition was committed.
        """
        journal, recorded = self._directory.journal, self._directory.program
        edition, first_call = journal.edition, recorded.count_up_to(self._batch.phase - 1)
        journal.program = recorded.truncated_copy(first_call)
        self._batch.calls.continue_at(self._batch.phase, first_call)
        try:
            yield recorded
        finally:
            if journal.edition == edition:
                journal.program = recorded
                self._batch.calls.drop_from(len(recorded))

    def _drop_later_calls(self, reason: str, skipped_make_calls: bool = False) -> None:
        """Keep only the calls of the first ``make_calls``, so that the others can be made again."""
        journal, recorded = self._directory.journal, self._directory.program
        if not journal.handled and len(journal.phases) == 1:  # no handler has run yet
            self._save_dependencies(journal.edition)
            return
        kept_count = journal.phases[1]
        if len(recorded) > kept_count:
            self._batch.tell(f"{reason}; those with an earlier input keep their result")
        journal.program = recorded.truncated_copy(kept_count)
        self._batch.calls.continue_at(1, kept_count)
        self._commit_new_edition(skipped_make_calls)

    def _commit_new_edition(self, skipped_make_calls: bool = False) -> None:
        self._save_dependencies(self._directory.journal.edition + 1, skipped_make_calls)
        self._batch.calls.commit(anew=True)

    def _save_dependencies(self, edition: int, skipped_make_calls: bool = False) -> None:
        """Save what the next run needs in order to reuse the calls of *edition*."""
        self._fingerprinter.store(edition, self._is_accepted, skipped_make_calls)
        self._variables.record_changes(edition, self._batch.phase, self._tracker)
        record_initial_random_states(self._directory.state)
        self._batch.calls.archives.save_to_run_record()
