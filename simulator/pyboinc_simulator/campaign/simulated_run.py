"""The record of one simulated run of a *master* (the user's program), restarts included."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from pyboinc.app.differences import describe_difference
from pyboinc.app.user_classes import UserClasses
from pyboinc_simulator.campaign.files_written import WrittenFile
from pyboinc_simulator.campaign.kill_points import StepCount


@dataclass(frozen=True)
class Call:
    """One job submission: the *slave* (the script to run), its limits and its encoded input."""

    slave: str
    limits: Mapping[str, Any]
    input: bytes


@dataclass(frozen=True)
class MasterExit:
    """How one master process ended: its exit code (-N for signal N) and its output.

    ``steps`` counts the points it passed at which it could have been killed, and ``killed_before``
    names the one at which it was, if any.  ``files_outside`` lists the files it opened for writing
    outside its directory.
    """

    exit_code: int
    stdout: str
    stderr: str
    killed_before: str | None = None
    steps: tuple[StepCount, ...] = ()
    files_outside: tuple[str, ...] = ()


@dataclass(frozen=True)
class Run:
    """The result of one run.  All master processes except the last were killed.

    ``time`` is its duration in virtual seconds.  ``failed`` and ``wrong`` count the jobs that
    failed or whose accepted output is wrong.  ``changed_call`` describes the first call to differ
    from the fault-free run.  ``trace`` has a line per event.  ``files`` are those that it wrote.
    """

    master_exits: tuple[MasterExit, ...]
    time: float
    calls: tuple[Call, ...]
    retries: int
    failed: int
    wrong: int = 0
    contacted_project: bool = True
    changed_call: str | None = None
    trace: tuple[str, ...] = ()
    files: Mapping[str, WrittenFile] = field(default_factory=dict)

    @property
    def last_exit(self) -> MasterExit:
        return self.master_exits[-1]

    @property
    def kill_steps(self) -> list[str]:
        """The step at which each earlier master process was killed."""
        return [master_exit.killed_before or "" for master_exit in self.master_exits[:-1]]


def describe_changed_call(
    fault_free: Sequence[Call], calls: Sequence[Call], initial_calls: int, classes: UserClasses
) -> str | None:
    """Describe the first of *calls* that differs from *fault_free*: the likely cause of a mismatch.

    The first *initial_calls* were made before any result arrived.  *classes* decodes inputs.
    """
    for number, (expected, actual) in enumerate(zip(fault_free, calls, strict=False)):
        if change := _describe_change(expected, actual, classes):
            advice = (
                "make_calls must make the same calls in every run: does it read the clock, random "
                "numbers or the order of a set?"
                if number < initial_calls
                else "calls that handle_result makes may depend on results, not on their order"
            )
            return f"call {number} has changed since the run without faults: {change}. {advice}"
    return None


def _describe_change(expected: Call, actual: Call, classes: UserClasses) -> str | None:
    if (expected.slave, expected.limits) != (actual.slave, actual.limits):
        limits = f" with {dict(expected.limits)}" if expected.limits else ""
        return f"it called {expected.slave}{limits} then"
    if expected.input == actual.input or classes.same(expected.input, actual.input):
        return None
    inputs = classes.decode(expected.input), classes.decode(actual.input)
    return describe_difference(*inputs, "input") or "its input is different"
