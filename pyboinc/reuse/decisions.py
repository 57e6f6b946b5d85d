"""Decides which earlier results a restarted program reuses, and which are computed again.

``make_calls`` is the function that the user passes to ``pyboinc_master`` to submit the jobs.  A
result depends on its slave's code and its input, so each run asks three questions in turn:

1.  ``SLAVE_CASES``: are the existing results valid for the current slave?
2.  ``PROGRAM_CASES``: are the recorded calls still valid, or must ``make_calls`` be called again?
3.  ``CALL_CASES``, if it was called again: should the recorded calls or the new ones be used?

In each table the first case that applies decides, so a case may assume that those above it did not.
If the new calls are used, each gets the result of an earlier job with the same slave and an equal
input, or becomes a new job.

*Recorded* calls are those that the previous run used; *earlier* jobs and results may come from any
run.

To add a case, insert its row above those that it overrides.  In
``tests/programs/reuse/test_decisions.py`` add a program that reaches the row, and update
protocol.md as the test file describes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Generic, TypeVar

from pyboinc.utils.messages.log import log

Facts = TypeVar("Facts")


class Decision(Enum):
    """The action that a run takes.  The members are in the order of the three tables."""

    USE_SLAVE = auto()  # keep the results; the current slave does the remaining jobs
    RETRY_FAILED = auto()  # the current slave does all jobs, including the failed ones
    TREAT_AS_NEW = auto()  # treat the changed slave as a different one, with new jobs
    SKIP_MAKE_CALLS = auto()  # continue with the recorded calls
    CALL_MAKE_CALLS = auto()  # call make_calls again, then decide by CALL_CASES
    KEEP_RECORDED = auto()  # continue with the recorded calls, although make_calls was called
    TAKE_NEW = auto()  # replace the recorded calls with the new ones
    ASK = auto()  # stop with the case's message and exit code 4


@dataclass(frozen=True, kw_only=True)
class DecisionRule(Generic[Facts]):
    """A row of a decision table: if it *applies*, the run takes its *decision*."""

    name: str
    """What the log calls this case."""
    applies: Callable[[Facts], bool]
    decision: Decision
    when: str = ""
    then: str = "calls it again"
    """*when* and *then* are the two cells of this case's row in protocol.md; "it" in the
    default is ``make_calls``.  A case that only concerns the job directory of an old release has no
    *when*, and no row."""
    message: str = ""
    """The message for the user, if any.  The module that gathers the facts fills in its fields."""
    uses_old_calls: bool = False
    """Whether the run has inputs that the program no longer makes.  It says so even if quiet."""


@dataclass(frozen=True, kw_only=True)
class SlaveFacts:
    """Facts about the slaves of a phase, gathered by ``master/resuming/changed_slaves.py``."""

    is_notebook: bool
    accepts_changes: bool
    """The user passed ``--trust-old-results``."""
    changed_since_outcomes: bool
    """A slave's code or files changed after it produced outputs or failures."""
    has_outputs: bool
    has_only_failures: bool
    """Every finished job failed, and no later call depends on those failures."""


SLAVE_CASES: tuple[DecisionRule[SlaveFacts], ...] = (
    DecisionRule(
        name="slave in a notebook",
        applies=lambda facts: facts.is_notebook and not facts.accepts_changes,
        decision=Decision.TREAT_AS_NEW,
        when="runs from a notebook or prompt, without `trust_old_results=True`",
        then="creates new jobs if it has changed",
    ),
    DecisionRule(
        name="slave unchanged, or no result yet",
        applies=lambda facts: (
            not facts.changed_since_outcomes or (facts.accepts_changes and not facts.has_outputs)
        ),
        decision=Decision.USE_SLAVE,
        when="is unchanged, or has no results yet",
        then="uses the current slave",
    ),
    DecisionRule(
        name="changed slave accepted",
        applies=lambda facts: facts.accepts_changes,
        decision=Decision.USE_SLAVE,
        when="has changed, and you pass `--trust-old-results`",
        then="keeps the cached results permanently",
        message="keeping {results} from before the slave changed; to redo them: {fresh_command}",
    ),
    DecisionRule(
        name="changed slave after failures",
        applies=lambda facts: facts.has_only_failures,
        decision=Decision.RETRY_FAILED,
        when="has changed, and all jobs so far have failed",
        then="retries them",
        message="{changes}: no job has succeeded yet, so all are tried again",
    ),
    DecisionRule(
        name="changed slave",
        applies=lambda facts: True,
        decision=Decision.ASK,
        when="has changed",
        then="stops with exit code 4",
        message="the slave has changed since its results were computed: {changes}. Choose:\n"
        "{choices}",
    ),
)


