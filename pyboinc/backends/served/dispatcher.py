"""Decides how much work each BOINC client gets, and which jobs it may be given.

As in BOINC, a *result* is one attempt at a job, and a *host* is a client's computer.  A host gets
enough short jobs that it never has to wait for the server.  It gets a long job only when it can
start it, because a job queued at one host can't move to an idle or newly attached one.

*Managed* clients are those that PyBOINC starts itself.  They are known in advance and don't vanish,
so if there are any, work is simply divided among the hosts from the start.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

from pyboinc.app.versions import operating_system_of
from pyboinc.backends.local.records import InstanceExecution, JobResult, StoredJob
from pyboinc.backends.served.accounts_and_hosts import Host
from pyboinc.backends.served.scheduler_reply import FLOPS, AppVersion
from pyboinc.backends.served.served_project import ServedProject, estimated_fpops
from pyboinc.errors import RejectedArchive
from pyboinc.project import Outcome, may_send, quorum_hosts

_MAX_SKIPPED = 200
"""How many unsuitable results one request may skip; BOINC's feeder has a similar limit."""

_MAX_RESULTS_PER_CPU = 8
_MAX_COUNTED_CPUS = 64  # of one host, when work is divided
_ACTIVE_SECONDS = 600.0  # how long a host counts as active after its last request
_LAST_JOB_WEIGHT = 0.1  # in the moving average of job durations

# The intervals between a client's routine requests.
_REQUEST_SECONDS = 5.0  # if it works only for this project
_REQUEST_SECONDS_OF_SHARED_HOST = 10.0  # otherwise, divided by our resource share
_MAX_REQUEST_SECONDS = 600.0
_GRACE_SECONDS = 15.0  # how long a request is still expected after it was due


class Pacing(NamedTuple):
    """How much work hosts keep in reserve, and how often they ask for more."""

    seconds_per_cpu: float = 300.0
    request_seconds: float | None = None  # None to adapt it to each host


