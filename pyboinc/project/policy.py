"""PyBOINC's scheduling policy: how much a host may hold, and which jobs get a backup instance.

A stock BOINC server lets the first hosts take a whole batch, and then waits a week for those that
are switched off.  Two rules end the batch when its hosts could have finished it:

1. *Hosts hold little* (:func:`holding_limit`): one instance per core, and a short queue that
   shrinks to nothing near the end of the batch.
2. *Stragglers get a backup* (:func:`plan_backups`): a core that would otherwise idle repeats a job
   if it is expected to finish clearly sooner than the host that has it.

The callers (the simulator, a served project, the daemon on a real project) describe their hosts and
jobs with the records here.  Times are in seconds on one clock, and speeds in any one unit.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Sequence
from dataclasses import dataclass
from math import ceil, inf
from typing import NamedTuple

from pyboinc.project.states import Outcome, Result, Results, ValidateState, Workunit

DEFAULT_MAX_BACKUPS = 8
"""The most backup instances of one job; few jobs need more than one."""

QUEUE_SECONDS = 120.0
"""The work that a core may have waiting, so that short jobs don't wait for the server."""

SHORT_QUEUE_SECONDS = 20.0
"""The same in a lab, where a new program's first job waits behind that work."""

_SLOW_HOST_FACTOR = 1.5
"""The last jobs are kept from hosts that need this many times as long as the average core."""

_STALL_FACTOR = 10.0
"""If the fast hosts can't take a job, a slow host waits at most a tenth of its own time for it."""

_MIN_GAIN = 1.5
"""A job gets a backup if it would otherwise take this many times as long as the backup."""

_ABSENCE_FACTOR = 8.0
"""A host that has been away for some time is expected to stay away this many times as long."""

_OVERDUE_FACTOR = 2.5
"""An instance that is overdue by some time is expected to need this many times as long again."""

_GUESSING_SHARE = 0.1
"""At most this share of the cores repeats jobs that are merely overdue, and may just be long."""

_RECENT_JOBS = 100


@dataclass(slots=True)
class JobSize:
    """A running estimate of a job's work, as speed times seconds; *work* is the first guess."""

    work: float
    samples: int = 0

    def record(self, work: float) -> None:
        """Add a finished job.  The estimate is the mean, and follows changes in a long batch."""
        self.samples += 1
        self.work += (work - self.work) / min(self.samples, _RECENT_JOBS)


class HostLoad(NamedTuple):
    """A host that is computing, holds *held* instances, and needs *job_seconds* for a job."""

    key: Hashable
    cores: int
    held: int
    job_seconds: float


class Backlog(NamedTuple):
    """The instances that are *unsent*, and the *cores* of all hosts that are computing.

    *job_seconds* is the time of a job on the average core.  *stalled_seconds* is the time since an
    instance was last sent.  *request_seconds* is how long a host that has run out waits for more.
    """

    unsent: int
    cores: int
    job_seconds: float
    stalled_seconds: float = 0.0
    request_seconds: float = 0.0


def holding_limit(cores: int, job_seconds: float, backlog: Backlog) -> int:
    """Return how many instances a host may hold, if a job takes it *job_seconds*.

    A host gets only what it can finish at about the time when all hosts together would have emptied
    the *backlog*.  That keeps the last jobs from slow hosts, but not for long if nobody takes them.
    """
    unsent, all_cores, average_seconds, stalled_seconds, request_seconds = backlog
    seconds_to_empty = unsent * average_seconds / all_cores
    last_job_seconds = _SLOW_HOST_FACTOR * average_seconds + _STALL_FACTOR * stalled_seconds
    if job_seconds > seconds_to_empty + last_job_seconds:
        return 0
    until_next_request = min(seconds_to_empty, request_seconds)
    queue_seconds = min(max(seconds_to_empty / 2, until_next_request), QUEUE_SECONDS)
    return cores + int(cores * queue_seconds / job_seconds)


def short_holding_limit(cores: int, job_seconds: float, backlog: Backlog, held: int) -> int:
    """Return the limit in a lab, where hosts have *held* instances of the batch altogether.

    Other people's jobs wait behind a host's queue, so it is short.  Within that, a host gets its
    whole share of the batch at once: a client takes longer to fetch more than such a queue lasts.
    """
    if not holding_limit(cores, job_seconds, backlog):
        return 0
    seconds_to_finish = (backlog.unsent + held) * backlog.job_seconds / backlog.cores
    share = ceil(cores * seconds_to_finish / job_seconds)
    return max(cores, min(share, cores + int(cores * SHORT_QUEUE_SECONDS / job_seconds)))


