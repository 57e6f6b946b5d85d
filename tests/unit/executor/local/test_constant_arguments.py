"""Tests which plain argument is named when no call of the last run is repeated."""

from __future__ import annotations

import pytest

from pyboinc.executor.local.constant_arguments import ConstantArguments


def observed(calls, **keywords):
    constants = ConstantArguments()
    for arguments in calls:
        constants.observe(arguments, keywords)
    return constants


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        pytest.param([(0, "b"), (1, "b")], ["its argument 2"], id="another folder"),
        pytest.param([([], "b"), ([], "b")], ["its argument 2"], id="beside an object"),
        pytest.param([(-1, "a"), (0, "a"), (1, "a")], [], id="grown list"),
        pytest.param([(5, "a"), (5, "a"), (6, "a")], [], id="changed list"),
        pytest.param([(5, "a")], [], id="one call"),
        pytest.param([(5,), (5,)], [], id="one argument"),
        pytest.param([(0, "b"), (1,)], [], id="fewer arguments"),
        pytest.param([(0, "b" * 5000)] * 2, [], id="long text"),
    ],
)
def test_only_an_argument_that_all_calls_share_is_named(calls, expected):
    last_run = observed([(0, "a"), (1, "a")])
    assert observed(calls).changed_since(last_run.first_hashes) == expected


def test_keyword_argument_is_named_by_its_keyword():
    last_run, this_run = (observed([(0,), (1,)], started=time) for time in (1.5, 2.5))
    assert this_run.changed_since(last_run.first_hashes) == ["its argument started"]
