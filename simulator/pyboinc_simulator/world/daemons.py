"""What wakes a server: its daemons, every few seconds, and deadlines that pass.

A daemon's next pass is an event only if its queue is not empty.  All instances with the same delay
bound share one event, which is the next of their deadlines.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import ceil, inf

from pyboinc_simulator.world.clock import Alarm, Clock
from pyboinc_simulator.world.jobs import Job, Task
from pyboinc_simulator.world.state_table import DAEMONS, Event, StateChange

_DAEMON_PASS = int(Event.DAEMON_PASS)  # a plain number is quicker than a member of an enumeration


class SimulatedDaemon:
    """The transitioner, validator, assimilator or file deleter, by its *number* in DAEMONS.

    It wakes every *interval* seconds; if that is 0, it never sleeps.  *apply_change* is called with
    each workunit that a pass changes, and with the change.
    """

    def __init__(
        self,
        clock: Clock,
        number: int,
        interval: float,
        apply_change: Callable[[Job, StateChange], None],
    ) -> None:
        self._clock = clock
        self._interval = interval
        self._first_wakes_at = interval * number / len(DAEMONS)
        """When it first wakes: not when the other daemons do."""
        self._apply_change = apply_change
        self._number = number
        self.queue: list[Job] = []
        """The workunits that its next pass looks at; it does no harm if one is there twice."""
        self._wakes_at = -1.0
        """When it wakes next; or when it last woke, if its queue has been empty since."""

    def schedule_pass(self) -> None:
        """Set the next pass, because the first workunit is about to be queued."""
        now = self._clock.now
        if self._wakes_at < now:
            interval, first = self._interval, self._first_wakes_at
            time = ceil((now - first) / interval) * interval + first if interval else now
            self._wakes_at = time if time > now else now
        self._clock.call_soon(self._run_pass, self._wakes_at)

    def _run_pass(self) -> None:
        """Do one pass over the queue; the next one is set when something is queued."""
        number, queue, apply_change = self._number, self.queue, self._apply_change
        self.queue = []
        for job in queue:
            state = job.state
            if number in state.daemons_due:
                change = state.changes[_DAEMON_PASS].get(number)
                apply_change(job, change or state.after(_DAEMON_PASS, number))


class Deadlines(Alarm):
    """The deadlines of all instances with one *delay_bound*, which pass in the order of sending.

    It is in *all_deadlines* as long as it is set.
    """

    def __init__(
        self,
        delay_bound: float,
        all_deadlines: dict[float, Deadlines],
        on_missed: Callable[[Task], None],
    ) -> None:
        self._delay_bound = delay_bound
        self._all_deadlines = all_deadlines
        self._on_missed = on_missed
        self.tasks: dict[Task, None] = {}
        """The instances that are awaited, as an ordered set."""
        self._oldest: deque[Task] = deque()
        """An earlier copy of these: a dict is slow to find its first key after many deletions."""

    def ring(self, now: float) -> float:
        """Call *on_missed* with each instance whose deadline has passed."""
        while self.tasks:
            if not self._oldest:
                self._oldest.extend(self.tasks)
            task = self._oldest[0]
            if task in self.tasks:
                if task.deadline > now:
                    return task.deadline
                task.stop_awaiting()
                self._on_missed(task)
            self._oldest.popleft()
        del self._all_deadlines[self._delay_bound]
        return inf
