"""Decides which earlier results a restarted program reuses, and which are computed again.

A result depends on its slave's code and its input, so each run asks three questions in turn:

1. ``SLAVE_CASES``: are the existing results valid for the current slave?
2. ``PROGRAM_CASES``: are the recorded calls still valid, or must ``make_calls`` be called again?
3. ``CALL_CASES``, if it was called again: should the recorded calls or the new ones be used?

In each table the first case that applies decides, and ``.pyboinc/log`` names it.  If the new
calls are used, each gets the result of an earlier job with the same slave and an equal input, or
becomes a new job (``known_jobs.py``).  An executor has no ``make_calls``; it looks up each call
(``executor/earlier_results.py``).

*Recorded* calls are those that the previous run used; *earlier* jobs and results may come from
any run.  A *phase* is one call of ``pyboinc_master``.  The *first release* is PyBOINC 320ff60.

To add a case, insert its row above the rows that it overrides.  If it needs a new fact, add a
field; mypy then names the code that must supply it.  In ``tests/test_decisions.py`` add a
program that reaches the row, and run that file with Python to update docs/changes.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, fields
from enum import Enum, auto
from itertools import product
from typing import Generic, TypeVar

from pyboinc.log import log

Facts = TypeVar("Facts")


class Decision(Enum):
    """The action that a run takes."""

    USE_SLAVE = auto()  # keep the results; the current slave does the remaining jobs
    RETRY_FAILED = auto()  # the current slave does all jobs, including the failed ones
    TREAT_AS_NEW = auto()  # treat the changed slave as a different one, with new jobs
    SKIP_MAKE_CALLS = auto()  # continue with the recorded calls
    CALL_MAKE_CALLS = auto()  # call make_calls again, then decide by CALL_CASES
    KEEP_RECORDED = auto()  # continue with the recorded calls, although make_calls was called
    TAKE_NEW = auto()  # replace the recorded calls with the new ones
    ASK = auto()  # stop with the case's message and exit code 4


@dataclass(frozen=True, kw_only=True)
class Case(Generic[Facts]):
    """A row of a decision table.  *when* and *then* are its text in docs/changes.md."""

    name: str
    when: str
    applies: Callable[[Facts], bool]
    decision: Decision
    then: str
    message: str = ""
    """The message for the user.  The docstring of each facts class lists its placeholders."""


@dataclass(frozen=True, kw_only=True)
class SlaveFacts:
    """Facts about the slaves of a phase, gathered by ``master/changed_slaves.py``.

    Messages may use the placeholders ``changes``, ``results``, ``fresh_command`` and ``choices``.
    """

    is_notebook: bool
    accepts_changes: bool
    """The user passed ``--accept-changes``."""
    changed_since_outcomes: bool
    """A slave's code or files changed after it produced outputs or failures."""
    has_outputs: bool
    has_only_failures: bool
    """Every finished job failed, and no later call depends on those failures."""


SLAVE_CASES: tuple[Case[SlaveFacts], ...] = (
    Case(
        name="slave in a notebook",
        when="it is called in a notebook or at Python's prompt, without `accept_changes=True`",
        applies=lambda run: run.is_notebook and not run.accepts_changes,
        decision=Decision.TREAT_AS_NEW,
        then="asks nothing: a changed slave is another one, and its jobs are new",
    ),
    Case(
        name="slave unchanged, or no result yet",
        when="it is unchanged, or there is no result to lose",
        applies=lambda run: (
            not run.changed_since_outcomes or (run.accepts_changes and not run.has_outputs)
        ),
        decision=Decision.USE_SLAVE,
        then="goes on with the current slave",
    ),
    Case(
        name="changed slave accepted",
        when="it was changed, and you type `--accept-changes`",
        applies=lambda run: run.accepts_changes,
        decision=Decision.USE_SLAVE,
        then="keeps the earlier results for good; the current slave does the other jobs",
        message="keeps {results} of the slave before its change; to do them anew: {fresh_command}",
    ),
    Case(
        name="changed slave after failures",
        when="it was changed, and all jobs so far have failed",
        applies=lambda run: run.has_only_failures,
        decision=Decision.RETRY_FAILED,
        then="tries them again",
        message="{changes}: no job was done before, so all are tried again",
    ),
    Case(
        name="changed slave",
        when="it was changed",
        applies=lambda run: True,
        decision=Decision.ASK,
        then="asks first (exit code 4): `--accept-changes` keeps the results, `--fresh` does every "
        "job anew, and `pyboinc rerun --failed` only those that have failed",
        message="the slave is not the one that the results here came from: {changes}. Choose:\n"
        "{choices}",
    ),
)


