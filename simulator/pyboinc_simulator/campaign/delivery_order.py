"""Decides which of the finished jobs a master gets next in a scripted run."""

from __future__ import annotations

import heapq
from typing import Generic, TypeVar

from pyboinc.faults.draws import uniform
from pyboinc_simulator.campaign.scenario import Kind, Scenario

T = TypeVar("T")

_EXACT_UP_TO = 100
"""Results are delivered singly, but for one in so many of those that wait: a delivery is slow."""


class DeliveryOrder(Generic[T]):
    """Holds outcomes back, and releases them in the order of a *scenario*."""

    def __init__(self, scenario: Scenario) -> None:
        first = scenario.find(Kind.FIRST)
        last = scenario.find(Kind.LAST)
        self._ranks = {event.job: rank - len(first) for rank, event in enumerate(first)}
        self._ranks |= {event.job: rank for rank, event in enumerate(last, 1)}
        self._is_reversed = bool(scenario.find(Kind.REVERSED))
        self._shuffles = [event.number for event in scenario.find(Kind.SHUFFLED)]
        self._held: list[tuple[int, float, int, T]] = []
        self._count = 0

    def __len__(self) -> int:
        return len(self._held)

    def hold(self, job: int, outcome: T) -> None:
        place = float(-job if self._is_reversed else job)
        if self._shuffles:
            place = uniform(self._shuffles[0], "order", job)
        self._count += 1  # so that outcomes are never compared
        heapq.heappush(self._held, (self._ranks.get(job, 0), place, self._count, outcome))

    def release(self) -> list[T]:
        """Return the next outcomes.  The master handles those of one delivery by their numbers."""
        has_own_rank = self._held[0][0] != 0
        count = 1 if has_own_rank else max(1, len(self._held) // _EXACT_UP_TO)
        return [heapq.heappop(self._held)[-1] for _ in range(count)]
