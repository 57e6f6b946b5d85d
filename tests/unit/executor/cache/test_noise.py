"""Tests how a spot check tells noise in a result from a change."""

from types import SimpleNamespace

import numpy as np
import pytest

from pyboinc.executor.cache.noise import differ_only_in_time_stamps, find_noise, have_common_part

SHAPES = {
    "[1]": lambda value, seconds: (value, seconds),
    "['log'][0]": lambda value, seconds: {"value": value, "log": [seconds]},
    ".seconds": lambda value, seconds: SimpleNamespace(value=value, seconds=seconds),
    ".split()[2]": lambda value, seconds: f"{value} after {seconds}s",
    "[0][1]": lambda value, seconds: np.array([[value, seconds]]),
}
"""Results with a value and a duration, by the place of the duration."""


@pytest.mark.parametrize("place", SHAPES)
def test_duration_is_noise_but_a_new_value_beside_it_is_a_change(place):
    result = SHAPES[place]
    assert have_common_part(result(7, 0.1), result(7, 0.2))
    assert find_noise(result(7, 0.1), result(7, 0.2), result(7, 0.3)) == [place]
    assert find_noise(result(7, 0.1), result(8, 0.2), result(8, 0.3)) is None


def test_flags_and_repeated_arguments_prove_nothing():
    results = [("water", True, estimate) for estimate in (0.98, 999.7, 1000.2)]
    assert find_noise(*results, arguments=[{"solvent": "water"}]) is None


@pytest.mark.parametrize(
    ("cached", "new", "expected"),
    [
        ((7, 1.0), (7, 3.0), True),
        ((7, 1.0), (8, 3.0), False),
        ((7, 1.0), (7, 1.5), False),
        (1.0, 3.0, False),
    ],
)
def test_time_stamp_beside_a_result_needs_no_second_result(cached, new, expected):
    assert differ_only_in_time_stamps(cached, new, began_at=2.0) == expected


@pytest.mark.parametrize(
    "results",
    [
        (0.1, 0.2, 0.3),
        ((0.1, 1.1), (0.2, 1.2), (0.3, 1.3)),
        ((7, 0.1, "more"), (7, 0.2), (7, 0.3)),
        ([7, 0.1], (7, 0.2), (7, 0.3)),
        [(7, np.full(1001, x)) for x in range(3)],
    ],
    ids=["only noise", "noise in all items", "other length", "other type", "large array"],
)
def test_check_fails_if_nothing_can_be_compared(results):
    assert find_noise(*results) is None
    assert not have_common_part(*results[:2])