@dataclass(frozen=True, kw_only=True)
class ProgramFacts:
    """Facts known before ``make_calls`` is called, gathered by ``master/earlier_calls.py``.

    Messages may use the placeholders ``changes``, ``new_jobs`` and ``fresh_command``, and the call
    counts ``total`` and ``earlier``.
    """

    wants_new_calls: bool
    """The user passed ``--keep-results``: run the new calls, and keep old results in reserve."""
    wants_recorded_calls: bool
    """The user passed ``--accept-changes``, and the recorded calls are not another program's."""
    has_accepted_before: bool
    """An earlier run kept the recorded calls over different ones because of that flag."""
    program_changed: bool
    """The code, arguments or data changed, ignoring handlers and the code after the phase."""
    slave_changed: bool
    is_of_first_release: bool
    """The first release recorded the calls, and tracked only the program's files."""
    reads_incomparable_data: bool
    """The program reads from a server, another program or a pipe."""
    may_start_at_other_phase: bool
    """The program may skip phases whose answers it saved, or it has a new first phase."""

    @property
    def anything_changed(self) -> bool:
        return self.program_changed or self.slave_changed


PROGRAM_CASES: tuple[Case[ProgramFacts], ...] = (
    Case(
        name="new calls are wanted",
        when="you ask for the current calls (`--keep-results`)",
        applies=lambda run: run.wants_new_calls,
        decision=Decision.CALL_MAKE_CALLS,
        then="calls `make_calls` again",
    ),
    Case(
        name="something changed",
        when="the master, its arguments, a file or environment variable that it reads, or a slave "
        "was changed",
        applies=lambda run: run.anything_changed,
        decision=Decision.CALL_MAKE_CALLS,
        then="calls `make_calls` again",
    ),
    Case(
        name="recorded by the first release",
        when="the first release of PyBOINC has recorded the calls",
        applies=lambda run: run.is_of_first_release,
        decision=Decision.CALL_MAKE_CALLS,
        then="calls `make_calls` again",
    ),
    Case(
        name="not comparable",
        when="it reads what can't be compared: the answer of a server or of another program",
        applies=lambda run: run.reads_incomparable_data,
        decision=Decision.CALL_MAKE_CALLS,
        then="calls `make_calls` again",
    ),
    Case(
        name="may begin elsewhere",
        when="it finds the answer of a phase in a file of its own, or has a new first phase",
        applies=lambda run: run.may_start_at_other_phase,
        decision=Decision.CALL_MAKE_CALLS,
        then="calls `make_calls` again",
    ),
    Case(
        name="recorded calls were accepted",
        when="nothing was changed since you chose the recorded calls by `--accept-changes`",
        applies=lambda run: run.has_accepted_before,
        decision=Decision.SKIP_MAKE_CALLS,
        then="goes on with them, and reminds you",
        message="going on with the calls that you have chosen by --accept-changes, although "
        "make_calls makes others now; to do those, add --keep-results",
    ),
    Case(
        name="nothing changed",
        when="nothing was changed, or only how results are handled",
        applies=lambda run: True,
        decision=Decision.SKIP_MAKE_CALLS,
        then="goes on with the recorded calls: inputs drawn at random stay what they were",
    ),
)


@dataclass(frozen=True, kw_only=True)
class CallFacts:
    """Facts known after ``make_calls`` was called again, gathered by ``master/earlier_calls.py``.

    The message of an ``ASK`` case may also use ``first_difference`` and ``choices``.
    """

    before: ProgramFacts
    makes_same_calls: bool
    """The new calls equal the recorded ones, in the same order."""
    makes_no_calls: bool
    makes_all_recorded_calls: bool
    makes_only_earlier_calls: bool
    """There are new calls, and each matches a job of some earlier run, not just the last."""
    makes_fewer_calls: bool
    """There are fewer new calls than recorded ones."""
    begins_with_other_phase: bool
    """The new calls certainly belong to a different phase, and are not just a new random draw."""
    looked_for_saved_answers: bool
    """The program looked for a file that it writes between its phases."""
    some_result_fits: bool
    """At least one new call has the same slave and input as a job with an output."""
    nothing_is_at_stake: bool
    """There are no outputs or no calls, or phases, executors or cells share the directory."""


_COUNTS = "{changes}: {earlier:,} of {total:,} calls were made before, {new_jobs}"

