"""The summary of a slave's variables identifies their values, without running the user's code.

The simulator takes such a summary, a short text for each variable, to compare a resumed job with an
uninterrupted one.  A value of an unknown type is left out, or is shown as ``Ellipsis`` inside a
container.
"""

from __future__ import annotations

import random
import sys
from types import SimpleNamespace

import numpy as np
import pytest
from pyboinc_simulator.probes.variables import summarize


def summarize_value(value: object) -> str | None:
    return summarize([SimpleNamespace(f_locals={"value": value})]).get("value")


def test_code_of_the_users_objects_is_not_run() -> None:
    calls = []

    class Odd(list):
        def __getattribute__(self, name: str):
            calls.append(name)

        def __repr__(self) -> str:
            calls.append("repr")
            return ""

    assert summarize_value(Odd()) is None
    assert summarize_value([1, Odd()]) == "[1, Ellipsis]"
    assert summarize_value(np.random) is None
    assert calls == []


@pytest.mark.parametrize(
    "make_value",
    [
        int,
        np.float32,
        random.Random,
        np.random.default_rng,
        np.random.RandomState,
        lambda seed: {"key": [np.full(2000, seed)]},
        lambda seed: {seed, "text"},
    ],
)
def test_summary_is_equal_only_for_equal_values(make_value) -> None:
    assert (
        summarize_value(make_value(1))
        == summarize_value(make_value(1))
        != summarize_value(make_value(2))
    )


class State:
    def __init__(self):
        self.step = 3
        self.rows = [1]


@pytest.mark.parametrize(
    ("state", "name"),
    [
        ({"step": 3}, "state['step']"),
        (State(), "state.step"),
        (SimpleNamespace(step=3), "state.step"),
    ],
)
def test_number_inside_a_variable_has_its_own_entry(state, name) -> None:
    assert summarize([SimpleNamespace(f_locals={"state": state})])[name] == "3"


def test_value_that_cannot_be_printed_is_left_out() -> None:
    assert summarize_value(10 ** (sys.get_int_max_str_digits() + 1)) is None
