"""Decides how many calls go into one job, based on the measured duration of calls.

A volunteer's computer gets minutes of work at a time.  A *local* job, run by the emulated project
on this computer, gets just enough work to make its startup cost negligible.
"""

from __future__ import annotations

import math
import os

from pyboinc.backends import Job
from pyboinc.config import Settings
from pyboinc.worker.processes import LINUX

_LOCAL_JOB_SECONDS, _VOLUNTEER_JOB_SECONDS = 1.0, 300.0
"""The target duration of a local job, and of a volunteer's job."""

_LAB_JOB_SECONDS = 20.0
"""The target duration on a lab's computers, which are few and nearby."""

_MIN_CALLS_FOR_TRIAL = 100
"""With at least this many calls for volunteers, some are timed locally first."""

_VOLUNTEER_FLOPS = 4e9
"""The speed of a volunteer's processor, as BOINC measures it."""

_MIN_LIMIT_SECONDS = 60.0
"""Job limits assume at least this much work, because a job's process takes a while to start."""

_MAX_CALLS = 2_000
"""The most calls per job; a larger input would exceed the decoder's budget."""

_MIN_LOCAL_JOB_SECONDS = 0.1
"""The least work for which starting a local job is worthwhile."""

_JOBS_PER_WORKER = 3
"""Jobs queued per worker.  Few, because later jobs can be sized from better measurements."""

_SHORT_CALL_SECONDS = 20.0
_MIN_SHORT_CALLS = 4
"""The minimum job size for short calls, so that call time can be told from startup time."""

_FIRST_JOBS_MEASURED = 10
_MEASURED_EVERY = 20
"""After the first jobs, only every 20th is measured, because that needs a backend query."""

_MAX_LOCAL_ERRORS = 2
"""How often a local job may fail before its calls are reported as failed."""


class CallTime:
    """A running estimate of how long one call of a function takes."""

    def __init__(self) -> None:
        #: measured job durations, keyed by the number of calls in the job
        self._job_seconds: dict[int, float] = {}
        self._jobs_done = 0

    @property
    def seconds(self) -> float | None:
        """The estimated duration of one call; None if no job has been measured.

        Once jobs of two sizes are measured, this excludes startup costs such as imports.
        """
        if not self._job_seconds:
            return None
        fewest, most = min(self._job_seconds), max(self._job_seconds)
        average = self._job_seconds[most] / most
        if fewest == most:
            return average
        without_startup = (self._job_seconds[most] - self._job_seconds[fewest]) / (most - fewest)
        return min(max(without_startup, 1e-5), average)

    @property
    def is_unsure(self) -> bool:
        """Whether ``seconds`` may be mostly startup time: all measured jobs had a single call."""
        return list(self._job_seconds) == [1]

    def measure(self, job: Job, calls: int) -> None:
        """Update the estimate from a finished *job* that contained *calls* calls."""
        self._jobs_done += 1
        is_first = self._jobs_done < _FIRST_JOBS_MEASURED
        is_due = is_first or self._jobs_done % _MEASURED_EVERY == 0
        if is_due or calls > max(self._job_seconds, default=0):
            times = [attempt.elapsed for attempt in job.attempts if attempt.outcome == "success"]
            if times:
                self._job_seconds[calls] = sum(times) / len(times)

    def note(self, calls: int, seconds: float) -> None:
        """Record that a local trial of *calls* calls took *seconds*."""
        self._job_seconds[calls] = seconds


class JobSizes:
    """Chooses the size and the resource limits of jobs under the given *settings*."""

    def __init__(self, settings: Settings) -> None:
        self.is_local = settings.backend == "local" and not settings.is_served
        self._is_simulated = settings.backend == "simulated"
        self.workers = settings.workers or os.cpu_count() or 1
        self._fpops = settings.fpops if settings.origin("fpops") != "default" else None
        self._local_limits = _limits_of_forks(settings) if self.is_local and LINUX else {}
        seconds = _LAB_JOB_SECONDS if settings.backend == "lab" else _VOLUNTEER_JOB_SECONDS
        self._job_seconds = min(seconds, settings.delay_bound / 10)
        if self.is_local:
            self._job_seconds = _LOCAL_JOB_SECONDS

    def has_room(self, call_time: CallTime, pending_jobs: int) -> bool:
        """Whether another job may be created while *pending_jobs* jobs are unfinished.

        Until *call_time* is reliable, each local worker gets one job, as later jobs will be larger.
        """
        is_unknown = call_time.seconds is None or call_time.is_unsure
        jobs_per_worker = 1 if is_unknown else _JOBS_PER_WORKER
        return not self.is_local or pending_jobs < jobs_per_worker * self.workers

    def needs_trial(self, waiting: int) -> bool:
        """Whether to measure some of the *waiting* calls on this computer before jobs are made."""
        return waiting >= _MIN_CALLS_FOR_TRIAL and not self.is_local and not self._is_simulated

    def calls_in_job(self, call_time: CallTime, waiting: int, pending_jobs: int) -> int:
        """Return how many of the *waiting* calls go into the next job.

        Local jobs are kept small enough to occupy every worker, which depends on *pending_jobs*.
        """
        if (seconds := call_time.seconds) is None:
            return 1
        seconds = max(seconds, 1e-6)
        calls = self._job_seconds / seconds
        if call_time.is_unsure and seconds < _SHORT_CALL_SECONDS:
            calls = max(calls, _MIN_SHORT_CALLS)
        if self.is_local:
            idle_workers = max(1, self.workers - pending_jobs)
            share_of_idle_worker = math.ceil(waiting / idle_workers)
            worthwhile = min(_MIN_LOCAL_JOB_SECONDS / seconds, share_of_idle_worker)
            even_share = math.ceil(waiting / (_JOBS_PER_WORKER * self.workers))
            calls = min(calls, max(even_share, worthwhile))
        return int(max(1, min(calls, _MAX_CALLS)))

    def limits(self, call_time: CallTime, calls: int) -> dict[str, float]:
        """Return the limits that override the settings for a job of *calls* calls.

        The user's ``fpops`` setting (estimated floating-point operations) applies to one call.
        """
        if self._local_limits:
            return self._local_limits
        if self._fpops is not None:
            return {"fpops": calls * self._fpops} if calls > 1 else {}
        if (seconds := call_time.seconds) is None or self.is_local or self._is_simulated:
            return {}
        return {"fpops": max(_MIN_LIMIT_SECONDS, calls * seconds) * _VOLUNTEER_FLOPS}


def _limits_of_forks(settings: Settings) -> dict[str, float]:
    """Return default limits for jobs that are forks of the program, omitting any the user set.

    Such jobs may use all memory, as in any process pool.  They get few retries, because a local
    failure will recur, unless faults are being injected.
    """
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    limits = {"memory": float(memory)}
    if not settings.failure_rate and not settings.fault:
        limits["max_errors"] = _MAX_LOCAL_ERRORS
    return {name: limit for name, limit in limits.items() if settings.origin(name) == "default"}
