"""A served project with clients that compute in simulated time."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from job_hosts.fake_client import FakeClient, element_text

from pyboinc.config.limits import Limits
from pyboinc.server.batch_database.attempts_from_rows import attempts_of
from pyboinc.server.batch_database.records import StoredJob, workunit_id
from pyboinc.server.scheduler.dispatcher import DispatchOptions
from pyboinc.server.web.page_jobs import JobQueries
from pyboinc.server.web.page_overview import Overview
from servers.served_bench import ServedBench, output

STEP = 5.0
"""The simulated seconds between two requests of a client."""


@dataclass
class Computer:
    """A client that computes in simulated time, and describes its tasks as BOINC's client does."""

    client: FakeClient
    slowness: float = 1.0
    is_on: bool = True
    is_suspended: bool = False
    is_connected: bool = True
    can_upload: bool = True
    can_download: bool = True
    computed: set[str] = field(default_factory=set)  # the tasks whose uploads have failed
    uptime: float = 0.0
    active_time: float = 0.0
    elapsed: dict[str, float] = field(default_factory=dict)
    estimates: dict[str, float] = field(default_factory=dict)


class Cluster:
    """A served project and its computers.  ``seconds`` maps a job's number to its run time."""

    def __init__(self, path: Path) -> None:
        self.bench = ServedBench(path)
        self.computers: list[Computer] = []
        self.seconds: Callable[[int], float] = lambda job: 60.0
        self.reports_progress = False
        self.now = self.computed = 0.0

    def start(self, jobs: int, *cores: int, **limits: float) -> list[Computer]:
        """Create *jobs* with these *limits*, and one computer for each number of *cores*."""
        self.bench.create(jobs, **{"fpops": Limits().fpops, **limits})
        for number, cpus in enumerate(cores):
            self.computers.append(Computer(self.bench.client(cpid=f"{number:032x}", cpus=cpus)))
        return self.computers

    def configure(self, **options: int) -> None:
        self.bench.options = DispatchOptions(**options)
        self.bench.reopen()

    def run(self, seconds: float, until: Callable[[], object] = lambda: False) -> None:
        """Simulate *seconds* of work, or stop earlier when *until* returns true."""
        end = self.now + seconds
        while self.now < end and not until():
            self.now += STEP
            self.bench.jobs._clock_offset += STEP
            for computer in self.computers:
                if computer.is_on:
                    self.compute(computer)
                if computer.is_on and computer.is_connected:
                    self.ask(computer)
            self.bench.project.held_results.expire_overdue()
            self.bench.work.review()
            self.bench.jobs.commit()

    def finish(self, within: float) -> None:
        """Assert that all jobs succeed *within* this many simulated seconds."""
        self.run(within, until=lambda: not self.bench.jobs.tally.unfinished)
        assert self.bench.jobs.tally.done == self.bench.jobs.tally.total

    def job_seconds(self, computer: Computer, name: str) -> float:
        return computer.slowness * self.seconds(int(name.split("_")[1]))

    def unfinished(self, computer: Computer) -> list[str]:
        reported = {report.name for report in computer.client.reports} | computer.computed
        return [name for name in computer.client.tasks if name not in reported]

    def compute(self, computer: Computer) -> None:
        computer.uptime += STEP
        if computer.is_suspended:
            return
        computer.active_time += STEP
        if not computer.can_download:
            return
        for name in self.unfinished(computer)[: computer.client.cpus]:
            elapsed = computer.elapsed[name] = computer.elapsed.get(name, 0.0) + STEP
            self.computed += STEP
            if elapsed < self.job_seconds(computer, name):
                continue
            if computer.is_connected and computer.can_upload:
                computer.client.finish(name, output(0), elapsed)
            else:
                computer.computed.add(name)

    def remaining(self, computer: Computer, name: str) -> float:
        """Return a task's remaining time as BOINC's client estimates it, in ``est_dur()``.

        If a task reports no progress, the client makes up a fraction done that approaches 1.
        """
        estimate = computer.estimates[name]
        elapsed = computer.elapsed.get(name, 0.0)
        job_seconds = self.job_seconds(computer, name)
        if not elapsed:
            return estimate
        if not self.reports_progress:
            return elapsed / (1 - math.exp(-elapsed / estimate)) - elapsed
        return (
            job_seconds - elapsed if elapsed > estimate else (1 - elapsed / job_seconds) * estimate
        )

    def ask(self, computer: Computer) -> str:
        """Make a scheduler request with the computer's uptime and progress; return the reply."""
        client = computer.client
        tasks = "".join(
            f"<ip_result><name>{name}</name>"
            f"<report_deadline>{client.tasks[name].deadline}</report_deadline>"
            f"<time_remaining>{self.remaining(computer, name):.2f}</time_remaining></ip_result>"
            for name in self.unfinished(computer)
        )
        client.more = (
            f"<time_stats><total_duration>{computer.uptime}</total_duration>"
            f"<total_active_duration>{computer.active_time}</total_active_duration></time_stats>"
            f"<in_progress_results>{tasks}</in_progress_results>"
        )
        has_too_many_uploads = len(computer.computed & client.tasks.keys()) > 2 * client.cpus
        answer = client.ask(seconds=0) if has_too_many_uploads else client.ask()
        self.bench.project.unfetched_files.clear()
        for text in re.findall("<workunit>.*?</workunit>", answer, re.DOTALL):
            computer.estimates[element_text(text, "name")] = (
                float(element_text(text, "rsc_fpops_est")) / 1e9
            )
        return answer

    def job(self, sequence: int) -> StoredJob:
        return self.bench.jobs.peek_job(workunit_id(1, sequence))

    def overview(self) -> dict:
        return Overview(
            JobQueries(self.bench.path, 1), self.bench.project.registry.host_named
        ).compute()

    @property
    def backups(self) -> int:
        return self.bench.jobs.tally.backups

    def assert_no_errors_or_retries(self) -> None:
        jobs = self.bench.jobs
        overview = self.overview()
        assert (overview["retries"], overview["errors"], jobs.first_errors) == (0, [], [])
        assert jobs.store.retried_job_ids(1) == []
        for job in map(self.job, range(jobs.tally.total)):
            outcomes = {attempt.outcome for attempt in attempts_of(job)}
            assert outcomes <= {"success", "withdrawn", "in progress"}


def checked_cluster(path: Path) -> Iterator[Cluster]:
    """Yield a cluster for a fixture, and check its consistency at the end of the test."""
    cluster = Cluster(path)
    yield cluster
    jobs = cluster.bench.jobs
    cluster.bench.check()
    assert jobs.store.tally(1) == jobs.tally
    jobs.store.close()
