"""Detects tasks that their hosts have not reported in time.

Few deadlines are missed, so a task has no timer of its own.  Tasks with the same *delay bound* (the
time allowed) expire in the order in which they were sent, so one SimPy process waits for them all.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Generic, Protocol, TypeVar

import simpy


class _HasDeadline(Protocol):
    deadline: float


Task = TypeVar("Task", bound=_HasDeadline)


class Deadlines(Generic[Task]):
    """Watches all tasks with one *delay_bound*, and passes overdue ones to *on_missed*."""

    def __init__(self, delay_bound: float, on_missed: Callable[[Task], None]) -> None:
        self.delay_bound = delay_bound
        self.awaited: dict[Task, None] = {}
        """The tasks that are neither reported nor overdue, as an ordered set."""
        self.is_watching = False
        """Whether the process runs.  It ends when it finds no task awaited."""
        self._on_missed = on_missed

    def start_watching(self, environment: simpy.Environment) -> None:
        self.is_watching = True
        environment.process(self._expire_overdue(environment))

    def _expire_overdue(self, environment: simpy.Environment) -> Generator[simpy.Event, None, None]:
        while self.awaited:
            for task in list(self.awaited):
                while task in self.awaited and task.deadline > environment.now:
                    yield environment.timeout(task.deadline - environment.now)
                if task in self.awaited:
                    del self.awaited[task]
                    self._on_missed(task)
        self.is_watching = False