@dataclass(frozen=True, kw_only=True)
class ProgramFacts:
    """Facts known before ``make_calls`` is called, gathered by ``run_comparison.py``."""

    asks_for_new_calls: bool
    """The user passed ``--run-new-calls``: run the new calls, but keep the old results on disk."""
    asks_for_recorded_calls: bool
    """The user passed ``--use-old-calls``: keep the recorded calls despite the changes."""
    has_accepted_before: bool
    """An earlier run kept the recorded calls because of ``--use-old-calls``."""
    program_changed: bool
    """The code, arguments or data changed; handlers and code after the phase don't count."""
    slave_changed: bool
    lacks_fingerprint: bool
    """The calls have no *fingerprint*: hashes of the code and data on which they depended.

    PyBOINC's first release recorded none, so it is unknown whether the program has changed.
    """
    reads_incomparable_data: bool
    """The program reads from a server, another program or a pipe, whose data can't be checked."""
    phases_may_have_shifted: bool
    """This run's first phase may not be the recorded first phase.  Either the program may skip a
    phase whose result it has saved in a file, or it passes another function to ``pyboinc_master``.
    """

    @property
    def anything_changed(self) -> bool:
        return self.program_changed or self.slave_changed

    @property
    def may_discard_new_calls(self) -> bool:
        """Whether ``CALL_CASES`` may keep the recorded calls although the new ones differ.

        If so, the master must be able to undo what ``make_calls`` does to the program's variables.
        A test checks that this property agrees with the table.
        """
        return (
            self.phases_may_have_shifted or self.lacks_fingerprint or self.asks_for_recorded_calls
        )


PROGRAM_CASES: tuple[DecisionRule[ProgramFacts], ...] = (
    DecisionRule(
        name="new calls are wanted",
        applies=lambda facts: facts.asks_for_new_calls,
        decision=Decision.CALL_MAKE_CALLS,
        when="is run with `--run-new-calls`",
    ),
    DecisionRule(
        name="something changed",
        applies=lambda facts: facts.anything_changed,
        decision=Decision.CALL_MAKE_CALLS,
        when="has changed, or its dependencies or slaves have",
    ),
    DecisionRule(
        name="recorded by the first release",
        applies=lambda facts: facts.lacks_fingerprint,
        decision=Decision.CALL_MAKE_CALLS,
    ),
    DecisionRule(
        name="not comparable",
        applies=lambda facts: facts.reads_incomparable_data,
        decision=Decision.CALL_MAKE_CALLS,
        when="reads from a server, a pipe or another program",
    ),
    DecisionRule(
        name="may begin elsewhere",
        applies=lambda facts: facts.phases_may_have_shifted,
        decision=Decision.CALL_MAKE_CALLS,
        when="has a new first phase, or reads a phase's saved answer",
    ),
    DecisionRule(
        name="recorded calls were accepted",
        applies=lambda facts: facts.has_accepted_before,
        decision=Decision.SKIP_MAKE_CALLS,
        when="is unchanged since `--use-old-calls`",
        then="keeps the recorded calls and reminds you",
        uses_old_calls=True,
        message="continuing with the calls that you chose with --use-old-calls, although "
        "make_calls now makes different ones; to run those, add --run-new-calls",
    ),
    DecisionRule(
        name="nothing changed",
        applies=lambda facts: True,
        decision=Decision.SKIP_MAKE_CALLS,
        when="is unchanged, except for its handlers",
        then="keeps the recorded calls",
    ),
)


@dataclass(frozen=True, kw_only=True)
class CallFacts(ProgramFacts):
    """The further facts that are known after ``make_calls`` was called again."""

    makes_same_calls: bool
    """The new calls equal the recorded ones, in the same order."""
    makes_no_calls: bool
    makes_all_recorded_calls: bool
    makes_only_earlier_calls: bool
    """There are new calls, and each matches a job of some earlier run, not just the last."""
    makes_fewer_calls: bool
    is_other_phase: bool
    """The calls differ because the program begins with another phase, not by random inputs."""
    looked_for_saved_answers: bool
    """The program looked for a file that it writes between its phases."""
    reuses_some_result: bool
    """At least one new call has the same slave and input as a job with an output."""
    may_switch_silently: bool
    """The calls may be replaced without asking the user.

    That is so if there are no outputs or no calls.  It is also so if several phases, pools or
    notebook cells share the job directory, because it is then normal for one set of calls to
    replace another.
    """


_COUNTS_MESSAGE = "{changes}: {earlier:,} of {total:,} calls were made before, {new_jobs}"
_OLD_CALLS_MESSAGE = (
    "{changes}: continuing with the recorded calls, as requested; to run the current ones, add "
    "--run-new-calls"
)

