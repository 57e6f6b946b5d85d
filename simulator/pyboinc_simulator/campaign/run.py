"""The record of one simulated run of a *master* (the user's program), restarts included."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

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
        """The exit of the final master process."""
        return self.master_exits[-1]

    @property
    def kill_steps(self) -> list[str]:
        """The step at which each earlier master process was killed."""
        return [master_exit.killed_before or "" for master_exit in self.master_exits[:-1]]