class Running(NamedTuple):
    """An instance in progress, on a host that needs *job_seconds* for a typical job.

    *started_at* is when it started, or is expected to.  *silent_since* is when its host missed a
    request or was suspended; infinity if it is computing.  *fraction_done* is 0 if unknown.
    """

    job_seconds: float
    started_at: float
    silent_since: float = inf
    fraction_done: float = 0.0

    def seconds_run(self, now: float) -> float:
        return min(now, self.silent_since) - self.started_at

    def relative_size(self, now: float) -> float:
        """Return how large the job is at least, as a multiple of a typical one."""
        return max(1.0, self.seconds_run(now) / (self.fraction_done or 1.0) / self.job_seconds)

    def seconds_left(self, now: float, relative_size: float) -> float:
        """Return the expected time to its report, if the job has this *relative_size*."""
        run = self.seconds_run(now)
        if self.fraction_done:
            left = run / self.fraction_done - run
        elif self.relative_size(now) < relative_size or run < self.job_seconds:
            left = relative_size * self.job_seconds - run
        else:  # no instance has come further, so nobody knows how large the job is
            left = _OVERDUE_FACTOR * (run - self.job_seconds)
        return left + _ABSENCE_FACTOR * max(0.0, now - self.silent_since)


class OpenJob(NamedTuple):
    """An unfinished job without unsent instances, which lacks *needed* successes.

    *backups* is how many it has had.  *unsuitable* has the keys of the hosts that must not get it.
    """

    key: Hashable
    needed: int
    running: Sequence[Running]
    backups: int
    unsuitable: Collection[Hashable]


class Backup(NamedTuple):
    """The keys of a job and of the host that should get a backup instance of it."""

    job: Hashable
    host: Hashable


def plan_backups(
    jobs: Iterable[OpenJob],
    hosts: Iterable[HostLoad],
    now: float,
    *,
    start_seconds: float,
    max_backups: int = DEFAULT_MAX_BACKUPS,
) -> list[Backup]:
    """Give the idle cores of *hosts*, fastest first, the *jobs* that would finish last.

    Call this only when no unsent job is left for these hosts.  *start_seconds* is how long it takes
    until a backup runs; a job that should finish within that time gets none.
    """
    hosts = sorted(hosts, key=lambda host: host.job_seconds)
    idle_cores = {host.key: host.cores - host.held for host in hosts}
    idle_hosts = [host for host in hosts if host.cores > host.held]
    if not idle_hosts:
        return []
    all_cores = sum(host.cores for host in hosts)
    average_seconds = all_cores / sum(host.cores / host.job_seconds for host in hosts)
    outlooks = [_outlook(job, now) for job in jobs if len(job.running) >= job.needed]
    guesses_left = ceil(_GUESSING_SHARE * all_cores) - sum(
        len(each.job.running) - each.job.needed for each in outlooks if each.is_guess
    )
    backups = []
    for job, seconds_left, size, is_guess in sorted(outlooks, key=lambda each: -each.seconds_left):
        if job.backups >= max_backups or (is_guess and guesses_left <= 0):
            continue
        host = next((host for host in idle_hosts if host.key not in job.unsuitable), None)
        if host is None:
            continue
        backup_seconds = size * max(host.job_seconds, average_seconds)
        if seconds_left > _MIN_GAIN * backup_seconds + start_seconds:
            backups.append(Backup(job.key, host.key))
            guesses_left -= is_guess
            idle_cores[host.key] -= 1
            if not idle_cores[host.key]:
                idle_hosts.remove(host)
    return backups


class _Outlook(NamedTuple):
    """When a *job* is expected to finish, and its size as a multiple of a typical one.

    It *is_guess* if the job is overdue on hosts that are computing: it may simply be long.
    """

    job: OpenJob
    seconds_left: float
    size: float
    is_guess: bool


def _outlook(job: OpenJob, now: float) -> _Outlook:
    size = max(instance.relative_size(now) for instance in job.running)
    seconds_left = sorted(instance.seconds_left(now, size) for instance in job.running)
    is_guess = size > 1 and all(
        instance.silent_since > now and not instance.fraction_done for instance in job.running
    )
    return _Outlook(job, seconds_left[job.needed - 1], size, is_guess)


def successes_needed(workunit: Workunit, results: Iterable[Result]) -> int:
    """Return how many more successes an unfinished workunit needs, if they agree; at least 1."""
    successes = sum(
        row.outcome == Outcome.SUCCESS and row.validate_state != ValidateState.INVALID
        for row in results
    )
    return max(1, workunit.min_quorum - successes)


def add_backup(workunit: Workunit, results: Sequence[Result]) -> tuple[Workunit, Results]:
    """Return the rows with one more unsent instance, the last.

    Every limit rises by one, so a backup that fails or is aborted can't fail its job.  The target
    stays, so an instance that ends is not replaced while its backup runs.
    """
    updated = workunit.copy()
    updated.max_error_results += 1
    updated.max_success_results += 1
    updated.max_total_results += 1
    return updated, (*results, Result(workunit.id, workunit.name, results[-1].instance + 1))
