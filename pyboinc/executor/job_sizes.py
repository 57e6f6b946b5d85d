"""Decides how many calls a job has, by the time that they take.

A volunteer's computer gets minutes of work at a time.  A process on this computer gets so much that
its start takes little time in comparison.
"""

from __future__ import annotations

import math
import os

from pyboinc.backends import Job
from pyboinc.config import Settings
from pyboinc.worker.processes import LINUX

_LOCAL_JOB_SECONDS, _VOLUNTEER_JOB_SECONDS = 1.0, 300.0
"""How much work is in a job: for the emulated project's processes, and for volunteers."""

_LAB_JOB_SECONDS = 20.0
"""The same for the computers of a lab: there are few, and they are near."""

_MIN_CALLS_FOR_TRIAL = 100
"""With so many calls for volunteers, some are first tried on this computer."""

_VOLUNTEER_FLOPS = 4e9
"""The speed of a volunteer's processor, as BOINC measures it."""

_MIN_LIMIT_SECONDS = 60.0
"""The shortest work for which a job's limits are made: slaves take a while to start."""

_MAX_CALLS = 2_000
"""With more calls in a job, its input would exceed the budget for reading it."""

_MIN_LOCAL_JOB_SECONDS = 0.1
"""With so much work in a job on this computer, its start costs little in comparison."""

_JOBS_PER_WORKER = 3
"""How many jobs are made ahead for each worker.  Later ones may be larger, as times are known."""

_SHORT_CALL_SECONDS = 20.0
_MIN_SHORT_CALLS = 4
"""How many short calls share a job, to tell their time from that of the job's start."""

_FIRST_JOBS_MEASURED = 10
_MEASURED_EVERY = 20
"""Of later jobs, only each 20th is measured: the backend has to look up its attempts."""

_MAX_ERRORS_HERE = 2
"""How often a job on this computer may fail before its calls do."""


class CallTime:
    """How long a call of a function takes."""

    def __init__(self) -> None:
        #: how long jobs have taken, by their numbers of calls
        self._job_seconds: dict[int, float] = {}
        self._jobs_done = 0

    @property
    def seconds(self) -> float | None:
        """Return how long a call takes; None if no job was measured.

        With jobs of two sizes it leaves out what each job does once, such as importing a package.
        """
        if not self._job_seconds:
            return None
        fewest, most = min(self._job_seconds), max(self._job_seconds)
        average = self._job_seconds[most] / most
        if fewest == most:
            return average
        without_start = (self._job_seconds[most] - self._job_seconds[fewest]) / (most - fewest)
        return min(max(without_start, 1e-5), average)

    @property
    def is_unsure(self) -> bool:
        """Whether ``seconds`` may be mostly a job's start: all measured jobs had one call."""
        return list(self._job_seconds) == [1]

    def measure(self, job: Job, calls: int) -> None:
        """Learn from the time that a *job* with this number of *calls* has taken."""
        self._jobs_done += 1
        is_first = self._jobs_done < _FIRST_JOBS_MEASURED
        is_due = is_first or self._jobs_done % _MEASURED_EVERY == 0
        if is_due or calls > max(self._job_seconds, default=0):
            times = [attempt.elapsed for attempt in job.attempts if attempt.outcome == "success"]
            if times:
                self._job_seconds[calls] = sum(times) / len(times)

    def note(self, calls: int, seconds: float) -> None:
        """Note how long a trial with this number of *calls* has taken."""
        self._job_seconds[calls] = seconds


class JobSizes:
    """How many calls jobs have under these *settings*, and which limits."""

    def __init__(self, settings: Settings) -> None:
        self.is_here = settings.backend == "local" and not settings.is_served
        self._is_simulated = settings.backend == "simulated"
        self.workers = settings.workers or os.cpu_count() or 1
        self._fpops = settings.fpops if settings.origin("fpops") != "default" else None
        self._local_limits = _limits_of_forks(settings) if self.is_here and LINUX else {}
        seconds = _LAB_JOB_SECONDS if settings.backend == "lab" else _VOLUNTEER_JOB_SECONDS
        self._job_seconds = min(seconds, settings.delay_bound / 10)
        if self.is_here:
            self._job_seconds = _LOCAL_JOB_SECONDS

    def has_room(self, call_time: CallTime, pending_jobs: int) -> bool:
        """Whether another job may be made while this number of jobs is not done.

        As long as the *call_time* is not known, each worker has one: later jobs will be larger.
        """
        is_unknown = call_time.seconds is None or call_time.is_unsure
        jobs_per_worker = 1 if is_unknown else _JOBS_PER_WORKER
        return not self.is_here or pending_jobs < jobs_per_worker * self.workers

    def needs_trial(self, waiting: int) -> bool:
        """Whether to measure some of the *waiting* calls on this computer before jobs are made."""
        return waiting >= _MIN_CALLS_FOR_TRIAL and not self.is_here and not self._is_simulated

    def calls_in_job(self, call_time: CallTime, waiting: int, pending_jobs: int) -> int:
        """Return how many of the *waiting* calls make the next job.

        On this computer each worker is to have one, so it matters how many jobs are not done yet.
        """
        if (seconds := call_time.seconds) is None:
            return 1
        seconds = max(seconds, 1e-6)
        calls = self._job_seconds / seconds
        if call_time.is_unsure and seconds < _SHORT_CALL_SECONDS:
            calls = max(calls, _MIN_SHORT_CALLS)
        if self.is_here:
            idle_workers = max(1, self.workers - pending_jobs)
            for_each_idle = math.ceil(waiting / idle_workers)
            for_all_jobs = math.ceil(waiting / (_JOBS_PER_WORKER * self.workers))
            calls = min(
                calls, max(for_all_jobs, min(_MIN_LOCAL_JOB_SECONDS / seconds, for_each_idle))
            )
        return int(max(1, min(calls, _MAX_CALLS)))

    def limits(self, call_time: CallTime, calls: int) -> dict[str, float]:
        """Return the limits of a job with this number of *calls* that differ from the settings.

        The user's ``fpops`` are those of one call.
        """
        if self._local_limits:
            return self._local_limits
        if self._fpops is not None:
            return {"fpops": calls * self._fpops} if calls > 1 else {}
        if (seconds := call_time.seconds) is None or self.is_here or self._is_simulated:
            return {}
        return {"fpops": max(_MIN_LIMIT_SECONDS, calls * seconds) * _VOLUNTEER_FLOPS}


def _limits_of_forks(settings: Settings) -> dict[str, float]:
    """Return the limits of jobs that are forks of the program, unless the user has set them.

    They may use all memory, as in any pool of processes.  And they are not tried often: what fails
    here fails again, unless faults are injected.
    """
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    limits = {"memory": float(memory)}
    if not settings.failure_rate and not settings.fault:
        limits["max_errors"] = _MAX_ERRORS_HERE
    return {name: limit for name, limit in limits.items() if settings.origin(name) == "default"}
