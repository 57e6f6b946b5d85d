"""The queue of unsent results (attempts at jobs), ordered by priority and then by creation.

A retry goes behind all jobs that existed when it was created, so every job is sent once before any
job is sent again, as on a real BOINC project.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable

from pyboinc.backends.local.store import JobResult, QueueEntry, Store, StoredJob
from pyboinc.project import Result, ServerState


class UnsentQueue:
    """The unsent results of a *batch*, initially loaded from *store*.

    *get_job* returns the job whose workunit has the given ID.
    """

    def __init__(self, store: Store, batch: int, get_job: Callable[[int], StoredJob]) -> None:
        self._get_job = get_job
        self._entries = store.unsent_results(batch)
        heapq.heapify(self._entries)
        self._calls_before_retry: dict[tuple[int, int], int] = {}
        """Maps the (workunit ID, instance) of each retry to the number of jobs ahead of it."""

    def add_retry(self, job: StoredJob, result: Result, job_count: int) -> None:
        """Add a retry behind the *job_count* jobs that exist now."""
        self._calls_before_retry[job.workunit.id, result.instance] = job_count
        self.add(job, result)

    def add(self, job: StoredJob, result: Result) -> None:
        """Add a result, or put one back that was taken."""
        workunit, sequence = job.workunit, job.details.sequence
        calls_before = self._calls_before_retry.get((workunit.id, result.instance), sequence)
        entry = QueueEntry(-workunit.priority, calls_before, sequence, result.instance, workunit.id)
        heapq.heappush(self._entries, entry)

    def take(self) -> JobResult | None:
        """Take the next unsent result out of the queue; None if there is none."""
        while self._entries:
            entry = heapq.heappop(self._entries)
            job = self._get_job(entry.workunit)
            if -entry.minus_priority != job.workunit.priority:
                continue  # the priority was changed, and the result has a new entry
            result = job.results[entry.instance]
            if result.server_state == ServerState.UNSENT:
                return JobResult(job, result)
        return None

    def forget_retry(self, workunit: int, instance: int) -> None:
        """Forget the position of a retry that was sent and won't be put back."""
        self._calls_before_retry.pop((workunit, instance), None)
