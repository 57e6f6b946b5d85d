"""Counts an ``Executor``'s calls for the progress display, which shows calls instead of jobs."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any

from pyboinc.backends import Counts


class CallProgress:
    """The progress of one stretch of work, such as a notebook's cell."""

    def __init__(self) -> None:
        self.unfinished: set[Future[Any]] = set()
        self._earlier_retries: int | None = None
        self._submitted = 0
        self._cancelled = 0
        self._failed = 0

    def add(self, future: Future[Any]) -> None:
        self._submitted += 1
        self.unfinished.add(future)
        future.add_done_callback(self._on_done)

    def _on_done(self, future: Future[Any]) -> None:
        """Count a finished future; runs in the program's thread if the program cancels it."""
        self.unfinished.discard(future)
        if future.cancelled():
            self._cancelled += 1
        elif future.exception() is not None:
            self._failed += 1

    def finished_and_total(self) -> tuple[int, int]:
        """Return the number of finished calls and the total, both excluding cancelled calls."""
        total = self._submitted - self._cancelled
        return total - len(self.unfinished), total

    def counts(self, jobs: Counts, job_sizes: list[int], has_history: bool) -> Counts:
        """Convert the backend's counts of *jobs* to calls, given the sizes of unfinished jobs.

        If the backend *has_history*, the retries that it reports at first predate this work.
        """
        if self._earlier_retries is None:
            self._earlier_retries = jobs.retries if has_history else 0
        calls_per_job = sum(job_sizes) / max(1, len(job_sizes))
        running = min(sum(job_sizes), round(jobs.running * calls_per_job))
        finished, total = self.finished_and_total()
        return Counts(
            total=total,
            queued=len(self.unfinished) - running,
            running=running,
            done=finished - self._failed,
            failed=self._failed,
            retries=max(0, jobs.retries - self._earlier_retries),
            partial=jobs.partial * calls_per_job,
            pace=jobs.pace * calls_per_job,
        )
