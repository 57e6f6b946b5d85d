"""Reduces a failing scenario to the fewest events that still fail."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

T = TypeVar("T")

MAX_EVENTS = 4
"""A scenario that needs more events than this explains no more than the original does."""


def shrink(events: Sequence[T], fails: Callable[[list[T]], bool]) -> list[T] | None:
    """Return a few of the failing *events*, in their order, that fail too; None if many are needed.

    The last event of the shortest failing prefix is needed.  A bisection finds it, and then the
    next one among those before it, so k of n events take about k * log2(n) runs.
    """
    needed: list[T] = []
    candidates = list(events)
    while candidates and not (needed and fails(needed)):
        if len(needed) == MAX_EVENTS:
            return None
        # The lengths of two prefixes.
        passing = 0
        failing = len(candidates)
        while failing - passing > 1:
            middle = (passing + failing) // 2
            if fails(candidates[:middle] + needed):
                failing = middle
            else:
                passing = middle
        needed.insert(0, candidates[failing - 1])
        del candidates[failing - 1 :]
    return needed
