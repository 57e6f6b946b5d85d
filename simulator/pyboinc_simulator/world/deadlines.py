"""Detects tasks that their hosts have not reported in time.

Few deadlines are missed, so a task has no alarm of its own.  Tasks with the same *delay bound* (the
time allowed) expire in the order in which they were sent, and share one alarm, set for the oldest.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Generic, Protocol, TypeVar


class _HasDeadline(Protocol):
    deadline: float


Task = TypeVar("Task", bound=_HasDeadline)


class Deadlines(Generic[Task]):
    """The alarm for all tasks with one *delay_bound*; it passes overdue ones to *on_missed*."""

    def __init__(self, delay_bound: float, on_missed: Callable[[Task], None]) -> None:
        self.delay_bound = delay_bound
        self.awaited: dict[Task, None] = {}
        """The tasks that are neither reported nor overdue, as an ordered set."""
        self.is_set = False
        """Whether the alarm is on the clock.  It comes off when it finds no task awaited."""
        self._on_missed = on_missed
        self._snapshot: deque[Task] = deque()
        """A copy of ``awaited``: a dict is slow to find its first key after many deletions."""

    def ring(self, now: float) -> float:
        """Expire the overdue tasks, and return the next deadline."""
        while self.awaited:
            if not self._snapshot:
                self._snapshot.extend(self.awaited)
            task = self._snapshot[0]
            if task in self.awaited:
                if task.deadline > now:
                    return task.deadline
                del self.awaited[task]
                self._on_missed(task)
            self._snapshot.popleft()
        self._snapshot.clear()
        self.is_set = False
        return inf
