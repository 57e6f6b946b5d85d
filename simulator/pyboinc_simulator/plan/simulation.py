"""Simulates a *plan* (a batch of identical jobs on given hosts) and measures the result.

No user program is involved.  Each run drives its own :class:`~pyboinc_simulator.world.world.World`
until all jobs are finished or the plan's time limit is reached.  A run depends only on its plan and
seed, so runs can be spread over any number of processes.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from pyboinc_simulator.plan.figures import (
    HOST_ON,
    SERVER_JOBS_PER_DAY,
    HostActivity,
    JobCounts,
    Run,
)
from pyboinc_simulator.plan.plan import Plan
from pyboinc_simulator.volunteers.availability import DAY, HOUR
from pyboinc_simulator.volunteers.population import GIGA
from pyboinc_simulator.world.clock import gc_paused
from pyboinc_simulator.world.world import World

if TYPE_CHECKING:
    from pyboinc.project import Assimilation
    from pyboinc_simulator.volunteers.population import Population
    from pyboinc_simulator.world.jobs import HostRecord, Job

MAX_SAMPLES = 400
"""The most job-count samples per run.  Beyond this, every other sample is dropped."""

MAX_RECORDED_HOSTS = 12
"""The most hosts whose activity is recorded for the report."""

_MAX_UP_PERIODS = 2_000
"""The most up-times recorded per host; a chart can't resolve more."""

PROGRESS_SECONDS = 0.2
"""The real time between progress reports."""


class Progress(NamedTuple):
    """A run's progress: the fraction completed, the event count and the virtual time (s)."""

    share: float
    events: int
    time: float


def simulate(
    plan: Plan,
    seed: int,
    on_progress: Callable[[Progress], object] = lambda progress: None,
    *,
    record_hosts: bool = False,
) -> Run:
    """Simulate *plan*.  With *record_hosts*, also record the activity of a sample of hosts."""
    with gc_paused():
        return _Simulation(plan, seed, record_hosts).run(on_progress)


class _Simulation:
    """A run in progress."""

    def __init__(self, plan: Plan, seed: int, record_hosts: bool) -> None:
        self.plan, self.seed = plan, seed
        self.population = plan.draw_population(seed)
        self.world = World(self.population, plan.all_policies())
        self.has_begun = bytearray(plan.jobs)  # for each job: 1 if an instance was sent, else 0
        self.jobs_begun = 0
        self.host_recorder = _HostRecorder(self.population, self.world) if record_hosts else None
        self.world.server.on_event = self._record_event
        self.world.server.on_outcome = self._record_outcome
        self.finished: dict[int, float] = {}  # each job's first finish time, in time order
        self.failed: set[int] = set()
        self.samples: list[JobCounts] = []
        template = plan.template
        for number in range(plan.jobs):
            self.world.create_job(number, template)

    def _record_event(
        self, event: str, job: Job, instance: int | None, host: HostRecord | None
    ) -> None:
        if event == "send" and not self.has_begun[job.sequence]:
            self.has_begun[job.sequence] = 1
            self.jobs_begun += 1
        if self.host_recorder is not None and host is not None:
            self.host_recorder.record(event, job, instance, host)

    def run(self, on_progress: Callable[[Progress], object]) -> Run:
        world, plan = self.world, self.plan
        time_limit, sampling_interval = plan.days * DAY, HOUR / 4
        next_progress = 0.0
        self._sample()
        while len(self.finished) < plan.jobs and world.now < time_limit and not world.clock.is_idle:
            world.run(min(world.now + sampling_interval, time_limit))
            self._sample()
            if len(self.samples) > MAX_SAMPLES:
                del self.samples[1::2]
                sampling_interval *= 2
            if time.monotonic() >= next_progress:
                share = max(len(self.finished) / plan.jobs, world.now / time_limit)
                on_progress(Progress(share, world.clock.event_count, world.now))
                next_progress = time.monotonic() + PROGRESS_SECONDS
        on_progress(Progress(1.0, world.clock.event_count, world.now))
        end = min(world.now, time_limit)
        if len(self.finished) == plan.jobs:
            end = max(self.finished.values())
        recorder = self.host_recorder
        return Run(
            seed=self.seed,
            hosts=self.population.size,
            figures=self._figures(end),
            waste=self._waste(),
            samples=tuple(self.samples),
            events=self.world.clock.event_count,
            host_activities=recorder.activities_until(end) if recorder else {},
        )

    def _record_outcome(self, job: Job, assimilation: Assimilation) -> None:
        self.finished.setdefault(job.sequence, self.world.now)
        if assimilation.instance is None:
            self.failed.add(job.sequence)
        else:
            self.failed.discard(job.sequence)  # a late result has replaced the failure

    def _sample(self) -> None:
        done, failed = self.world.measures.done, len(self.failed)
        running = max(self.jobs_begun - done - failed, 0)
        waiting = self.plan.jobs - self.jobs_begun
        self.samples.append(JobCounts(self.world.now, waiting, running, done, failed))

    def _figures(self, end: float) -> dict[str, float]:
        measures, jobs = self.world.measures, self.plan.jobs
        # Rates are divided by these times, so an instant run counts as one second.
        now = max(self.world.now, 1.0)
        days = (end or 1.0) / DAY
        days_to_finish = tail_days = math.inf
        if len(self.finished) == jobs:
            days_to_finish = end / DAY
            finish_times = list(self.finished.values())
            tail_start = finish_times[math.ceil(0.9 * jobs) - 1]
            tail_days = (end - tail_start) / DAY
        return {
            "days": days_to_finish,
            "tail_days": tail_days,
            "jobs_per_day": measures.done / days,
            "done": measures.done,
            "wrong": measures.wrong,
            "failed": len(self.failed),
            "unfinished": jobs - len(self.finished),
            "results": measures.sent,
            "results_per_job": measures.sent / measures.done if measures.done else math.inf,
            "missed": measures.no_replies,
            "wasted": math.fsum(self._waste().values()),
            "messages_per_day": measures.messages / (now / DAY),
            "results_per_day": measures.sent / days,
            "server_load": measures.sent / days / SERVER_JOBS_PER_DAY,
            "data_load": self.world.server.data_server.busy_share(now),
        }

    def _waste(self) -> dict[str, float]:
        """The share of all computing that was wasted, by cause."""
        measures = self.world.measures
        reported = measures.successes + measures.errors + measures.aborted + measures.ignored
        unreported_flops = max(measures.sent - reported, 0) * self.plan.template.flops
        waste = {**measures.waste, "not returned": unreported_flops}
        total = math.fsum(waste.values()) + measures.flops_done
        return {cause: flops / total if total else 0.0 for cause, flops in waste.items()}