CALL_CASES: tuple[DecisionRule[CallFacts], ...] = (
    DecisionRule(
        name="the same calls",
        applies=lambda facts: facts.makes_same_calls and not facts.program_changed,
        decision=Decision.KEEP_RECORDED,
        when="is unchanged and makes the same calls",
        then="keeps them",
    ),
    # Three rows for a run that may have begun with another phase than the recorded one.
    DecisionRule(
        name="no calls",
        applies=lambda facts: (
            facts.phases_may_have_shifted and facts.makes_no_calls and not facts.anything_changed
        ),
        decision=Decision.KEEP_RECORDED,
        when="is unchanged, finds saved answers and makes no calls",
        then="keeps the recorded calls",
    ),
    DecisionRule(
        name="another phase",
        applies=lambda facts: facts.phases_may_have_shifted and facts.is_other_phase,
        decision=Decision.TAKE_NEW,
        when="begins with another phase",
        then="matches results to each phase",
        message=_COUNTS_MESSAGE,
    ),
    DecisionRule(
        name="other inputs were drawn",
        applies=lambda facts: (
            facts.phases_may_have_shifted
            and not (
                facts.anything_changed or facts.looked_for_saved_answers or facts.asks_for_new_calls
            )
        ),
        decision=Decision.KEEP_RECORDED,
        when="is unchanged, but has random or time-dependent inputs",
        then="keeps the recorded calls and reminds you",
        uses_old_calls=True,
        message="continuing with the recorded calls, although the unchanged make_calls now makes "
        "different ones; to run those, add --run-new-calls",
    ),
    # Two rows for calls that were recorded without a fingerprint, so that changes are unknown.
    DecisionRule(
        name="more than the first release recorded",
        applies=lambda facts: (
            facts.lacks_fingerprint and facts.makes_all_recorded_calls and not facts.program_changed
        ),
        decision=Decision.TAKE_NEW,
        message=_COUNTS_MESSAGE,
    ),
    DecisionRule(
        name="fewer than the first release recorded",
        applies=lambda facts: (
            facts.lacks_fingerprint and not (facts.program_changed or facts.asks_for_new_calls)
        ),
        decision=Decision.KEEP_RECORDED,
        uses_old_calls=True,
        message="continuing with the calls that an earlier PyBOINC recorded, although make_calls "
        "now makes different ones; to run those: {fresh_command}",
    ),
    DecisionRule(
        name="old calls are wanted",
        applies=lambda facts: (
            facts.asks_for_recorded_calls
            and facts.program_changed
            and not (facts.makes_same_calls or facts.asks_for_new_calls)
        ),
        decision=Decision.KEEP_RECORDED,
        when="has changed its calls, and you pass `--use-old-calls`",
        then="keeps the recorded calls and variables from now on",
        uses_old_calls=True,
        message=_OLD_CALLS_MESSAGE,
    ),
    # The rest: take the new calls unless that would leave all existing results unused.
    DecisionRule(
        name="fewer calls",
        applies=lambda facts: (
            facts.program_changed and facts.makes_only_earlier_calls and facts.makes_fewer_calls
        ),
        decision=Decision.TAKE_NEW,
        when="has changed and makes a subset of the earlier calls",
        then="reuses their results",
        message=_COUNTS_MESSAGE + "; the other results are kept for a run that needs them",
    ),
    DecisionRule(
        name="some results fit, or none has to",
        applies=lambda facts: (
            facts.reuses_some_result or facts.may_switch_silently or facts.asks_for_new_calls
        ),
        decision=Decision.TAKE_NEW,
        when="matches some results, has none yet, or is run with `--run-new-calls`",
        then="reuses what matches and submits the rest",
        message=_COUNTS_MESSAGE,
    ),
    DecisionRule(
        name="recorded calls are wanted",
        applies=lambda facts: facts.asks_for_recorded_calls,
        decision=Decision.KEEP_RECORDED,
        when="matches no result, and you pass `--use-old-calls`",
        then="keeps the recorded calls and variables from now on",
        uses_old_calls=True,
        message=_OLD_CALLS_MESSAGE,
    ),
    DecisionRule(
        name="no result fits",
        applies=lambda facts: True,
        decision=Decision.ASK,
        when="matches no result",
        then="stops with exit code 4",
        message="none of the {total:,} calls that the program makes now matches an earlier "
        "result: {changes}. Choose:\n{choices}",
    ),
)


def decide(cases: Iterable[DecisionRule[Facts]], facts: Facts) -> DecisionRule[Facts]:
    """Return the first of *cases* that applies, and log its name."""
    case = next(case for case in cases if case.applies(facts))
    log.info("earlier results: %s, so %s", case.name, case.decision.name)
    return case
