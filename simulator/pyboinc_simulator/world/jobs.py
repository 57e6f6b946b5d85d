"""The records that the simulated server and hosts share: jobs, and the tasks that compute them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from pyboinc_simulator.world.deadlines import Deadlines
from pyboinc_simulator.world.host_record import HostRecord
from pyboinc_simulator.world.policies import JobTemplate
from pyboinc_simulator.world.state_table import WorkunitState

NEVER_REPORTED: Final = -1
"""Used in place of an Event for a task that its host never reports."""


class Job:
    """One unit of work.  *sequence* is its creator's number for it.

    A job is computed as one or more *instances*, numbered from 0.  ``hosts[instance]`` is the host
    that an instance was sent to, or None.  *deadlines* watches the instances that have been sent.
    """

    __slots__ = ("deadlines", "hosts", "sequence", "state", "template")

    def __init__(
        self, sequence: int, template: JobTemplate, state: WorkunitState, deadlines: Deadlines[Task]
    ) -> None:
        self.sequence = sequence
        self.template = template
        self.state = state
        self.deadlines = deadlines
        self.hosts: list[HostRecord | None] = []


class Task:
    """An instance of a job on the host that it was sent to."""

    __slots__ = (
        "cpu_seconds",
        "deadline",
        "downloaded_at",
        "finish_uptime",
        "instance",
        "is_reported_twice",
        "job",
        "report",
        "reportable_at",
    )

    # The host sets these when it receives and starts the task.
    report: int
    """The Event that the host will report, or NEVER_REPORTED."""
    downloaded_at: float
    finish_uptime: float
    """The host's uptime at which the task will finish."""

    def __init__(self, job: Job, instance: int, cpu_seconds: float, deadline: float) -> None:
        self.job = job
        self.instance = instance
        self.cpu_seconds = cpu_seconds
        self.deadline = deadline
        self.reportable_at = 0.0
        """The earliest time to report: when the upload completes, or later if the host delays."""
        self.is_reported_twice = False

    @property
    def host(self) -> HostRecord:
        host = self.job.hosts[self.instance]
        assert host is not None
        return host

    def assign_fate(self, fate: TaskFate, sent_at: float) -> None:
        self.report, self.cpu_seconds = fate.report, fate.cpu_seconds
        self.reportable_at = sent_at + fate.min_report_delay
        self.is_reported_twice = fate.is_reported_twice


class TaskFate(NamedTuple):
    """What a host will do with a task; the fields are those of :class:`Task`.

    The host does not report before *min_report_delay* seconds have passed since the task was sent.
    """

    report: int
    cpu_seconds: float
    min_report_delay: float = 0.0
    is_reported_twice: bool = False


ChooseFate = Callable[[Task], TaskFate]
"""Returns the fate of a task that has just been sent."""
