"""Tests the decision whether a pool reuses a result, as a table."""

import pytest

from pyboinc.executor import effects
from pyboinc.executor.cache.rules import (
    RESULT_RULES,
    ProgramEdit,
    ResultFacts,
    ReuseVerdict,
    decide,
)

REUSE, CHECK, RECOMPUTE = ReuseVerdict


def killed(*effects, **facts):
    return ResultFacts(effects=frozenset(effects), is_unverified=True, **facts)


def finished(*effects, **facts):
    return killed(*effects, has_run_finished=True, **facts)


def verified(*effects, **facts):
    return finished(*effects, **facts)._replace(is_unverified=False)


VARIABLES = effects.CHANGED_VARIABLES

ROWS = {
    "killed": (killed(), REUSE),
    "finished": (finished(), CHECK),
    "finished and verified": (verified(), REUSE),
    "finished and trusted": (finished(reuse="trust"), REUSE),
    "finished, only resuming": (verified(reuse="resume"), RECOMPUTE),
    "killed, only resuming": (killed(reuse="resume"), REUSE),
    "killed before its result": (killed(is_lost=True), RECOMPUTE),
    "killed, while another result is checked": (killed(is_being_checked=True), CHECK),
    "edited": (killed(edit=ProgramEdit.UNCHECKED), CHECK),
    "edited and trusted": (verified(edit=ProgramEdit.UNCHECKED, reuse="trust"), CHECK),
    "edit failed its check": (killed(edit=ProgramEdit.HARMFUL, reuse="trust"), RECOMPUTE),
    "changed input": (killed(has_changed_dependency=True), RECOMPUTE),
    "trusted reply of a server": (finished(effects.SOCKET, reuse="trust"), CHECK),
    "trusted reply in a memo": (finished(effects.SOCKET, VARIABLES, reuse="trust"), CHECK),
    "killed with a thread": (killed(effects.RUNNING_THREAD), RECOMPUTE),
    "trusted thread": (finished(effects.RUNNING_THREAD, reuse="trust"), CHECK),
    "killed with a memo": (killed(VARIABLES), REUSE),
    "killed while gathering": (killed(VARIABLES, effects.UNSEEN), RECOMPUTE),
    "killed with a running total": (killed(VARIABLES, has_one_worker=True), RECOMPUTE),
    "finished with a memo": (verified(VARIABLES), RECOMPUTE),
    "finished with a restart file": (verified(effects.UPDATE), REUSE),
    "killed with a restart file": (killed(effects.UPDATE), REUSE),
}


@pytest.mark.parametrize("row", ROWS)
def test_verdict_follows_from_the_facts(row):
    facts, verdict = ROWS[row]
    assert decide(facts).verdict is verdict


def test_every_rule_is_reached():
    assert {decide(facts) for facts, _ in ROWS.values()} == set(RESULT_RULES)


def test_result_with_a_changed_dependency_is_never_used():
    changed = (facts._replace(has_changed_dependency=True) for facts, _ in ROWS.values())
    assert {decide(facts).verdict for facts in changed} == {RECOMPUTE}


@pytest.mark.parametrize(
    "effect", sorted(effects.PHRASES.keys() - {effects.UPDATE, effects.RUNNING_THREAD})
)
def test_effect_is_repeated_only_after_a_finished_run_that_is_not_trusted(effect):
    situations = killed(effect), verified(effect), verified(effect, reuse="trust")
    verdicts = [decide(facts).verdict for facts in situations]
    assert verdicts == [REUSE, RECOMPUTE, REUSE]


def test_only_a_surprising_reuse_has_a_note():
    reused = {row: facts for row, (facts, verdict) in ROWS.items() if verdict is REUSE}
    noted = [row for row, facts in reused.items() if decide(facts).note]
    assert noted == ["killed with a memo", "finished with a restart file"]
