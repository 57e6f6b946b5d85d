"""Tests that each call of a pool gets its own reproducible stream of random numbers.

The quick tests are in ``test_random_streams.py``.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
from scipy import stats

from pyboinc.slave.random_streams import Streams


def generator_factory(name: str) -> Callable[..., Any]:
    return lambda *seed: np.random.Generator(getattr(np.random, name)(*seed))


BIT_GENERATORS = ("MT19937", "PCG64", "PCG64DXSM", "Philox", "SFC64")

FACTORIES: dict[str, Callable[..., Any]] = {
    "random.Random": random.Random,
    "RandomState": np.random.RandomState,
    "RandomState of PCG64": lambda *seed: np.random.RandomState(np.random.PCG64(*seed)),
    **{name: generator_factory(name) for name in BIT_GENERATORS},
}
"""A function for each kind of generator, which creates it with or without a seed."""


def call_key(number: int) -> bytes:
    return b"call %d" % number


def numbers_of_calls(generator: Any, count: int = 1000) -> list[float]:
    """Return the first number that each of *count* calls draws."""
    streams = Streams({"rng": generator})
    numbers = []
    for number in range(count):
        streams.begin(call_key(number))
        numbers.append(generator.random())
        assert streams.used_seeds() == {"rng": streams.digests["rng"]}
    return numbers


@pytest.mark.parametrize("kind", FACTORIES)
def test_calls_draw_independent_numbers(kind: str) -> None:
    numbers, other_seed_numbers = (numbers_of_calls(FACTORIES[kind](seed)) for seed in (1, 2))
    assert len({*numbers, *other_seed_numbers}) == 2000
    assert stats.kstest(numbers, "uniform").pvalue > 0.01
    for others in (numbers[1:] + numbers[:1], other_seed_numbers):
        pairs = np.histogram2d(numbers, others, bins=10, range=[(0, 1), (0, 1)])[0]
        assert stats.chisquare(pairs.ravel()).pvalue > 0.01


def test_bootstrap_with_global_generator_is_correct() -> None:
    """The confidence interval is as wide as theory predicts, and the same in each run."""
    runs = []
    for _ in range(2):
        rng = np.random.default_rng(1)
        weights = rng.normal(10, 2, size=100)
        streams = Streams({"rng": rng})
        means = []
        for number in range(2000):
            streams.begin(call_key(number))
            means.append(rng.choice(weights, size=100).mean())
        runs.append(means)
    assert runs[0] == runs[1]
    low, high = np.quantile(runs[0], [0.025, 0.975])
    assert high - low == pytest.approx(2 * 1.96 * weights.std() / 10, rel=0.05)
