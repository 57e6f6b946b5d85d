"""The simulated server's timers: periodic passes of BOINC's daemons, and report deadlines.

To save events, a daemon's pass is scheduled only when its queue is not empty, and all instances
(attempts at a workunit) with the same delay bound share one alarm, set to their next deadline.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import ceil, inf

from pyboinc_simulator.world.clock import Alarm, Clock
from pyboinc_simulator.world.jobs import Job, Task
from pyboinc_simulator.world.state_table import DAEMONS, Event, StateChange

_DAEMON_PASS = int(Event.DAEMON_PASS)  # an int is faster than an enum member


class SimulatedDaemon:
    """The transitioner, validator, assimilator or file deleter; *number* is its index in DAEMONS.

    The daemon wakes every *interval* seconds, or immediately if that is 0.  It calls *apply_change*
    with each workunit that it changes and the change.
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
        """The time of the first pass, staggered so that the daemons do not wake together."""
        self._apply_change = apply_change
        self._number = number
        self.queue: list[Job] = []
        """The workunits for the next pass.  Duplicates are harmless."""
        self._wakes_at = -1.0
        """The time of the next pass, or of the last one if the queue has been empty since."""

    def schedule_pass(self) -> None:
        """Schedule the next pass.  Call this just before adding to an empty queue."""
        now = self._clock.now
        if self._wakes_at < now:
            interval, first = self._interval, self._first_wakes_at
            time = ceil((now - first) / interval) * interval + first if interval else now
            self._wakes_at = time if time > now else now
        self._clock.call_soon(self._run_pass, self._wakes_at)

    def _run_pass(self) -> None:
        """Process the queue once.  The next pass is scheduled when a workunit is queued."""
        number, queue, apply_change = self._number, self.queue, self._apply_change
        self.queue = []
        for job in queue:
            state = job.state
            if number in state.daemons_due:
                change = state.changes[_DAEMON_PASS].get(number)
                apply_change(job, change or state.after(_DAEMON_PASS, number))


class Deadlines(Alarm):
    """The deadlines of all instances with one *delay_bound*; they expire in the order sent.

    The alarm removes itself from *all_deadlines* when no instance is left.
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
        """A snapshot of ``tasks``: a dict is slow to find its first key after many deletions."""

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
