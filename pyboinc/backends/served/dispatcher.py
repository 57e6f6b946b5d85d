"""Chooses the results that each client's host gets, and remembers which ones it has.

A client gets enough short jobs that it never has to wait for the server.  It gets a long job only
when it can begin with it, because a job that waits at one computer can't go to another one that is
idle, or that is attached later.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterator

from pyboinc.app.versions import system_of
from pyboinc.backends.local.hosts import is_emulated
from pyboinc.backends.local.store import Execution, JobResult, StoredJob
from pyboinc.backends.served.accounts_and_hosts import Host
from pyboinc.backends.served.scheduler_reply import FLOPS, AppVersion
from pyboinc.backends.served.served_project import ServedProject, estimated_fpops
from pyboinc.errors import RejectedArchive
from pyboinc.project import Outcome, Result, ServerState, may_send, quorum_hosts

_MAX_PASSED_OVER = 200
"""How many unsuitable results are passed over for one request; BOINC's feeder has a limit, too."""

_MAX_RESULTS_PER_CPU = 8
"""The most results that a host has at a time for each of its CPUs."""

_MAX_COUNTED_CPUS = 64
"""If a host has more CPUs than this, the others don't count when work is shared."""

_ACTIVE_SECONDS = 600.0
"""How long a host counts as active after its last request."""

_LATENESS_SECONDS = 15.0
"""How much later the next request of a host may come than the host was told to send it."""

_LAST_JOB_WEIGHT = 0.1
"""The weight of the last job in the mean duration of its slave's jobs."""


