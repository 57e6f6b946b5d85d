"""A report names each bug once, gives only confirmed causes, and is short by default."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
from pyboinc_simulator.checks.findings import Finding, Severity, one_for_each_bug
from pyboinc_simulator.checks.running import budget
from pyboinc_simulator.checks.running.budget import ExperimentBudget, OutOfRuns, OutOfTime


def error(check, **fields):
    return Finding(check, Severity.ERROR, "title", **fields)


def warning(check, **fields):
    return replace(error(check, **fields), severity=Severity.WARNING)


@pytest.mark.parametrize(
    ("findings", "expected"),
    [
        ([warning("a", cause="x"), error("b", cause="x")], ["error a b"]),
        ([warning("a", cause="x"), error("b", cause="y")], ["error b", "warning a"]),
        ([error("a"), error("b")], ["error a", "error b"]),
        ([error("a"), error("b", cause="x")], ["error b", "error a"]),
        ([error("a", root_check="b"), error("b", cause="x")], ["error b a"]),
        ([error("a", root_check="b"), warning("b", cause="x")], ["error a", "warning b"]),
        ([error("a", root_check="b"), warning("b")], ["error a", "warning b"]),
        (
            [error("a", root_check="b"), warning("b", cause="x", is_internal=True)],
            ["error a", "warning b"],
        ),
    ],
)
def test_finding_is_listed_beneath_its_root(findings, expected):
    described = [
        " ".join([root.severity, root.check, *(other.check for other in root.consequences)])
        for root in one_for_each_bug(findings)
    ]
    assert described == expected


def test_each_explanation_gets_the_same_number_of_runs():
    allowance = ExperimentBudget(math.inf, limits_all=False)
    for _ in range(2):
        with allowance.explanation():
            for _ in range(budget.RUNS_PER_EXPLANATION):
                allowance.spend(1000)
            with pytest.raises(OutOfRuns):
                allowance.spend(0)


def test_default_time_limit_spares_essential_experiments():
    allowance = ExperimentBudget(0, limits_all=False)
    allowance.spend(1)
    with allowance.explanation(), pytest.raises(OutOfTime):
        allowance.spend(1)
