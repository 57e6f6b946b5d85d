"""The results that wait to be sent, and the feeder that shows a few of them to the scheduler.

BOINC ``sched/feeder.cpp``: a piece of shared memory has room for about a hundred results.  The
feeder fills it from the database.  It goes on while it finds something to add, and otherwise sleeps
for some seconds.  Its passes are not events here: when a host asks for work, all passes since the
last request are done at once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from pyboinc_simulator.world.jobs import NO_HOST, Job, Task

_PASS_SECONDS: Final = 0.05
"""How long one pass of the feeder over the database takes (our assumption)."""


class Feeder:
    """Unsent results: *size* slots that hosts are served from, and a queue for each priority."""

    def __init__(self, size: int, interval: float) -> None:
        self.slots: deque[Task] = deque()
        """The instances that the scheduler sees."""
        self.make_workunit: Callable[[], None] | None = None
        """Adds a workunit when there is nothing to send, for work without end."""
        self.sleeps_from = self.sleeps_until = 0.0
        """When it sleeps next; at any other time its slots are as full as can be."""
        self._size = size
        self._interval = interval
        self._queue_of_priority: dict[int, deque[Task]] = {}
        self._queues: list[deque[Task]] = []
        """The same queues, beginning with the highest priority."""

    def add(self, job: Job, instances: tuple[int, ...]) -> None:
        """Queue new instances of a workunit."""
        queues, priority = self._queue_of_priority, job.template.priority
        if priority not in queues:
            queues[priority] = deque()
            self._queues = [queues[key] for key in sorted(queues, reverse=True)]
        queue = queues[priority]
        for instance in instances:
            job.host_numbers.append(NO_HOST)
            queue.append(Task(job, instance))

    def fill_slots(self, now: float) -> None:
        """Do the passes that the feeder would have done until *now*, when it does not sleep."""
        last_pass = now
        if now >= self.sleeps_until and self._interval:
            # It filled the slots when it last woke; if nothing was sent soon, it slept again.
            period = self._interval + _PASS_SECONDS
            woke = self.sleeps_until + int((now - self.sleeps_until) / period) * period
            last_pass = now if now - woke <= _PASS_SECONDS else woke
        self.sleeps_from = last_pass + _PASS_SECONDS
        self.sleeps_until = self.sleeps_from + self._interval
        slots = self.slots
        while True:
            for queue in self._queues:
                while queue:
                    if len(slots) == self._size:
                        return
                    task = queue.popleft()
                    if task.instance in task.job.state.unsent:
                        slots.append(task)
            if len(slots) == self._size or self.make_workunit is None:
                return
            self.make_workunit()