CALL_CASES: tuple[Case[CallFacts], ...] = (
    Case(
        name="the same calls",
        when="it is unchanged, and makes the same calls",
        applies=lambda run: run.makes_same_calls and not run.before.program_changed,
        decision=Decision.KEEP_RECORDED,
        then="goes on",
    ),
    Case(
        name="no calls",
        when="it is unchanged and makes none, as it finds the answers in a file",
        applies=lambda run: (
            run.before.may_start_at_other_phase
            and run.makes_no_calls
            and not run.before.anything_changed
        ),
        decision=Decision.KEEP_RECORDED,
        then="goes on with the recorded calls, so that handlers get all results",
    ),
    Case(
        name="another phase",
        when="it begins with another phase",
        applies=lambda run: run.before.may_start_at_other_phase and run.begins_with_other_phase,
        decision=Decision.TAKE_NEW,
        then="lets each phase find its own results",
        message=_COUNTS,
    ),
    Case(
        name="other inputs were drawn",
        when="it is unchanged, but draws other inputs, or takes them from the clock",
        applies=lambda run: (
            run.before.may_start_at_other_phase
            and not (
                run.before.anything_changed
                or run.looked_for_saved_answers
                or run.before.wants_new_calls
            )
        ),
        decision=Decision.KEEP_RECORDED,
        then="goes on with the recorded calls",
    ),
    Case(
        name="more than the first release recorded",
        when="it makes all calls that the first release has recorded, and more",
        applies=lambda run: (
            run.before.is_of_first_release
            and run.makes_all_recorded_calls
            and not run.before.program_changed
        ),
        decision=Decision.TAKE_NEW,
        then="makes jobs of the others",
        message=_COUNTS,
    ),
    Case(
        name="fewer than the first release recorded",
        when="it leaves out calls that the first release has recorded",
        applies=lambda run: (
            run.before.is_of_first_release
            and not (run.before.program_changed or run.before.wants_new_calls)
        ),
        decision=Decision.KEEP_RECORDED,
        then="goes on with the recorded calls, and says so",
        message="going on with the calls that an earlier PyBOINC has recorded, although make_calls "
        "makes others now; for these: {fresh_command}",
    ),
    Case(
        name="fewer calls",
        when="it was changed, and makes only calls that were made before, but fewer",
        applies=lambda run: (
            run.before.program_changed and run.makes_only_earlier_calls and run.makes_fewer_calls
        ),
        decision=Decision.TAKE_NEW,
        then="gives these their results, and keeps the others for a run that calls for them again",
        message=_COUNTS + "; the other results are kept for a run that calls for them again",
    ),
    Case(
        name="some results fit, or none has to",
        when="some calls have an earlier input, there is no result, or you type `--keep-results`",
        applies=lambda run: (
            run.some_result_fits or run.nothing_is_at_stake or run.before.wants_new_calls
        ),
        decision=Decision.TAKE_NEW,
        then="gives these their results, makes jobs of the others, and says how many and why",
        message=_COUNTS,
    ),
    Case(
        name="recorded calls are wanted",
        when="not one earlier result fits, and you type `--accept-changes`",
        applies=lambda run: run.before.wants_recorded_calls,
        decision=Decision.KEEP_RECORDED,
        then="goes on with the recorded calls and the variables that they came with, also in later "
        "runs",
        message="{changes}: going on with the calls that were made before, as you want it; to do "
        "the current ones, add --keep-results",
    ),
    Case(
        name="no result fits",
        when="not one earlier result fits",
        applies=lambda run: True,
        decision=Decision.ASK,
        then="asks first (exit code 4): `--keep-results` does all calls, and keeps the earlier "
        "results for a run that calls for them again; `--fresh` does all of them, and sets the "
        "earlier results aside; `--accept-changes` goes on with the recorded calls",
        message="none of the {total:,} calls that the program makes now fits a result that is "
        "here: {changes}{first_difference}. Choose:\n{choices}",
    ),
)


def decide(cases: Iterable[Case[Facts]], facts: Facts) -> Case[Facts]:
    """Return the first of *cases* that applies, and log its name."""
    case = _first_applying(cases, facts)
    log.info("earlier results: %s, so %s", case.name, case.decision.name)
    return case


def may_discard_new_calls(known: ProgramFacts) -> bool:
    """Whether the recorded calls could be kept even if ``make_calls`` makes different ones.

    Its effects on variables must then be undone, which requires a snapshot before it is called. The
    facts that are still unknown are tried in every combination.
    """
    unknown = [field.name for field in fields(CallFacts) if field.name != "before"]
    for values in product((False, True), repeat=len(unknown)):
        facts = CallFacts(before=known, **dict(zip(unknown, values, strict=True)))
        is_kept = _first_applying(CALL_CASES, facts).decision is Decision.KEEP_RECORDED
        if is_kept and not facts.makes_same_calls:
            return True
    return False


def _first_applying(cases: Iterable[Case[Facts]], facts: Facts) -> Case[Facts]:
    return next(case for case in cases if case.applies(facts))
