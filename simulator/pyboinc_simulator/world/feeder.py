"""Models BOINC's feeder, which offers the scheduler a window onto the queue of unsent instances.

In BOINC (``sched/feeder.cpp``), the feeder fills about a hundred shared-memory slots from the
database.  It keeps going while it finds something to add, and otherwise sleeps for a few seconds.
The simulator does not schedule these passes: it catches up on them when a host requests work.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from pyboinc_simulator.world.jobs import NO_HOST, Job, Task

_PASS_SECONDS: Final = 0.05
"""How long one pass of the feeder over the database takes (our assumption)."""


class Feeder:
    """The unsent instances: *size* slots that hosts are served from, and a queue per priority."""

    def __init__(self, size: int, interval: float) -> None:
        self.slots: deque[Task] = deque()
        """The instances that the scheduler sees."""
        self.make_workunit: Callable[[], None] | None = None
        """An optional callback that creates a workunit on demand, for an endless supply of work."""
        self.sleeps_from = self.sleeps_until = 0.0
        """The feeder's next sleep.  Outside this interval, it keeps the slots as full as it can."""
        self._size = size
        self._interval = interval
        self._queue_of_priority: dict[int, deque[Task]] = {}
        self._queues: list[deque[Task]] = []
        """The same queues, highest priority first."""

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
        """Catch up on the feeder's passes up to *now*, which must be outside its known sleep."""
        last_pass = now
        if now >= self.sleeps_until and self._interval:
            # The feeder has been cycling between a pass and a sleep; find when it last woke.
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
