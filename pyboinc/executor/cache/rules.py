"""Decides whether a pool reuses one cached result, from plain facts about it.

The first row of :data:`RESULT_RULES` that applies decides, so a row may assume that those above it
did not.  A run *resumes* if the previous one was interrupted.  Only then is a call skipped that has
had an *effect*, such as sending something to a server:

>>> decide(ResultFacts(effects=frozenset({SOCKET}))).verdict
<ReuseVerdict.REUSE: 'reuse'>
>>> decide(ResultFacts(effects=frozenset({SOCKET}), has_run_finished=True)).verdict
<ReuseVerdict.RECOMPUTE: 'recompute'>

Results that a failed spot check has rejected, or that ``pyboinc rerun`` has replaced, are filtered
out before this table.  Two more cases are handled after it, when a result is delivered: a call is
made again if it had raised an exception, or if its files do not match the current settings or can
no longer be written.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from functools import cache
from typing import NamedTuple

from pyboinc.executor.effects import CHANGED_VARIABLES, RUNNING_THREAD, SOCKET, UNSEEN, UPDATE


class ReuseVerdict(Enum):
    REUSE = "reuse"
    """Take the result, or wait for the earlier job that is yet to compute it."""
    CHECK = "check"
    """Wait for a spot check, and then decide again."""
    RECOMPUTE = "recompute"


class ProgramEdit(Enum):
    """How the rest of the program has changed since a result was computed."""

    HARMLESS = auto()  # not at all, only in comments, or in a way that has passed a spot check
    UNCHECKED = auto()
    HARMFUL = auto()  # in a way that has failed a spot check


class ResultFacts(NamedTuple):
    """What is known about an earlier call that has the same key as a new one."""

    reuse: str = "verify"
    """The setting of that name: "verify", "trust" or "resume"."""
    has_run_finished: bool = False
    """The call's run was not interrupted.  False for hosts' results, which are costly to redo."""
    is_lost: bool = False
    """The call has no result, and its job will not compute one."""
    effects: frozenset[str] = frozenset()
    """Side effects that a cached result cannot reproduce.  They are not observed on hosts."""
    has_one_worker: bool = False
    """The pool has just one worker, which makes its calls in order."""
    has_changed_dependency: bool = False
    edit: ProgramEdit = ProgramEdit.HARMLESS
    is_unverified: bool = False
    """The call suits a spot check, and no spot check of this run has covered it yet."""
    is_being_checked: bool = False
    """Whether a spot check is running whose failure would reject the result."""

    @property
    def heeded_effects(self) -> frozenset[str]:
        """The effects, unless the user has chosen to trust the cache."""
        return frozenset() if self.reuse == "trust" else self.effects


class ResultRule(NamedTuple):
    """A row of ``RESULT_RULES``.  *note* is shown to the user, once for each function."""

    name: str
    applies: Callable[[ResultFacts], bool]
    verdict: ReuseVerdict
    note: str = ""


_MADE_AGAIN = (
    "calls of {function}() that {effect} are made again "
    '(to reuse their results: reuse="trust" or PYBOINC_REUSE=trust)'
)

# What a running thread does is not recorded, so it may have used a socket too.
_MAY_HAVE_ASKED_SERVER = {SOCKET, RUNNING_THREAD}

CHANGED_DEPENDENCY = "changed dependency"

RESULT_RULES = (
    ResultRule(
        "only resuming is wanted",
        lambda facts: facts.reuse == "resume" and facts.has_run_finished,
        ReuseVerdict.RECOMPUTE,
    ),
    ResultRule(
        "effect in a finished run",
        lambda facts: facts.has_run_finished and bool(facts.heeded_effects - {UPDATE}),
        ReuseVerdict.RECOMPUTE,
        _MADE_AGAIN,
    ),
    # The interruption may have cut the thread's work short.
    ResultRule(
        "thread left running",
        lambda facts: RUNNING_THREAD in facts.heeded_effects,
        ReuseVerdict.RECOMPUTE,
        _MADE_AGAIN,
    ),
    # New workers would lack the change.  That matters if the change was the call's only output, or
    # if there is a single worker, where later calls can rely on it, as on a running total.
    ResultRule(
        "changed variables that others need",
        lambda facts: (
            CHANGED_VARIABLES in facts.heeded_effects
            and (facts.has_one_worker or UNSEEN in facts.effects)
        ),
        ReuseVerdict.RECOMPUTE,
        _MADE_AGAIN,
    ),
    ResultRule(
        CHANGED_DEPENDENCY, lambda facts: facts.has_changed_dependency, ReuseVerdict.RECOMPUTE
    ),
    ResultRule("no result", lambda facts: facts.is_lost, ReuseVerdict.RECOMPUTE),
    ResultRule(
        "unchecked edit", lambda facts: facts.edit is ProgramEdit.UNCHECKED, ReuseVerdict.CHECK
    ),
    ResultRule(
        "harmful edit", lambda facts: facts.edit is ProgramEdit.HARMFUL, ReuseVerdict.RECOMPUTE
    ),
    # A server's reply may have changed, so it is checked even with reuse="trust".
    ResultRule(
        "finished run, not verified",
        lambda facts: (
            facts.has_run_finished
            and facts.is_unverified
            and (facts.reuse != "trust" or bool(facts.effects & _MAY_HAVE_ASKED_SERVER))
        ),
        ReuseVerdict.CHECK,
    ),
    ResultRule("check in progress", lambda facts: facts.is_being_checked, ReuseVerdict.CHECK),
    # With several workers, no call can rely on such a change, so it is usually just memoization.
    ResultRule(
        "changed variables",
        lambda facts: CHANGED_VARIABLES in facts.heeded_effects,
        ReuseVerdict.REUSE,
        "calls of {function}() that {effect} are not repeated when a run resumes, so later calls "
        "lack those changes (if they need them: fresh=True or PYBOINC_FRESH=1)",
    ),
    # Repeating the call could add to a total twice.  But the user may want it to continue.
    ResultRule(
        "updated file",
        lambda facts: facts.has_run_finished and UPDATE in facts.heeded_effects,
        ReuseVerdict.REUSE,
        "calls of {function}() that {effect} are not repeated, so they do not continue from that "
        'file (if they should: reuse="resume" or PYBOINC_REUSE=resume)',
    ),
    ResultRule("unchanged", lambda facts: True, ReuseVerdict.REUSE),
)


@cache  # a pool may look up a million calls, with few different facts
def decide(facts: ResultFacts) -> ResultRule:
    return next(rule for rule in RESULT_RULES if rule.applies(facts))