_END_LABELS = {
    "wrong": "wrong",
    "error": "error",
    "expire": "deadline missed",
    "abort": "aborted",
}
"""The label for each server event that ends a job instance.  Other events mean success."""


class _HostRecorder:
    """Records the activity of a sample of hosts for the report's timeline."""

    def __init__(self, population: Population, world: World) -> None:
        self.population, self.world = population, world
        step = max(population.size // MAX_RECORDED_HOSTS, 1)
        sampled_hosts = range(0, population.size, step)[:MAX_RECORDED_HOSTS]
        self.instances: dict[int, list[HostActivity]] = {host: [] for host in sampled_hosts}
        self.sent_at: dict[tuple[int, int], float] = {}  # by job and instance number

    def record(self, event: str, job: Job, instance: int | None, host: HostRecord) -> None:
        activities = self.instances.get(host.number)
        if activities is None or instance is None:
            return
        now, key = self.world.now, (job.sequence, instance)
        if event == "send":
            self.sent_at[key] = now
        elif key in self.sent_at:
            end = _END_LABELS.get(event, "success")
            description = f"job_{job.sequence}, instance {instance}: {end}"
            activities.append(HostActivity(self.sent_at.pop(key), now, end, description))

    def activities_until(self, end: float) -> dict[int, list[HostActivity]]:
        """Return each host's uptime periods up to *end*, followed by its job instances."""
        return {
            host: [*self._times_on(host, end), *activities]
            for host, activities in self.instances.items()
        }

    def _times_on(self, host: int, end: float) -> Iterator[HostActivity]:
        """Yield the periods up to *end* in which the host was on."""
        # Use a fresh Availability, because the simulated host's own can't go back in time.
        availability = self.population.availability(host)
        description = f"on ({self.population.flops[host] / GIGA:.3g} GFLOPS a core)"
        start = availability.next_up_time()
        for _ in range(_MAX_UP_PERIODS):
            if start >= end:
                return
            availability.advance_to(start)
            stop = availability.up_until
            yield HostActivity(start, min(stop, end), HOST_ON, description)
            if stop >= end:
                return
            availability.advance_to(stop)
            start = availability.next_up_time()
