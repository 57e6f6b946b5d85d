"""Records shared by the simulated server and hosts: jobs (workunits), their instances, hosts."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from pyboinc.project import Output
from pyboinc_simulator.world.policies import JobTemplate
from pyboinc_simulator.world.state_table import WorkunitState

NO_HOST: Final = -1
"""The placeholder host number of an unsent instance."""

NEVER_REPORTED: Final = -1
"""Used in place of an Event for an instance that its host never reports."""


class Job:
    """One workunit: its state, and the host assigned to each of its instances."""

    __slots__ = (
        "flops",
        "host_numbers",
        "sequence",
        "state",
        "template",
    )

    def __init__(self, sequence: int, template: JobTemplate, state: WorkunitState) -> None:
        self.sequence = sequence
        self.template = template
        self.flops = template.flops
        self.state = state
        self.host_numbers: list[int] = []
        """The host number of each instance, indexed by instance number."""


class JobOutcome(NamedTuple):
    """A workunit's final result, assimilated at ``time``.  ``instance`` is None if it failed.

    ``output_label`` identifies its output (see :mod:`pyboinc_simulator.world.state_table`).
    """

    job: Job
    instance: int | None
    output_label: Output
    time: float


class HostRecord:
    """The server's record of a host: its speed, quota and track record."""

    __slots__ = (
        "consecutive_valid",
        "cores",
        "flops",
        "instances_sent",
        "instances_sent_before",
        "last_request_day",
        "last_sent_at",
        "max_jobs",
        "number",
        "quota",
    )

    def __init__(self, number: int, flops: float, cores: int, max_jobs: int, quota: int) -> None:
        self.number = number
        self.flops = flops
        self.cores = cores
        self.max_jobs = max_jobs
        """The most jobs in one reply."""
        self.quota = quota
        """The most jobs per processor and day."""
        self.last_request_day = 0
        self.instances_sent = 0
        """The total of instances sent.  Like the next two, tracked only if a policy needs it."""
        self.instances_sent_before = 0
        """The value of ``instances_sent`` at the start of ``last_request_day``."""
        self.last_sent_at = -inf
        self.consecutive_valid = 0
        """The number of valid results since the last error, timeout or invalid result."""


class EndOnHost(NamedTuple):
    """An explicit ending for an instance, used instead of drawing from the host's error rates.

    ``event`` is what the host will report (a value of Event), or NEVER_REPORTED.  The host needs
    ``seconds`` of processor time, and does not report before ``min_report_delay`` seconds have
    passed since the instance was sent.
    """

    event: int
    seconds: float
    min_report_delay: float = 0.0
    is_reported_twice: bool = False


DecideEnd = Callable[[Job, int, HostRecord], EndOnHost]
"""Returns how an instance of a workunit will end on the host that it was sent to."""


class Task:
    """One instance of a workunit; the host that it is sent to decides how it will end."""

    __slots__ = (
        "awaited_among",
        "deadline",
        "downloaded_at",
        "event",
        "finish_uptime",
        "instance",
        "is_reported_twice",
        "job",
        "reportable_at",
        "seconds",
    )

    seconds: float
    """The processor time needed.  This and the following fields are unset until it is sent."""
    deadline: float
    awaited_among: dict[Task, None] | None
    """The ordered set that tracks this task's deadline; None once it is reported or overdue."""
    event: int
    """The Event that the host will report, or NEVER_REPORTED."""
    downloaded_at: float
    """When the download of the input completes."""
    finish_uptime: float
    """The host uptime at which the task will finish; set when it starts."""

    def __init__(self, job: Job, instance: int) -> None:
        self.job = job
        self.instance = instance
        self.reportable_at = 0.0
        """The earliest time to report: when the upload completes, or later if the host delays."""
        self.is_reported_twice = False

    def stop_awaiting(self) -> None:
        """Stop tracking the task's deadline, because it was reported or is overdue."""
        if self.awaited_among is not None:
            del self.awaited_among[self]
            self.awaited_among = None
