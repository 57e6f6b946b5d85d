"""Virtual time: SimPy's environment, with events at exact times.

Hosts, deadlines and daemons are alarms, which are cheaper than SimPy's processes.  Processes of
SimPy can live on the same clock.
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
"""An entry of a queue, as SimPy has them: time, priority, event number and event."""


@contextmanager
def gc_paused() -> Iterator[None]:
    """Pause the garbage collector, which takes long and finds nothing in a simulation."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


class Alarm:
    """Something that happens again and again, such as all that a host does.

    It is queued like an event, but needs no new object for each time.
    """

    __slots__ = ()

    def ring(self, now: float) -> float:
        """Do what is due, and return when to ring next; infinity means not before it is set."""
        raise NotImplementedError


class Clock:
    """Virtual time in seconds, from 0 on.

    SimPy schedules by delays, and ``now + (time - now)`` differs from *time* in the last bit: a
    task would not quite be finished when its event comes.  So the time itself is put into
    the queue.  There are two queues, so that the many events of daemons, which are due within
    seconds, need not pass those of all hosts on their way in and out.
    """

    def __init__(self) -> None:
        self.environment = simpy.Environment()
        self.now = 0.0
        self._simpy_queue: list[_Entry] = self.environment._queue  # type: ignore[assignment] # whose priorities are whole numbers
        self._alarms: list[_Entry] = []
        self._event_numbers = self.environment._eid
        self._event_numbers_used = 0

    def set(self, alarm: Alarm, time: float) -> None:
        """Let *alarm* ring at *time*, or now if that is past; it must not be set already."""
        heappush(self._alarms, (max(time, self.now), URGENT, next(self._event_numbers), alarm))

    def call_soon(self, callback: Callable[[], None], time: float) -> None:
        """Call *callback* once at *time*, which is near and not past."""
        heappush(self._simpy_queue, (time, URGENT, next(self._event_numbers), callback))

    def run_until(self, time: float, stop_when: Sized = ()) -> None:
        """Run all events up to *time*, or until *stop_when* is not empty.

        The clock then stands at the last event; :meth:`advance_to` moves it on.
        """
        alarms, simpy_queue = self._alarms, self._simpy_queue
        environment, numbers = self.environment, self._event_numbers
        with gc_paused():
            while True:  # Python 3.11 does not optimise a loop with a condition in its first call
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
                        environment.step()  # raises what a process has raised
                    continue
                if not alarms:
                    return
                now, _, _, alarm = alarms[0]
                if now > time:
                    return
                # An alarm may wake a process of SimPy's, which then reads SimPy's own time.
                self.now = environment._now = now
                next_time = alarm.ring(now)
                # It is still the first in the queue: whatever was set meanwhile comes after it.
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
        """How many events there have been, with those that are still to come."""
        self._event_numbers_used += 1  # reading the counter of numbers uses one up
        return next(self._event_numbers) - self._event_numbers_used + 1