class Dispatcher:
    """Sends the project's unsent results to hosts.

    *tolerates_rounding* returns whether outputs can agree without being bit-identical.
    """

    def __init__(
        self,
        project: ServedProject,
        managed_client_count: int,
        tolerates_rounding: Callable[[], bool],
        pacing: Pacing,
    ) -> None:
        self.tolerates_rounding = tolerates_rounding
        self._project = project
        self._emulator = project.emulator
        self._registry = project.registry
        self._held_results = project.held_results
        self._managed_client_count = managed_client_count
        self._pacing = pacing
        self._mean_seconds: dict[str, float] = {}  # of a job, by the program that it runs
        self._expected_until: dict[int, float] = {}  # the time of a host's next request, by its ID

    def send(self, host: Host, version: AppVersion, limit: int) -> list[JobResult]:
        """Send *host* as many unsent results as it may get, but at most *limit*; return them."""
        held_jobs = [self._emulator.job(result.workunit) for result in self._held_results.at(host)]
        limit = min(limit, self._fair_result_count(host) - len(held_jobs))
        wanted_seconds = _counted_cpus(host) * self._pacing.seconds_per_cpu
        held_seconds = sum(map(self._assumed_seconds, held_jobs))
        sent: list[JobResult] = []
        skipped: list[JobResult] = []
        while len(sent) < limit and held_seconds < wanted_seconds and len(skipped) < _MAX_SKIPPED:
            unsent = self._emulator.unsent.take()
            if unsent is None:
                break
            job, instance = unsent.job, unsent.result.instance
            if self.check_sendable(unsent, version) and self._suits(host, version, job):
                self._emulator.send(
                    job, instance, host.name, InstanceExecution(platform=host.description)
                )
                self._held_results.add(job.results[instance])
                sent.append(JobResult(job, job.results[instance]))
                held_seconds += self._assumed_seconds(job)
            else:
                skipped.append(unsent)
        for job, result in skipped:
            self._emulator.unsent.add(job, result)
        return sent

    def schedule_request(self, host: Host, resource_share: float, wants_work: bool) -> float:
        """Return the seconds until *host* should ask again, and expect it unless it is idle."""
        seconds = self._pacing.request_seconds or _request_interval(resource_share)
        if wants_work or self._held_results.at(host):
            self._expected_until[host.id] = self._emulator.now() + seconds + _GRACE_SECONDS
        else:
            self._expected_until.pop(host.id, None)
        return seconds

    # How much work a host gets.

    def record_duration(self, job: StoredJob, seconds: float) -> None:
        """Add the duration of a finished *job* to the moving average for its program."""
        seconds = min(self._pacing.seconds_per_cpu, seconds)
        mean = self._mean_seconds.get(job.details.slave, seconds)
        self._mean_seconds[job.details.slave] = mean + _LAST_JOB_WEIGHT * (seconds - mean)

    def _assumed_seconds(self, job: StoredJob) -> float:
        """Return how much of a host's reserve of work *job* takes up."""
        # Until a job has finished, managed clients get their whole share; others one per CPU.
        default = 0.0 if self._managed_client_count else self._pacing.seconds_per_cpu
        return self._mean_seconds.get(job.details.slave, default)

    def _fair_result_count(self, host: Host) -> int:
        """Return how many results *host* may hold: its share of the remaining jobs, by CPUs."""
        cpus = _counted_cpus(host)
        since = self._emulator.now() - _ACTIVE_SECONDS
        active = (other for other in self._registry.hosts.values() if other.last_rpc >= since)
        # Some managed clients may not have sent their first request yet.
        all_cpus = max(sum(map(_counted_cpus, active)), cpus * self._managed_client_count)
        share = math.ceil(self._emulator.tally.unfinished * cpus / all_cpus)
        minimum = 1 if self._managed_client_count else cpus  # in case other hosts have vanished
        return min(_MAX_RESULTS_PER_CPU * cpus, max(minimum, share))

    # Which host may get which result (BOINC's ``sched_check.cpp``).

    def check_sendable(self, job_result: JobResult, version: AppVersion) -> bool:
        """Return whether any host with *version* could run a result; if not, tell the user why."""
        job, result = job_result
        seconds, delay_bound = estimated_fpops(job) / FLOPS, job.workunit.delay_bound
        if seconds > delay_bound:
            obstacle = (
                f"it is estimated to take {seconds:.0f} s, longer than its delay_bound of "
                f"{delay_bound:.0f} s; raise that, or lower fpops"
            )
        else:
            try:
                self._project.archive_file(job, version.trusted_key)
                return True
            except RejectedArchive as error:
                obstacle = str(error)
        self._emulator.first_errors.note(result.name, f"cannot be sent: {obstacle}")
        return False

    def _suits(self, host: Host, version: AppVersion, job: StoredJob) -> bool:
        """Whether *host*, which uses the app *version*, may get a result of *job*."""
        if not self._can_agree_with_quorum(version.platform, job):
            return False
        if may_send(host.name, job.workunit, job.results, one_result_per_host=True):
            return True
        # BOINC never gives a host the same job twice, but a small project would run out of hosts.
        if job.workunit.error_mask or host.name in quorum_hosts(job.results):
            return False
        tried = self._hosts_that_tried(job)
        return host.name not in tried or not self._expects_other_host(job, tried)

    def _can_agree_with_quorum(self, platform: str, job: StoredJob) -> bool:
        """Whether an output computed on *platform* can agree with those of the job's other hosts.

        On another operating system the last bits of numbers may differ.  BOINC calls this rule
        homogeneous redundancy.
        """
        if job.workunit.min_quorum < 2:
            return True
        system = operating_system_of(platform)
        hosts = map(self._registry.host_named, quorum_hosts(job.results))
        is_same_os = all(
            host is None or operating_system_of(host.platform) == system for host in hosts
        )
        return is_same_os or self.tolerates_rounding()

    def _hosts_that_tried(self, job: StoredJob) -> set[str | None]:
        """Return the hosts that have computed a job, or are computing it, since its last rerun."""
        first_counted = self._emulator.store.disregarded_counts(job.workunit.id).results
        return {
            result.host
            for result in job.results[first_counted:]
            if result.outcome != Outcome.CLIENT_DETACHED  # the outcome of a withdrawn result, too
        }

    def _expects_other_host(self, job: StoredJob, tried: set[str | None]) -> bool:
        """Whether a suitable host that has not *tried* the job is about to ask for work."""
        now = self._emulator.now()
        return any(
            self._expected_until.get(host.id, 0.0) >= now
            and host.name not in tried
            and self._can_agree_with_quorum(host.platform, job)
            for host in self._registry.hosts.values()
        )


def _counted_cpus(host: Host) -> int:
    return min(host.cpus, _MAX_COUNTED_CPUS)


def _request_interval(resource_share: float) -> float:
    """Return the seconds between a client's requests, given this project's share of its time.

    A client waits five seconds between any two requests, across all its projects, and gives
    priority to requests that a project scheduled.  Scheduling too many would starve the others.
    """
    if resource_share == 1:
        return _REQUEST_SECONDS
    return min(_REQUEST_SECONDS_OF_SHARED_HOST / max(resource_share, 0.001), _MAX_REQUEST_SECONDS)
