"""Timers for a single-threaded main loop, which asks how long it may sleep and runs what is due."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import count


class Timers:
    """Actions that wait for their time on the *clock*; ties run in the order of scheduling."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._heap: list[tuple[float, int, Callable[[], None]]] = []  # due time, order, action
        self._order = count()

    def call_later(self, seconds: float, action: Callable[[], None]) -> None:
        heapq.heappush(self._heap, (self._clock() + seconds, next(self._order), action))

    def seconds_to_next(self, maximum: float) -> float:
        """Return the seconds until the next action is due, but at most *maximum*."""
        if not self._heap:
            return maximum
        due, _, _ = self._heap[0]
        return max(0.0, min(maximum, due - self._clock()))

    def run_due(self) -> None:
        while self.seconds_to_next(maximum=1.0) == 0:
            _, _, action = heapq.heappop(self._heap)
            action()
