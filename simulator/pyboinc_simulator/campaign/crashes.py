"""Chooses, from a seed, where a simulation kills the *master* (the user's program).

A *step* is a point at which the master can be killed, such as a disk write or a job submission.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, NotRequired, TypedDict

from pyboinc.faults.draws import uniforms


class StepCount(NamedTuple):
    """A kind of step, its subject (such as a file name), and how often the master reached it."""

    step: str
    subject: str
    times: int


class KillPoint(TypedDict):
    """The step before which a master is killed.

    The master is killed at the ``number``-th step that matches the glob patterns ``step`` and
    ``subject`` (by default, any step), or at its ``latest``-th step overall if that comes first.
    """

    number: int
    step: NotRequired[str]
    subject: NotRequired[str]
    latest: NotRequired[int]


MAX_DOWNTIME_SECONDS = 86_400.0
"""The longest time that a killed master stays down."""

_STEPS_OF_MASTER_START = 20
"""The approximate number of steps that a master takes to start up."""

_FIRST_START_STEPS = ("remove", "make directory", "make calls", "end")
"""Steps not chosen for a restarted master: those unique to a first start, and the end."""


class _KillDraws(NamedTuple):
    """The random numbers in [0, 1) that decide one kill."""

    kind: float
    occurrence: float
    restart: float
    downtime: float
    latest: float


def _draw(seed: int, kill_index: int) -> _KillDraws:
    return _KillDraws(*uniforms(seed, "crash", kill_index)[: len(_KillDraws._fields)])


def choose_kill_points(seed: int, kills: int, steps: Sequence[StepCount]) -> list[KillPoint]:
    """Choose one kill point for each of *kills* successive masters, given a run's *steps*.

    The kind of step is drawn first, so that rare kinds (commits) are hit as often as common ones
    (result handling).  Then an occurrence of that kind is drawn, later in the run for each
    successive master.  A master that never reaches its point is killed at the fallback ``latest``.
    """
    points: list[KillPoint] = []
    step_count = sum(step.times for step in steps)
    for kill_index in range(kills):
        draws = _draw(seed, kill_index)
        kinds = _steps_of_first_start(steps) if kill_index == 0 else _steps_after_restart(steps)
        step, subject, times = kinds[int(draws.kind * len(kinds))]
        # A restarted master replays the steps of its predecessors, so aim further into the run.
        number = 1 + int(times * (kill_index + draws.occurrence) / kills)
        latest = _STEPS_OF_MASTER_START + int(step_count * (kill_index + 1 + draws.latest) / kills)
        points.append({"step": step, "subject": subject, "number": number, "latest": latest})
    return points


def _steps_of_first_start(steps: Sequence[StepCount]) -> list[StepCount]:
    return [count for count in steps if count.step != "end"]


def _steps_after_restart(steps: Sequence[StepCount]) -> list[StepCount]:
    """Return the kinds of steps that a master probably takes after a restart."""
    handlers_submit_jobs = any(count.step == "make jobs" and count.times > 1 for count in steps)
    repeated_steps = []
    for count in steps:
        is_done_once = count.step in _FIRST_START_STEPS or "bundles" in count.subject
        makes_call = count.step == "call" or count.subject == ".pyboinc/spool"
        if is_done_once or (makes_call and not handlers_submit_jobs):
            continue
        repeated_steps.append(count)
    return repeated_steps


def downtime(seed: int, kill_index: int) -> float:
    """Return how many seconds the master stays down after a kill; zero in a quarter of cases."""
    draws = _draw(seed, kill_index)
    return 0.0 if draws.restart < 0.25 else MAX_DOWNTIME_SECONDS * draws.downtime**3
