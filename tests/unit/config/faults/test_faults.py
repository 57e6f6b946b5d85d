"""Tests of choosing injected faults from a seed, of parsing them, and of garbage outputs.

An *ending* fault, such as a crash, decides how an instance ends.  *Accompanying* faults, such as a
restart, can occur in addition.

``plan.draw(job, instance)`` returns the faults of one instance.  The *failure rate* is the share of
instances that get one of the faults in ``FAILURE_MIX_PERCENT``.  *Garbage* is an invalid output, of
which there are several *variants*.
"""

from __future__ import annotations

import pickletools
from collections import Counter

import pytest

from pyboinc.config.faults import (
    ACCOMPANYING_KINDS,
    ENDING_KINDS,
    FAILURE_MIX_PERCENT,
    FaultKind,
    FaultPlan,
    parse_faults,
)
from pyboinc.config.faults.garbage import (
    HOSTILE_SAMPLES,
    VARIANTS,
    choose_variant,
)
from pyboinc.errors import ConfigurationError


def count_faults(plan: FaultPlan, jobs: int) -> Counter[FaultKind]:
    return Counter(kind for i in range(jobs) for kind in plan.draw(i, i % 3))


def test_faults_for_a_seed_are_stable_across_versions() -> None:
    plan = FaultPlan(
        0.3, {FaultKind.WRONG: 0.1, FaultKind.DUPLICATE: 0.2, FaultKind.RESTART: 0.1}, seed=7
    )

    drawn = " ".join("+".join(plan.draw(i, 0)) or "-" for i in range(20))

    assert drawn == (
        "vanish - lost_upload - vanish - crash - vanish vanish - - - error wrong+duplicate error"
        " garbage error+restart duplicate restart"
    )


def test_no_fault_kind_is_both_ending_and_accompanying() -> None:
    assert len({*ENDING_KINDS, *ACCOMPANYING_KINDS}) == len(ENDING_KINDS) + len(ACCOMPANYING_KINDS)


def test_default_fault_mix_has_no_wrong_results() -> None:
    """With a quorum of 1, a wrong output would be accepted and change the program's answer."""
    assert FaultKind.WRONG not in FAILURE_MIX_PERCENT
    assert set(FAILURE_MIX_PERCENT) <= set(ENDING_KINDS)
    assert sum(FAILURE_MIX_PERCENT.values()) == 100


def test_the_failure_rate_is_the_share_of_instances_that_fail() -> None:
    counts = count_faults(FaultPlan(0.4, seed=11), 20_000)

    assert set(counts) == set(FAILURE_MIX_PERCENT)
    assert sum(counts.values()) / 20_000 == pytest.approx(0.4, abs=0.015)
    for kind, share in FAILURE_MIX_PERCENT.items():
        assert counts[kind] / 20_000 == pytest.approx(0.4 * share / 100, abs=0.01)


def test_a_higher_failure_rate_only_adds_failures() -> None:
    wrong = {FaultKind.WRONG: 0.2}
    low = FaultPlan(0.1, wrong, seed=3)
    high = FaultPlan(0.3, wrong, seed=3)

    failed = [i for i in range(2_000) if low.draw(i, 0)]

    assert failed
    assert all(low.draw(i, 0) == high.draw(i, 0) for i in failed)


@pytest.mark.parametrize("kind", [*ENDING_KINDS, *ACCOMPANYING_KINDS])
def test_probability_one_affects_every_instance(kind: FaultKind) -> None:
    assert all(FaultPlan(0, {kind: 1.0}).draw(i, 0) == (kind,) for i in range(50))
    assert not any(FaultPlan(0, {kind: 0.0}).draw(i, 0) for i in range(50))


def test_retries_draw_faults_independently() -> None:
    plan = FaultPlan(0.5, seed=2)

    assert any(plan.draw(i, 0) and not plan.draw(i, 1) for i in range(20))


def test_no_faults_are_injected_unless_requested() -> None:
    assert FaultPlan().draw(0, 0) == ()
    assert FaultPlan(0, {FaultKind.SERVER_OUTAGE: 1.0}).draw(0, 0) == ()
    assert FaultPlan().kinds == set()


