"""The simulator's virtual clock rings alarms and runs SimPy events in the right order.

An *alarm* is an object whose ``ring`` method the clock calls at a given time.  SimPy is a
simulation library, whose *processes* are generators that yield the events they wait for.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from random import Random

import pytest
from pyboinc_simulator.world.clock import Clock
from simpy.events import Event


class CallbackAlarm:
    """An alarm that calls *on_ring* with itself when it rings."""

    def __init__(self, name: int, on_ring: Callable[[CallbackAlarm], None]) -> None:
        self.name = name
        self.on_ring = on_ring

    def ring(self, now: float) -> float:
        self.on_ring(self)
        return inf  # the time at which to ring again: never


def ring_random_alarms(seed: int) -> list[tuple[float, int]]:
    """Return the time and name of every ring, for alarms that keep rescheduling themselves.

    They choose times that are now, in the past, near, and extremely far away.
    """
    random = Random(seed)
    clock = Clock()
    rung = list[tuple[float, int]]()

    def random_time() -> float:
        now = clock.now
        return random.choice(
            [
                now,
                now - 1.0,
                float(random.randrange(0, 2000, 10)),
                now + random.expovariate(1 / 60),
                now + random.expovariate(1e-4),
                now + random.choice([1e9, 2.0**40, 2.0**40 + 1, 1e15, 1e300]),
            ]
        )

    def on_ring(alarm: CallbackAlarm) -> None:
        rung.append((clock.now, alarm.name))
        if len(rung) < 2000:
            clock.set_alarm(alarm, random_time())

    for name in range(60):
        clock.set_alarm(CallbackAlarm(name, on_ring), random_time())
    for until in (0.0, 7.5, 1000.0, 1000.0, 50_000.0):
        clock.run_until(until)
        clock.set_alarm(
            CallbackAlarm(1000, lambda alarm: rung.append((clock.now, alarm.name))), until + 3.0
        )
    clock.run_until(inf)
    assert clock.is_idle
    return rung


def test_events_fire_in_time_order(seed: int) -> None:
    times = [time for time, _ in ring_random_alarms(seed)]
    assert times == sorted(times)


def test_simultaneous_events_fire_in_scheduling_order() -> None:
    clock = Clock()
    rung = list[int]()
    for name in range(50):
        clock.set_alarm(CallbackAlarm(name, lambda alarm: rung.append(alarm.name)), 7.0)
    clock.run_until(inf)
    assert rung == list(range(50))


@pytest.mark.parametrize("has_alarms", [True, False])
def test_simpy_events_share_the_clock(has_alarms: bool) -> None:
    clock = Clock()
    environment = clock.environment
    log = list[tuple[float, float | str]]()

    def process() -> Iterator[Event]:
        for delay in (1.0, 0.0, 100.0, 86_400.0):
            yield environment.timeout(delay)
            log.append((clock.now, environment.now))

    environment.process(process())
    alarm_times = (86_501.0, 86_501.5, 0.5, 1.0, 50.0, 1e9) if has_alarms else ()
    for time in alarm_times:
        clock.set_alarm(CallbackAlarm(0, lambda _: log.append((clock.now, "alarm"))), time)
    for until in (0.7, 90_000.0, inf):
        clock.run_until(until)
    events = [(time, time) for time in (1.0, 1.0, 101.0, 86_501.0)]
    # At equal times the alarms come first, because they were set before the SimPy events.
    assert log == sorted(
        [*events, *((time, "alarm") for time in alarm_times)], key=_time_then_alarms_first
    )


def test_simpy_process_exception_propagates() -> None:
    clock = Clock()
    environment = clock.environment
    handled = list[str]()

    def fails() -> Iterator[Event]:
        yield environment.timeout(1.0)
        raise ValueError("a mistake in the process")

    def handles() -> Iterator[Event]:
        try:
            yield environment.process(fails())
        except ValueError as error:
            handled.append(str(error))

    environment.process(handles())
    clock.run_until(10.0)
    assert handled == ["a mistake in the process"]
    environment.process(fails())
    with pytest.raises(ValueError, match="a mistake in the process"):
        clock.run_until(20.0)


def test_alarm_wakes_simpy_process() -> None:
    clock = Clock()
    times = list[float]()
    rung = clock.environment.event()

    def process() -> Iterator[Event]:
        yield rung
        times.append(clock.environment.now)
        yield clock.environment.timeout(2.0)
        times.append(clock.environment.now)

    clock.environment.process(process())
    clock.set_alarm(CallbackAlarm(0, lambda _: rung.succeed()), 5.0)
    clock.run_until(inf)
    assert times == [5.0, 7.0]


def _time_then_alarms_first(entry: tuple[float, float | str]) -> tuple[float, bool]:
    return entry[0], entry[1] != "alarm"


def test_clock_stops_on_request_and_resumes() -> None:
    clock = Clock()
    rung = list[int]()

    def on_ring(alarm: CallbackAlarm) -> None:
        rung.append(alarm.name)
        if alarm.name == 0:
            clock.stop()

    for name in range(50):
        clock.set_alarm(CallbackAlarm(name, on_ring), 0.1 * name)
    clock.run_until(inf)
    assert (rung, clock.now) == ([0], 0.0)
    clock.run_until(1.0)
    assert (rung, clock.is_idle) == (list(range(11)), False)
