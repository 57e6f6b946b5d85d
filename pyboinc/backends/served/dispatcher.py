"""Chooses which results to send to each BOINC client, and tracks the results each host holds.

As in BOINC, a *result* is one attempt at a job, and a *host* is a client's computer.  A *slave* is
the user's worker program.  *Managed* clients are those that PyBOINC starts itself.

A host gets enough short jobs that it never has to wait for the server.  It gets a long job only
when it can start it, because a job queued at one host can't move to an idle or newly attached one.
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

_MAX_SKIPPED = 200
"""How many unsuitable results one request may skip; BOINC's feeder has a similar limit."""

_MAX_RESULTS_PER_CPU = 8

_MAX_COUNTED_CPUS = 64
"""The cap on a host's CPU count when work is divided."""

_ACTIVE_SECONDS = 600.0
"""How long a host counts as active after its last request."""

_GRACE_SECONDS = 15.0
"""The grace period after a host's next request was due."""

_LAST_JOB_WEIGHT = 0.1
"""The weight of the latest job in the moving average of its slave's job durations."""


class Dispatcher:
    """Tracks the results held by hosts, and decides which ones they get next.

    *clients* is the number of managed clients, which get a share of the work from the start.
    *tolerates_rounding* returns whether outputs can agree without being bit-identical.
    """

    seconds_per_cpu = 300.0
    """The amount of queued work, in seconds, that a host should have per CPU."""

    request_seconds = 0.0
    """A fixed interval between a client's requests; with 0, the scheduler chooses one."""

    def __init__(
        self, project: ServedProject, clients: int, tolerates_rounding: Callable[[], bool]
    ) -> None:
        self.tolerates_rounding = tolerates_rounding
        self._project = project
        self._emulator = project.emulator
        self._managed_clients = clients
        self._mean_seconds: dict[str, float] = {}
        """The mean job duration of each slave, capped at :attr:`seconds_per_cpu`."""
        self._request_expected_until: dict[str, float] = {}
        """The latest time at which each host should send its next request."""
        self._results_at: defaultdict[str, dict[str, Result]] = defaultdict(dict)
        for _, result in self._emulator.results_in_progress():
            if not is_emulated(result.host):
                self._results_at[result.host or ""][result.name] = result

    def results_at(self, host: Host) -> dict[str, Result]:
        """Return the results that *host* holds, keyed by name."""
        return self._results_at[host.name]

    @property
    def number_in_progress(self) -> int:
        """The number of results at hosts; overdue ones count until :meth:`pass_deadlines` runs."""
        return sum(
            result.server_state == ServerState.IN_PROGRESS
            for results in self._results_at.values()
            for result in results.values()
        )

    # Results that leave a host.

    def remove_reported(self, result: Result) -> None:
        """Stop tracking *result*, which its host has reported."""
        self._results_at[result.host or ""].pop(result.name, None)

    def note_duration(self, slave: str, seconds: float) -> None:
        """Add a job's duration to the moving average for *slave*."""
        seconds = min(self.seconds_per_cpu, seconds)
        mean = self._mean_seconds.get(slave, seconds)
        self._mean_seconds[slave] = mean + _LAST_JOB_WEIGHT * (seconds - mean)

    def detach(self, host: Host) -> None:
        """Give up all results of *host*, which has lost them or will not return."""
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

    # Sending results.

    def expect_request(self, host: Host, seconds: float, wants_work: bool) -> None:
        """Expect the next request of *host* in *seconds*, unless it neither has nor wants work."""
        if wants_work or self.results_at(host):
            latest = self._emulator.now() + seconds + _GRACE_SECONDS
            self._request_expected_until[host.name] = latest
        else:
            self._request_expected_until.pop(host.name, None)

    def send(self, host: Host, version: AppVersion, limit: int) -> list[JobResult]:
        """Send *host* as many unsent results as it may get, but at most *limit*; return them."""
        limit = min(limit, self._results_to_add(host))
        seconds_to_add = self._seconds_to_add(host)
        sent: list[JobResult] = []
        skipped: list[JobResult] = []
        while len(sent) < limit and seconds_to_add > 0 and len(skipped) < _MAX_SKIPPED:
            unsent = self._emulator.take_unsent()
            if unsent is None:
                break
            if self._may_go_to(host, version, unsent):
                sent.append(self._send_result(host, unsent))
                seconds_to_add -= self._expected_duration(unsent.job)
            else:
                skipped.append(unsent)
        for job, result in skipped:
            self._emulator.put_back(job, result)
        return sent

    def _send_result(self, host: Host, unsent: JobResult) -> JobResult:
        """Send one result to *host*, and return its updated state."""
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
        # Some managed clients may not have sent their first request yet.
        all_cpus = max(active_cpus, cpus * self._managed_clients)
        share = math.ceil(self._emulator.tally.unfinished * cpus / all_cpus)
        # Volunteers' hosts may vanish without notice, so a host gets one result per CPU even if
        # that exceeds its share.  Managed clients don't vanish, so they need no such minimum.
        minimum = 1 if self._managed_clients else cpus
        allowed = min(_MAX_RESULTS_PER_CPU * cpus, max(minimum, share))
        return allowed - len(self.results_at(host))

    def _seconds_to_add(self, host: Host) -> float:
        """Return how many more seconds of work the host should be given."""
        jobs = [self._emulator.job(result.workunit) for result in self.results_at(host).values()]
        wanted = _counted_cpus(host) * self.seconds_per_cpu
        return wanted - sum(map(self._expected_duration, jobs))

    def _expected_duration(self, job: StoredJob) -> float:
        """Return how many seconds a job will take, at most :attr:`seconds_per_cpu`."""
        mean = self._mean_seconds.get(job.details.slave)
        if mean is not None:
            return mean
        # No job of this slave has finished yet.  Managed clients get their whole share at once;
        # other hosts get one job per CPU.
        return 0.0 if self._managed_clients else self.seconds_per_cpu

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
            and self._matches_quorum_os(version.platform, job)
            and (
                may_send(host.name, job.workunit, job.results, one_result_per_host=True)
                or self._may_have_another_result(host, job)
            )
        )

    def _can_meet_deadline(self, job: StoredJob, result: Result) -> bool:
        """Whether a job's estimated time fits its delay bound; if not, record an error."""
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
        """Whether the archive can be signed with the key *version* trusts; if not, record why."""
        try:
            self._project.archive_file(job, version.trusted_key)
        except RejectedArchive as refusal:
            self._project.first_errors.note(result.name, f"can not be sent: {refusal}")
            return False
        return True

    def _matches_quorum_os(self, platform: str, job: StoredJob) -> bool:
        """Whether *platform* has the same operating system as the hosts in the job's quorum.

        BOINC calls this homogeneous redundancy: on another system the last bits of numbers may
        differ.  The rule is waived if the comparison of outputs tolerates rounding.
        """
        if job.workunit.min_quorum < 2:
            return True
        system = system_of(platform)
        hosts = map(self._project.registry.host_named, quorum_hosts(job.results))
        is_same_os = all(host is None or system_of(host.platform) == system for host in hosts)
        return is_same_os or self.tolerates_rounding()

    def _may_have_another_result(self, host: Host, job: StoredJob) -> bool:
        """Whether *host* may get a second result of the same job.

        This is allowed if no suitable host that has not tried the job is expected to ask for work.
        A host never gets two results that count towards the same quorum.
        """
        if job.workunit.error_mask or host.name in quorum_hosts(job.results):
            return False
        tried = self._hosts_that_tried(job)
        if host.name not in tried:
            return True
        now = self._emulator.now()
        for other in self._project.registry.hosts.values():
            is_expected = self._request_expected_until.get(other.name, 0.0) >= now
            is_candidate = is_expected and other.name not in tried
            if is_candidate and self._matches_quorum_os(other.platform, job):
                return False
        return True

    def _hosts_that_tried(self, job: StoredJob) -> set[str | None]:
        """Return the hosts that have computed a job, or are computing it.

        Withdrawn results don't count.  Neither do results from before the job was rerun or its
        slave was changed, because they say nothing about how the host would do now.
        """
        first_counted = self._emulator.store.disregarded_counts(job.workunit.id).results
        return {
            result.host
            for result in job.results[first_counted:]
            if result.outcome != Outcome.CLIENT_DETACHED
        }


def _counted_cpus(host: Host) -> int:
    return min(host.cpus, _MAX_COUNTED_CPUS)
