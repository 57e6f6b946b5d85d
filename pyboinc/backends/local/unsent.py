"""The queue of unsent results: by priority, and then in the order in which they were made.

A retry comes after all calls that there were when it was made.  So each job is sent once before any
job is sent again, as at a real project.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable

from pyboinc.backends.local.store import JobResult, QueueEntry, Store, StoredJob
from pyboinc.project import Result, ServerState


class UnsentQueue:
    """The unsent results of a *batch*; those in *store* are there from the beginning.

    *get_job* returns the job whose workunit has the given ID.
    """

    def __init__(self, store: Store, batch: int, get_job: Callable[[int], StoredJob]) -> None:
        self._get_job = get_job
        self._entries = store.unsent_results(batch)
        heapq.heapify(self._entries)
        self._calls_before_retry: dict[tuple[int, int], int] = {}
        """By the workunit and the instance of each retry: how many calls are sent before it."""

    def add_retry(self, job: StoredJob, result: Result, calls: int) -> None:
        """Add a retry, which comes after the *calls* that there are now."""
        self._calls_before_retry[job.workunit.id, result.instance] = calls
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
        """Forget the place of a retry, because it was sent and won't be put back."""
        self._calls_before_retry.pop((workunit, instance), None)
