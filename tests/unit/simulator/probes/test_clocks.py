"""The fast clock, a fake clock that makes a job believe that hours pass while it runs."""

from __future__ import annotations

from itertools import pairwise

from pyboinc_simulator.probes.clocks import TIMESTAMP_PATTERN, FastClock
from pyboinc_simulator.probes.probe import Trait


def read_clock(trait: Trait, count: int) -> list[float]:
    clock = FastClock(trait)
    return [clock.read() for _ in range(count)]


def test_jumps_are_few_and_reach_the_end_of_a_long_job() -> None:
    """A *jump* is an advance of over a minute, which makes a job that saves periodically save.

    Jumps must occur both at the first readings and near the last, but not so often that the job
    does little else than save.
    """
    steps = enumerate(pairwise(read_clock(Trait.FAST_CLOCK, 100_000)))
    jumps = [index for index, (earlier, later) in steps if later - earlier > 60]
    assert len(jumps) < 200
    assert jumps[:3] == [0, 1, 2]
    assert jumps[-1] > 90_000


def test_timestamps_of_both_years_are_recognized() -> None:
    """The fast clock starts in 2001, and its variant ``OTHER_YEAR`` in 2029."""
    for trait in (Trait.FAST_CLOCK, Trait.OTHER_YEAR):
        seconds = read_clock(trait, 1000)[-1]
        assert TIMESTAMP_PATTERN.fullmatch(str(seconds))
        assert TIMESTAMP_PATTERN.fullmatch(str(int(seconds * 1e9)))
