"""Explains a differing run by the first *call* (job submission) that changed.

If a program submits other jobs than in its fault-free run, that is the likely cause of any
difference in its results.
"""

from __future__ import annotations

from collections.abc import Sequence

from pyboinc.app.differences import describe_difference
from pyboinc.app.user_classes import UserClasses
from pyboinc_simulator.campaign.run import Call

_ADVICE_FOR_INITIAL_CALLS = (
    "make_calls must make the same calls in every run: does it read the clock, random numbers or "
    "the order of a set?"
)
_ADVICE_FOR_LATER_CALLS = "calls that handle_result makes may depend on results, not on their order"


def describe_changed_call(
    fault_free: Sequence[Call], calls: Sequence[Call], initial_calls: int, classes: UserClasses
) -> str | None:
    """Describe the first of *calls* that differs from *fault_free*; None if none does.

    The first *initial_calls* were made before any result arrived.  *classes* decodes inputs.
    """
    for number, (expected, actual) in enumerate(zip(fault_free, calls, strict=False)):
        if change := _describe_change(expected, actual, classes):
            advice = (
                _ADVICE_FOR_INITIAL_CALLS if number < initial_calls else _ADVICE_FOR_LATER_CALLS
            )
            return f"call {number} has changed since the run without faults: {change}. {advice}"
    return None


def _describe_change(expected: Call, actual: Call, classes: UserClasses) -> str | None:
    if (expected.slave, expected.limits) != (actual.slave, actual.limits):
        limits = f" with {dict(expected.limits)}" if expected.limits else ""
        return f"it called {expected.slave}{limits} then"
    if expected.input == actual.input or classes.same(expected.input, actual.input):
        return None
    inputs = classes.decode(expected.input), classes.decode(actual.input)
    return describe_difference(*inputs, "input") or "its input is different"
