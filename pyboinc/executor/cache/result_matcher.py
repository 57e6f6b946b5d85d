"""Looks up one function's calls in the cache, applying ``rules.py`` and starting spot checks.

An *entry* is a call of an earlier run with the same function and arguments.  Calls whose reuse
depends on a spot check are *postponed* until it ends.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from concurrent.futures import Future
from dataclasses import replace
from typing import NamedTuple

from pyboinc.executor.cache.change_finder import FoundChange
from pyboinc.executor.cache.earlier_results import CachedResult, CacheEntry, EarlierResults
from pyboinc.executor.cache.explanations import CacheMissExplainer, explain_changes
from pyboinc.executor.cache.rules import (
    CHANGED_DEPENDENCY,
    ProgramEdit,
    ResultFacts,
    ResultRule,
    ReuseVerdict,
    decide,
)
from pyboinc.executor.cache.spot_checks import CheckOutcome, SpotCheck, SpotChecks
from pyboinc.executor.effects import PHRASES
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.local.function_snapshot import FunctionSnapshot
from pyboinc.executor.program_calls import PoolCall

_MAX_CANDIDATES = 1000
"""How many calls are examined when choosing one for a spot check."""

_NO_RESULT = CachedResult()


class _CacheHit(NamedTuple):
    entry: CacheEntry
    rule: ResultRule


class ResultMatcher:
    """Looks up calls of *function* in the *earlier* results.

    Spot checks are added to *waiting*, the queue of calls that need a job.  *jobs_need_copy* is
    true for local jobs, which can run only in a copy of the program that made them.
    """

    def __init__(
        self,
        function: FunctionSnapshot,
        earlier: EarlierResults,
        waiting: deque[PoolCall],
        jobs_need_copy: bool,
    ) -> None:
        self._function = function
        self._earlier = earlier
        self._waiting = waiting
        self._jobs_need_copy = jobs_need_copy
        self._workers = earlier.changes.workers_views[function.copy and function.copy.address]
        self._checks = SpotChecks(function, earlier)
        self.check: SpotCheck | None = None
        """The spot check in progress, if any."""
        self._explainer: CacheMissExplainer | None = CacheMissExplainer(function, earlier)
        """None once a result was found, or its absence was explained."""
        self._notes: dict[str, None] = {}  # an ordered set
        self._changes: list[FoundChange] = []

    def claim(self, call: PoolCall, failed_jobs: Container[int]) -> CacheEntry | None:
        """Return an earlier call whose result *call* may reuse, skipping the *failed_jobs*.

        An earlier call can be claimed only once, so that equal calls get separate results.  Return
        None if there is none, or if a spot check must decide first; see :meth:`postpone`.
        """
        while hit := self._next_hit(call):
            entry, rule = hit
            # An entry without a result cannot be checked itself, but can wait for a running check.
            if rule.verdict is ReuseVerdict.CHECK and (entry.result or self.check):
                return None
            self._earlier.use_up(entry)
            if rule.verdict is ReuseVerdict.REUSE and entry.call.sequence not in failed_jobs:
                self._explainer = None
                self._add_note(hit)
                if entry.result and entry.result.writes:
                    self._earlier.changes.record_reused(entry.result.writes)
                return entry
        return None

    def _next_hit(self, call: PoolCall) -> _CacheHit | None:
        """Return the best candidate for *call* that need not be recomputed; discard better ones."""
        refused = []
        versions = self._checks.equivalent_versions
        for entry in self._earlier.candidates(call.key, versions, self._workers):
            hit = _CacheHit(entry, decide(self._facts_of(entry)))
            if hit.rule.verdict is not ReuseVerdict.RECOMPUTE:
                return hit
            self._earlier.use_up(entry)
            refused.append(hit)
        explained = [hit for hit in refused if hit.rule.note or hit.rule.name == CHANGED_DEPENDENCY]
        if explained:
            self._add_note(max(explained, key=self._recency))
        return None

    def _facts_of(self, entry: CacheEntry) -> ResultFacts:
        job = entry.job
        result = entry.result or _NO_RESULT
        return ResultFacts(
            reuse=self._earlier.reuse,
            has_run_finished=job.finished_run is not None,
            is_lost=self._is_lost(entry),
            effects=result.effects,
            has_one_worker=self._function.has_one_worker,
            has_changed_dependency=entry.find_change(self._function.seeds) is not None,
            edit=self._checks.edit_since(entry),
            is_unverified=self._checks.is_unverified(entry),
            is_being_checked=self.check is not None and job.is_local and bool(job.results),
        )

    def _is_lost(self, entry: CacheEntry) -> bool:
        """Whether *entry* has no usable result, and its job cannot be resumed to compute one."""
        stored = self._earlier.stored
        # Earlier releases sent such calls without the keywords that a partial had bound.
        if self._function.has_bound_keywords and stored.was_sent_without_keywords(*entry.call):
            return True
        if entry.result:
            return False
        # Resuming a job that had begun would repeat its first calls.
        has_run = bool(entry.job.results) or stored.has_only_call_log(entry.call.sequence)
        # The archive's digest covers the program's version, so an equal one can run in our copy.
        has_copy = entry.job.archive_digest == self._function.local_archive.digest
        return has_run or ((self._jobs_need_copy or entry.job.is_local) and not has_copy)

    # Spot checks.

    def begin_check(self, calls: list[PoolCall]) -> None:
        """Begin a spot check of the most informative of the *calls*, if any of them needs one."""
        if self.check:
            return
        entries = {}
        for call in calls[:_MAX_CANDIDATES]:
            hit = self._next_hit(call)
            if hit and hit.entry.result and hit.rule.verdict is ReuseVerdict.CHECK:
                entries[call] = hit.entry
        if entries:
            # On a tie take the last, because the first input is often a special value, such as 0.
            best = max(reversed(entries), key=lambda call: self._checks.merit_of(entries[call]))
            self._begin_check_of(best, entries[best])

    def postpone(self, call: PoolCall) -> bool:
        """Make *call* wait if its cached result needs a spot check; return whether it does.

        If no spot check is in progress, this begins one of *call*.
        """
        hit = self._next_hit(call)
        if hit is None or hit.rule.verdict is not ReuseVerdict.CHECK:
            return False
        if self.check is None:
            self._begin_check_of(call, hit.entry)
        if self.check is not None:
            self.check.postponed.append(call)
        return self.check is not None

    def _begin_check_of(self, call: PoolCall, entry: CacheEntry) -> None:
        if output := self._earlier.stored.load_output(entry.call.sequence):
            is_of_edit = self._checks.edit_since(entry) is ProgramEdit.UNCHECKED
            self.check = SpotCheck(call, entry, output, is_of_edit)
            self._explainer = None
            self._compute_again(call)

    def _compute_again(self, call: PoolCall) -> None:
        """Put a duplicate of *call* at the front of the queue, for a spot check."""
        # A chunk of its own keeps other calls out of its job, whose private files are discarded.
        duplicate = replace(call, future=Future(), chunk=object(), number=-1, is_spot_check=True)
        self._waiting.appendleft(duplicate)

    def evaluate_check(
        self, sequence: int, output: JobOutput | None, position: int
    ) -> CheckOutcome | None:
        """Evaluate the spot check in the job *sequence*; return None if it needs another call."""
        check = self.check
        assert check is not None
        outcome = self._checks.evaluate(check, output, position)
        if outcome is None:
            self._compute_again(check.call)
        if outcome is None or (outcome.has_passed and not check.is_of_edit):
            self._earlier.history.reject([sequence])  # its result only duplicates another
        return outcome

    def end_check(self) -> list[PoolCall]:
        """End the spot check, and return the calls that were waiting for it."""
        check = self.check
        self.check = None
        return check.postponed if check else []

    # Notes for the user.

    def _recency(self, hit: _CacheHit) -> tuple[bool, int]:
        """Rank *hit* by how recent it is.  The last run's jobs count as the newest."""
        sequence = hit.entry.call.sequence
        return sequence in self._earlier.stored.last_run, sequence

    def _add_note(self, hit: _CacheHit) -> None:
        """Remember the note of the rule that *hit* has met, or else the change behind it."""
        entry, rule = hit
        if rule.note and entry.result:
            effect = next(PHRASES[name] for name in PHRASES if name in entry.result.effects)
            note = rule.note.format(function=self._function.name, effect=effect)
            self._notes[note] = None
        elif change := entry.find_change(self._function.seeds):
            self._changes.append(change)

    def end_lookups(self) -> list[str]:
        """Return the notes about the latest lookups.  The next one examines the files again."""
        notes = list(self._notes)
        if doubt := self._earlier.changes.searches.doubt:
            notes.append(doubt)
        if self._changes:
            notes.append(explain_changes(self._changes))
        self._notes = {}
        self._changes = []
        self._earlier.forget_files()
        return notes

    def explain_once(self, calls: list[PoolCall]) -> str | None:
        """Return why the function's first *calls* all missed the cache; None on later calls."""
        explainer = self._explainer
        self._explainer = None
        return explainer.explain(calls) if explainer else None