def test_server_outages_depend_only_on_seed_and_key() -> None:
    """The *key* names an opportunity for an outage, such as ("poll", 17) for the 17th poll."""
    plan = FaultPlan(0, {FaultKind.SERVER_OUTAGE: 0.3}, seed=4)

    outages = [plan.strikes(FaultKind.SERVER_OUTAGE, "poll", i) for i in range(3_000)]

    assert outages == [plan.strikes(FaultKind.SERVER_OUTAGE, "poll", i) for i in range(3_000)]
    assert sum(outages) / 3_000 == pytest.approx(0.3, abs=0.04)
    assert not plan.strikes(FaultKind.DISK_FULL, "poll", 1)


def test_fault_details_are_independent_of_fault_kind() -> None:
    """``details`` gives random numbers for an instance, such as how far it gets before a fault.

    They must be uniform even among the instances that fail.
    """
    plan = FaultPlan(0.5, seed=5)
    failed = [plan.details(i, 0)[0] for i in range(4_000) if plan.draw(i, 0)]

    assert sum(failed) / len(failed) == pytest.approx(0.5, abs=0.03)
    assert all(0 <= u < 1 for u in plan.details(1, 1))


def test_fault_plan_api_for_third_party_backends_is_stable() -> None:
    plan = FaultPlan(0.25, {FaultKind.LATE: 0.1}, seed=9)
    with pytest.raises(AttributeError, match="failure_rate"):
        plan.failure_rate = 0.0
    assert repr(plan) == "<FaultPlan seed=9 failure_rate=0.25 faults='late=0.1'>"
    assert FaultPlan().is_fault_free and FaultPlan(0, {FaultKind.SERVER_OUTAGE: 0.5}).is_fault_free
    assert not plan.is_fault_free and not FaultPlan(0, {FaultKind.DUPLICATE: 0.1}).is_fault_free
    plan.require(FaultKind, "theirs")
    with pytest.raises(ConfigurationError, match="theirs cannot inject late"):
        plan.require(set(FaultKind) - {FaultKind.LATE}, "theirs")


# ---------------------------------------------------------------- parsing


def test_faults_are_parsed_from_text() -> None:
    assert parse_faults("crash=0.05,late=.02") == {FaultKind.CRASH: 0.05, FaultKind.LATE: 0.02}
    assert parse_faults(" Lost-Upload = 1 , ") == {FaultKind.LOST_UPLOAD: 1.0}
    assert parse_faults("") == {}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("crsh=0.1", "no fault 'crsh'; did you mean crash"),
        ("=0.1", "no fault ''; choose from crash, error"),
        ("crash", "fault crash: '' is not a probability; write crash=P"),
        ("crash=often", "'often' is not a probability"),
        ("crash=1.5", "fault crash: 1.5 is not a probability; give a number from 0 to 1"),
        ("crash=-0.1", "-0.1 is not a probability"),
        ("crash=nan", "'nan' is not a probability"),
        ("crash=0.1,crash=0.2", "crash is given twice"),
        ("crash=0.6,late=0.5", "crash, late sum to 1.1"),
    ],
)
def test_invalid_faults_are_rejected(text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        parse_faults(text)


def test_plan_with_total_probability_above_one_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"failure_rate, wrong sum to 1\.2"):
        FaultPlan(0.5, {FaultKind.WRONG: 0.7})
    with pytest.raises(ConfigurationError, match="failure_rate: 2 is not a probability"):
        FaultPlan(2)
    assert FaultPlan(0.1, {FaultKind.WRONG: 0.7, FaultKind.LATE: 0.2, FaultKind.DUPLICATE: 1}).kinds


# ---------------------------------------------------------------- garbage


def test_every_variant_of_garbage_occurs() -> None:
    counts = Counter(choose_variant(1, i, 0) for i in range(2_000))

    assert set(counts) == set(VARIANTS)
    assert min(counts.values()) > 400


def test_hostile_pickles_are_well_formed() -> None:
    """The first three samples call a function; `pickle` itself would be able to run them."""
    for sample in HOSTILE_SAMPLES[:3]:
        assert [opcode.name for opcode, _, _ in pickletools.genops(sample)][-1] == "STOP"
