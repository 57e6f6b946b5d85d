"""Warns of a long job on a third party's backend.  The built-in ones do that by themselves."""

from __future__ import annotations

import time
from itertools import islice

from pyboinc.jobs.backend_api import NOTE, Backend
from pyboinc.jobs.backend_api.attempts import IN_PROGRESS, SUCCESS
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.waits.diagnosis import diagnose, min_long_seconds
from pyboinc.jobs.waits.facts import OldestJob, WaitFacts

_CHECK_SECONDS = 10.0
_MAX_JOBS_READ = 50  # each may take a request


class LongJobWatch:
    """Adds at most one note to the ``first_errors`` of *backend*."""

    def __init__(self, directory: JobDirectory, backend: Backend) -> None:
        self._directory = directory
        self._backend = backend
        self._checked_at = time.monotonic()
        self._has_warned = False
        self._durations: dict[str, float] = {}  # by finished job; 0 if it is unknown

    def wait(self, timeout: float) -> None:
        """Stand in for :meth:`Backend.wait`."""
        self._backend.wait(timeout)
        if self._has_warned or time.monotonic() - self._checked_at < _CHECK_SECONDS:
            return
        for reason in diagnose(WaitFacts(unfinished=1, oldest_job=self._find_oldest_job())):
            self._backend.first_errors.append(f"{NOTE}: {reason.text}")
            self._has_warned = True
        self._checked_at = time.monotonic()

    def _find_oldest_job(self) -> OldestJob | None:
        backend = self._backend
        running = backend.longest_running()
        if running is None or backend.counts().partial:
            return None
        sequence, sent_time = running
        seconds = time.time() - sent_time
        if seconds <= min_long_seconds(backend.is_at_client(sequence)):
            return None
        name = f"{self._directory.run_record.batch}_{sequence}"
        hosts = (each.host for each in backend.describe(name) if each.outcome == IN_PROGRESS)
        durations = self._read_durations()
        longest = max(durations, default=0.0)
        return OldestJob(name, next(hosts, "a host"), seconds, len(durations), longest)

    def _read_durations(self) -> list[float]:
        """Return how long some of the finished jobs took, counted from when they were sent."""
        if room := _MAX_JOBS_READ - len(self._durations):
            names = {outcome.job_name for outcome in self._directory.outcomes()}
            for name in islice(names - self._durations.keys(), room):
                durations = (
                    max(each.elapsed, each.received - each.sent if each.sent else 0.0)
                    for each in self._backend.describe(name)
                    if each.outcome == SUCCESS
                )
                self._durations[name] = max(durations, default=0.0)
        return list(filter(None, self._durations.values()))
