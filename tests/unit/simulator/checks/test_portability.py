"""The check *portability* tells bugs from harmless differences, and confirms its causes."""

from __future__ import annotations

import pytest
from pyboinc_simulator.checks.causes.other_cores import differs_from_all, only_reports_cores
from pyboinc_simulator.checks.causes.portability_causes import advice_on_last_bits

from pyboinc.codec import dumps


@pytest.mark.parametrize(
    ("actual", "repeat", "is_harmless"),
    [
        ("7 0.5", "7 0.5", True),
        ("7 0.5000000001", "7 0.5000000001", True),
        ("7 0.6", "7 0.7", True),
        ("7 0.6", "7 0.6", False),
        ("7", "7", False),
    ],
)
def test_job_may_report_its_cores(actual: str, repeat: str, is_harmless: bool) -> None:
    assert only_reports_cores(["2 0.5"], [actual], [[repeat]]) == is_harmless


@pytest.mark.parametrize(
    ("one_core", "actual", "more_cores", "is_wrong"),
    [
        ("sum 128", "sum 126", "sum 128", True),
        ("1 sum 128", "7 sum 126", "8 sum 128", True),
        ("rows 1 2 3", "rows 1 2", "rows 1 2 3", True),
        ("workers 1", "workers 4", "workers 4", False),
        ("mean 0.51", "mean 0.49", "mean 0.52", False),
        ("mean 0.51", "mean 0.49", "mean 0.51001", False),
        ("sum 1.0", "sum 1.00001", "sum 1.0", False),
        ("parts 6", "parts 3 3", "parts 2 2 2", False),
    ],
)
def test_value_is_wrong_if_fewer_and_more_cores_agree_on_another(
    one_core: str, actual: str, more_cores: str, is_wrong: bool
) -> None:
    assert differs_from_all([one_core], [actual], [[more_cores]]) == is_wrong


@pytest.mark.parametrize(("actual", "fix"), [(1 + 1e-15, "=1e-9"), (1 + 1e-7, "=1e-5"), (1.5, "")])
def test_tolerance_is_suggested_only_if_it_covers_the_difference(actual: float, fix: str) -> None:
    advice = advice_on_last_bits(dumps(1.0), dumps(actual))
    assert fix in advice.fix
    assert bool(fix) == bool(advice.fix)