class Dispatcher:
    """The results that clients' hosts have, and the rules by which they get more.

    *clients* is how many clients are started here; they share the work from the beginning.
    *tolerates_rounding* returns whether two outputs agree that differ in their last bits.
    """

    seconds_per_cpu = 300.0
    """How much work a client should have for each of its CPUs."""

    request_seconds = 0.0
    """When a client should send its next request; 0 if that depends on its share for us."""

    def __init__(
        self, project: ServedProject, clients: int, tolerates_rounding: Callable[[], bool]
    ) -> None:
        self.tolerates_rounding = tolerates_rounding
        self._project = project
        self._emulator = project.emulator
        self._clients = clients
        self._mean_seconds: dict[str, float] = {}
        """How long the jobs of each slave take, at most :attr:`seconds_per_cpu`."""
        self._request_expected_until: dict[str, float] = {}
        """The latest time at which each host should send its next request."""
        self._results_at: defaultdict[str, dict[str, Result]] = defaultdict(dict)
        for _, result in self._emulator.results_in_progress():
            if not is_emulated(result.host):
                self._results_at[result.host or ""][result.name] = result

    def results_at(self, host: Host) -> dict[str, Result]:
        """Return the results that *host* has, by their names."""
        return self._results_at[host.name]

    @property
    def number_in_progress(self) -> int:
        """How many results are in progress at clients' hosts.

        One that has expired counts until the next :meth:`pass_deadlines`.
        """
        return sum(
            result.server_state == ServerState.IN_PROGRESS
            for results in self._results_at.values()
            for result in results.values()
        )

    # How a result leaves its host.

    def remove_reported(self, result: Result) -> None:
        """Note that the host of *result* has reported it, and does not have it any more."""
        self._results_at[result.host or ""].pop(result.name, None)

    def note_duration(self, slave: str, seconds: float) -> None:
        """Note how many *seconds* a job of *slave* has taken."""
        seconds = min(self.seconds_per_cpu, seconds)
        mean = self._mean_seconds.get(slave, seconds)
        self._mean_seconds[slave] = mean + _LAST_JOB_WEIGHT * (seconds - mean)

    def detach(self, host: Host) -> None:
        """Give up the results that *host* had, because it has lost them or does not come back."""
        for result in self._results_at.pop(host.name, {}).values():
            self._emulator.detach(result.workunit, host.name)

    def pass_deadlines(self) -> None:
        """Run the transitioner on the workunits of all results whose deadlines have passed."""
        now = self._emulator.now()
        for results in self._results_at.values():
            for name, result in results.items():
                if result.server_state != ServerState.IN_PROGRESS:
                    continue
                job = self._emulator.job(result.workunit)
                if job.results[result.instance].report_deadline <= now:
                    self._emulator.settle(job)
                results[name] = job.results[result.instance]

    # How a host gets results.

    def expect_request(self, host: Host, seconds: float, wants_work: bool) -> None:
        """Note in how many *seconds* the next request of *host* should come.

        A host that neither *wants_work* nor has any need not send one.
        """
        if wants_work or self.results_at(host):
            latest = self._emulator.now() + seconds + _LATENESS_SECONDS
            self._request_expected_until[host.name] = latest
        else:
            self._request_expected_until.pop(host.name, None)

    def send(self, host: Host, version: AppVersion, limit: int) -> list[JobResult]:
        """Send *host* as many unsent results as it may get, but at most *limit*; return them."""
        limit = min(limit, self._results_to_add(host))
        seconds_to_add = self._seconds_to_add(host)
        sent: list[JobResult] = []
        passed_over: list[JobResult] = []
        while len(sent) < limit and seconds_to_add > 0 and len(passed_over) < _MAX_PASSED_OVER:
            unsent = self._emulator.take_unsent()
            if unsent is None:
                break
            if self._may_go_to(host, version, unsent):
                sent.append(self._send_result(host, unsent))
                seconds_to_add -= self._expected_duration(unsent.job)
            else:
                passed_over.append(unsent)
        for job, result in passed_over:
            self._emulator.put_back(job, result)
        return sent

    def _send_result(self, host: Host, unsent: JobResult) -> JobResult:
        """Send one result to *host*, and return it as it is now."""
        job, instance = unsent.job, unsent.result.instance
        self._emulator.send(job, instance, host.name, Execution(platform=host.description))
        result = job.results[instance]
        self.results_at(host)[result.name] = result
        return JobResult(job, result)

    def _results_to_add(self, host: Host) -> int:
        """Return how many more results the host may have now.

        When few jobs are left, they are shared among the hosts by their numbers of CPUs.
        """
        cpus = _counted_cpus(host)
        active_cpus = sum(map(_counted_cpus, self._active_hosts()))
        # Some of the clients that are started here may not have sent their first request yet.
        all_cpus = max(active_cpus, cpus * self._clients)
        tally = self._emulator.tally
        unfinished = tally.total - tally.done - tally.failed
        share = math.ceil(unfinished * cpus / all_cpus)
        # Other people's hosts may have gone without a word.  So a host gets a result for each of
        # its CPUs, even if that is more than its share.  Clients that are started here don't go.
        minimum = 1 if self._clients else cpus
        return min(_MAX_RESULTS_PER_CPU * cpus, max(minimum, share)) - len(self.results_at(host))

    def _seconds_to_add(self, host: Host) -> float:
        """Return how many more seconds of CPU time the host's work should take."""
        jobs = [self._emulator.job(result.workunit) for result in self.results_at(host).values()]
        wanted = _counted_cpus(host) * self.seconds_per_cpu
        return wanted - sum(map(self._expected_duration, jobs))

    def _expected_duration(self, job: StoredJob) -> float:
        """Return how many seconds a job will take, at most :attr:`seconds_per_cpu`."""
        mean = self._mean_seconds.get(job.details.slave)
        if mean is not None:
            return mean
        # No job of this slave has ended yet.  Clients that are started here get their whole share
        # at once, and other hosts one job for each CPU.
        return 0.0 if self._clients else self.seconds_per_cpu

    def _active_hosts(self) -> Iterator[Host]:
        since = self._emulator.now() - _ACTIVE_SECONDS
        return (host for host in self._project.registry.hosts.values() if host.last_rpc >= since)

    # Which host may get which result (BOINC's ``sched_check.cpp``).

    def _may_go_to(self, host: Host, version: AppVersion, unsent: JobResult) -> bool:
        """Whether *host*, which uses the app *version*, may get an unsent result."""
        job, result = unsent
        return (
            self._can_meet_deadline(job, result)
            and self.is_signed(job, result, version)
            and self._has_system_of_quorum(version.platform, job)
            and (
                may_send(host.name, job.workunit, job.results, one_result_per_host=True)
                or self._may_have_another_result(host, job)
            )
        )

    def _can_meet_deadline(self, job: StoredJob, result: Result) -> bool:
        """Whether a job is estimated to take less time than its delay bound."""
        estimated = estimated_fpops(job) / FLOPS
        delay_bound = job.workunit.delay_bound
        if estimated <= delay_bound:
            return True
        self._project.first_errors.note(
            result.name,
            f"can not be sent: it is estimated to take {estimated:.0f} s, longer than its "
            f"delay_bound of {delay_bound:.0f} s; give fpops",
        )
        return False

    def is_signed(self, job: StoredJob, result: Result, version: AppVersion) -> bool:
        """Whether the slave's archive is signed, or can be, by the key that *version* trusts."""
        try:
            self._project.archive_file(job, version.trusted_key)
        except RejectedArchive as refusal:
            self._project.first_errors.note(result.name, f"can not be sent: {refusal}")
            return False
        return True

    def _has_system_of_quorum(self, platform: str, job: StoredJob) -> bool:
        """Whether *platform* has the operating system of the hosts in the job's quorum.

        BOINC calls this homogeneous redundancy.  The outputs of the quorum are compared, and on
        another system the last bits of numbers may differ.
        """
        if job.workunit.min_quorum < 2:
            return True
        system = system_of(platform)
        hosts = map(self._project.registry.host_named, quorum_hosts(job.results))
        is_same = all(host is None or system_of(host.platform) == system for host in hosts)
        return is_same or self.tolerates_rounding()

    def _may_have_another_result(self, host: Host, job: StoredJob) -> bool:
        """Whether *host* may get another result of a job that it has had.

        It may if no other host is about to ask for work.  But it never gets two results that count
        towards the same quorum.
        """
        if job.workunit.error_mask or host.name in quorum_hosts(job.results):
            return False
        tried = self._hosts_that_tried(job)
        return host.name not in tried or not any(
            other.name not in tried and self._has_system_of_quorum(other.platform, job)
            for other in self._project.registry.hosts.values()
            if self._request_expected_until.get(other.name, 0.0) >= self._emulator.now()
        )

    def _hosts_that_tried(self, job: StoredJob) -> set[str | None]:
        """Return the hosts that have computed a job, or are computing it.

        Results from before the job was done again, or before its slave was changed, don't count:
        they say nothing about how the host would do now.  Nor do results that were withdrawn.
        """
        first_counted = self._emulator.store.disregarded_counts(job.workunit.id).results
        return {
            result.host
            for result in job.results[first_counted:]
            if result.outcome != Outcome.CLIENT_DETACHED
        }


def _counted_cpus(host: Host) -> int:
    """Return how many of a host's CPUs count when work is shared."""
    return min(host.cpus, _MAX_COUNTED_CPUS)
