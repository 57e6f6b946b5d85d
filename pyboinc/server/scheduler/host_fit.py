"""Checks that a host has the cores and the disk space for a job, and tells the user if not."""

from __future__ import annotations

from collections.abc import Hashable, Mapping

from pyboinc.backends import NOTE
from pyboinc.config.limits import format_size
from pyboinc.project import policy
from pyboinc.server.batch.records import StoredJob
from pyboinc.server.scheduler.accounts_and_hosts import Host
from pyboinc.server.scheduler.activity import HostActivity
from pyboinc.server.scheduler.served_project import ServedProject

_PRESENT_SECONDS = 600.0
"""A host that has not asked this batch for work yet is present if it was seen this lately."""


class HostFit:
    """Compares the jobs of *project* with the *activities* of its hosts, keyed by name."""

    def __init__(self, project: ServedProject, activities: Mapping[str, HostActivity]) -> None:
        self._project = project
        self._jobs = project.jobs
        self._activities = activities
        self._cores_checked_at: dict[int, float] = {}

    def is_demanding(self, job: StoredJob) -> bool:
        """Whether *job* needs several cores or large files.  Any host suits the other jobs."""
        return job.details.cores > 1 or bool(self._project.large_files.listed_for(job).large)

    def demand_of(self, job: StoredJob) -> tuple[Hashable, int]:
        """Return a key for the cores and shared files of *job*, and the size of all its files."""
        listed = self._project.large_files.listed_for(job)
        shared_bytes = sum(file.size for file in listed.large if not file.is_of_call)
        return (job.details.cores, shared_bytes), listed.large_bytes

    def is_large_enough(self, host: Host, job: StoredJob) -> bool:
        """Whether *host* has the disk space for *job*, and as many cores, busy or not."""
        activity = self._activities[host.name]
        has_cores = job.details.cores <= activity.cores
        return has_cores and self._bytes_to_download(host, job) <= activity.free_disk

    def has_free_cores(self, host: Host, job: StoredJob) -> bool:
        activity = self._activities[host.name]
        held = [*(held.details.cores for held in self._held_jobs(host)), *activity.other_cores]
        return policy.has_free_cores(activity.cores, held, job.details.cores)

    def can_start(self, host: Host, job: StoredJob) -> bool:
        return self.is_large_enough(host, job) and self.has_free_cores(host, job)

    def check(self, host: Host, job: StoredJob) -> bool:
        """Like :meth:`is_large_enough`, but also tell the user what keeps the job from running."""
        if self.is_large_enough(host, job):
            return True
        activity = self._activities[host.name]
        if job.details.cores > activity.cores:
            self._warn_unless_a_host_has(job.details.cores)
        elif not self._held_jobs(host):  # otherwise it may have room once those have ended
            needed = format_size(self._bytes_to_download(host, job))
            self._jobs.first_errors.note(
                NOTE,
                f"{host.name} gets no job that needs {needed} of large files, because BOINC may "
                f"use only {format_size(activity.free_disk)} more of its disk; free some space "
                "there, or raise its disk limit",
            )
        return False

    def _held_jobs(self, host: Host) -> list[StoredJob]:
        """Return the jobs of the host's tasks, which occupy it even if they are to be aborted."""
        return [self._jobs.job(result.workunit) for result in self._project.held_results.at(host)]

    def _bytes_to_download(self, host: Host, job: StoredJob) -> int:
        """Return what *host* must yet download for *job* and its tasks; 0 if nothing for *job*."""
        large_files = self._project.large_files
        downloaded = self._activities[host.name].downloaded_files
        if large_files.sizes_for([job]).keys() <= downloaded:
            return 0
        sizes = large_files.sizes_for([job, *self._held_jobs(host)])
        return sum(size for name, size in sizes.items() if name not in downloaded)

    def _warn_unless_a_host_has(self, cores: int) -> None:
        now = self._jobs.now()
        if now < self._cores_checked_at.get(cores, 0.0) + policy.REQUEST_SECONDS:
            return
        self._cores_checked_at[cores] = now
        most = max(self._present_cores(host, now) for host in self._project.registry.all_hosts())
        if most < cores:
            self._jobs.first_errors.note(
                NOTE,
                f"a job needs {cores} cores, but no host that is present offers more than {most}; "
                "it waits for a larger host, unless you lower the setting cores",
            )

    def _present_cores(self, host: Host, now: float) -> int:
        if activity := self._activities.get(host.name):
            return activity.cores if activity.is_in_contact(now) else 0
        return host.cpus if host.last_rpc > now - _PRESENT_SECONDS else 0
