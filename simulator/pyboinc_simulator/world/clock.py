"""The simulator's virtual clock: a SimPy environment extended with events at exact times.

Most of the simulation uses :class:`Alarm` objects and plain callbacks, which are cheaper than SimPy
processes.  SimPy processes can still run on the same clock.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator, Sized
from contextlib import contextmanager
from heapq import heappop, heappush, heapreplace
from math import inf
from typing import Any

import simpy
from simpy.events import URGENT

__all__ = ["Alarm", "Clock", "gc_paused"]

_Entry = tuple[float, int, int, Any]
"""A queue entry in SimPy's format: time, priority, event number and event."""


@contextmanager
def gc_paused() -> Iterator[None]:
    """Pause the garbage collector, which is slow and finds nothing to free in a simulation."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


class Alarm:
    """A recurring event, such as the activity of one host.

    The same object is requeued for each occurrence, which avoids allocations.
    """

    __slots__ = ()

    def ring(self, now: float) -> float:
        """Do the work that is due; return the next time to ring, or infinity to stop until set."""
        raise NotImplementedError


class Clock:
    """Virtual time in seconds, starting at 0.

    SimPy schedules by delay, and ``now + (time - now)`` can differ from *time* in the last bit, so
    a task could be woken just before it is finished.  This class queues absolute times instead.
    Alarms have a separate heap, which keeps the heap of frequent, short-term daemon events small.
    """

    def __init__(self) -> None:
        self.environment = simpy.Environment()
        self.now = 0.0
        self._simpy_queue: list[_Entry] = self.environment._queue  # type: ignore[assignment] # priorities are ints
        self._alarms: list[_Entry] = []
        self._event_numbers = self.environment._eid
        self._counter_reads = 0

    def set(self, alarm: Alarm, time: float) -> None:
        """Schedule *alarm* for *time*, or for now if that is past.  It must not be set already."""
        heappush(self._alarms, (max(time, self.now), URGENT, next(self._event_numbers), alarm))

    def call_soon(self, callback: Callable[[], None], time: float) -> None:
        """Call *callback* once at *time*, which must be now or in the near future."""
        heappush(self._simpy_queue, (time, URGENT, next(self._event_numbers), callback))

    def run_until(self, time: float, stop_when: Sized = ()) -> None:
        """Run all events up to *time*, or until *stop_when* is not empty.

        The clock stops at the last event processed; use :meth:`advance_to` to move it further.
        """
        alarms, simpy_queue = self._alarms, self._simpy_queue
        environment, numbers = self.environment, self._event_numbers
        with gc_paused():
            while True:  # Python 3.11 would not optimise `while condition` in the first call
                if stop_when:
                    return
                if simpy_queue and (not alarms or simpy_queue[0] < alarms[0]):
                    now, _, _, event = simpy_queue[0]
                    if now > time:
                        return
                    self.now = environment._now = now
                    if callable(event):
                        heappop(simpy_queue)
                        event()
                    else:
                        environment.step()  # propagates exceptions from processes
                    continue
                if not alarms:
                    return
                now, _, _, alarm = alarms[0]
                if now > time:
                    return
                # Keep SimPy's time in sync, because an alarm may wake a SimPy process.
                self.now = environment._now = now
                next_time = alarm.ring(now)
                # The alarm is still at the top of the heap: anything it scheduled sorts later.
                if next_time == inf:
                    heappop(alarms)
                else:
                    next_time = next_time if next_time > now else now
                    heapreplace(alarms, (next_time, URGENT, next(numbers), alarm))

    def advance_to(self, time: float) -> None:
        """Set the clock to *time*; nothing may be due before it."""
        if self.now < time < inf:
            self.now = self.environment._now = time

    @property
    def is_idle(self) -> bool:
        return not self._alarms and not self._simpy_queue

    @property
    def event_count(self) -> int:
        """The number of events scheduled so far, including pending ones."""
        self._counter_reads += 1  # each read consumes one event number
        return next(self._event_numbers) - self._counter_reads + 1
