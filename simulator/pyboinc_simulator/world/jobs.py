"""What server and hosts talk about: workunits, their instances, and the hosts."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from pyboinc.project import Output
from pyboinc_simulator.world.policies import JobTemplate
from pyboinc_simulator.world.state_table import WorkunitState

NO_HOST: Final = -1
"""The host of an instance that has not been sent."""

NEVER_REPORTED: Final = -1
"""Stands in the place of an Event for an instance that its host never reports."""


class Job:
    """One workunit: its state, and which host has which of its instances."""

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
        """The host of each instance, by its number."""


class JobOutcome(NamedTuple):
    """A workunit that was assimilated at ``time``: ``instance`` is None if it failed.

    ``output_label`` stands for its output (see pyboinc_simulator.world.state_table).
    """

    job: Job
    instance: int | None
    output_label: Output
    time: float


class HostRecord:
    """A host as the server knows it: its speed, and how far it may be trusted."""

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
        """How many jobs it may get in one reply."""
        self.quota = quota
        """How many jobs each of its processors may get in a day."""
        self.last_request_day = 0
        """The day of its last request."""
        self.instances_sent = 0
        """How many instances it was ever sent; counted, like what follows, if a policy needs it."""
        self.instances_sent_before = 0
        """How many of these were sent before that day."""
        self.last_sent_at = -inf
        """When it was last sent an instance."""
        self.consecutive_valid = 0
        """How many valid results it has returned since an instance last went wrong."""


class EndOnHost(NamedTuple):
    """How an instance ends, where that is not drawn from its host's reliability.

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
    """The processor time that it needs; known, like all that follows, when it is sent."""
    deadline: float
    awaited_among: dict[Task, None] | None
    """The instances whose deadlines are watched; None when it was reported or is late."""
    event: int
    """What its host will report: a value of Event, or NEVER_REPORTED."""
    downloaded_at: float
    """When its input has been downloaded."""
    finish_uptime: float
    """The uptime of its host at which it will be finished; known when it is started."""

    def __init__(self, job: Job, instance: int) -> None:
        self.job = job
        self.instance = instance
        self.reportable_at = 0.0
        """When its output has been uploaded, or later if its host holds the report back."""
        self.is_reported_twice = False

    def stop_awaiting(self) -> None:
        """Stop watching its deadline, because it was reported or is late."""
        if self.awaited_among is not None:
            del self.awaited_among[self]
            self.awaited_among = None
