"""Tells from a BOINC project's database which hosts are computing, and what they are running.

A client does not tell the server that it is off or suspended.  A host that is off misses its
regular request.  A suspended one keeps asking, but its ``active_frac`` falls: a moving average of
the share of time in which the client may compute.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from pyboinc.backends.boinc.database import Database
from pyboinc.project.states import ServerState

_LATE_REQUEST_SECONDS = 20.0
"""How late a regular request may be; a client looks at its clock every five seconds."""

_AVERAGING_SECONDS = 10 * 86400.0
"""The time constant of ``active_frac`` (``ALPHA`` in BOINC's ``client/time_stats.cpp``)."""

_MIN_SAMPLE_SECONDS = 45.0
"""A client updates ``active_frac`` every ten seconds, so a shorter sample would be too coarse."""

_MIN_ACTIVE_SHARE = 0.25

# Hosts describe themselves, so their figures are kept within plausible bounds.
_MAX_CORES = 1024
FLOPS_SQL = "least(greatest(h.p_fpops, 1e8), 1e11)"
"""The speed of a core of host ``h``."""


class TaskRow(NamedTuple):
    """A result in progress."""

    id: int
    batch: int
    sent_time: int


@dataclass
class HostRow:
    """A host, and the *tasks* of all apps that it holds, oldest first."""

    id: int
    user_id: int
    cores: int
    flops: float
    #: when it missed a request or was suspended; infinity if it is computing
    silent_since: float
    tasks: list[TaskRow] = field(default_factory=list)


class _Sample(NamedTuple):
    request_time: int
    active_fraction: float
    suspended_since: float = inf


class HostTracker:
    """Follows the hosts of a project from one :meth:`read` to the next."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._samples: dict[int, _Sample] = {}
        self._front_since: dict[int, float] = {}  # by result: since when it has had a core
        self._queued: set[int] = set()

    def read(self, request_interval: float, now: float) -> dict[int, HostRow]:
        """Return the hosts that hold tasks or have asked recently, by ID."""
        in_progress = f"from result where server_state={ServerState.IN_PROGRESS:d}"
        tasks: dict[int, list[TaskRow]] = defaultdict(list)
        query = f"select hostid, id, batch, sent_time {in_progress} order by sent_time, id"
        for host_id, *columns in self._database.execute(query):
            tasks[host_id].append(TaskRow(*columns))
        patience = request_interval + _LATE_REQUEST_SECONDS
        query = f"""
            select id, userid, least(greatest(p_ncpus, 1), {_MAX_CORES}), {FLOPS_SQL},
                rpc_time, active_frac
            from host h where rpc_time>%s or id in (select hostid {in_progress})"""
        hosts, samples = {}, {}
        for host_id, user_id, cores, flops, *latest in self._database.execute(
            query, now - patience
        ):
            sample = _Sample(*latest)
            samples[host_id] = _follow(self._samples.get(host_id, sample), sample, patience)
            is_off = now > sample.request_time + patience
            off_since = sample.request_time + request_interval if is_off else inf
            silent_since = min(off_since, samples[host_id].suspended_since)
            hosts[host_id] = HostRow(host_id, user_id, cores, flops, silent_since, tasks[host_id])
        self._samples = samples
        self._note_starts(hosts, now)
        return hosts

    def _note_starts(self, hosts: Mapping[int, HostRow], now: float) -> None:
        """Note which tasks have a core, assuming that a client runs them in order."""
        self._front_since = {
            task.id: now
            if task.id in self._queued
            else self._front_since.get(task.id, task.sent_time)
            for host in hosts.values()
            for task in host.tasks[: host.cores]
        }
        self._queued = {task.id for host in hosts.values() for task in host.tasks[host.cores :]}

    def start_times(self, host: HostRow, job_seconds: Mapping[int, float]) -> dict[int, float]:
        """Return when each task started or is expected to; *job_seconds* is by result, too."""
        starts: dict[int, float] = {}
        for position, task in enumerate(host.tasks):
            if position < host.cores:
                starts[task.id] = self._front_since[task.id]
            else:
                ahead = host.tasks[position - host.cores].id
                starts[task.id] = max(task.sent_time, starts[ahead] + job_seconds[ahead])
        return starts


def _follow(earlier: _Sample, latest: _Sample, patience: float) -> _Sample:
    """Return the sample to keep, which says whether the host computed between two requests."""
    seconds = latest.request_time - earlier.request_time
    if seconds < _MIN_SAMPLE_SECONDS:
        return earlier
    if seconds > _MIN_SAMPLE_SECONDS + patience:  # the client was off for some of that time
        return latest
    change = latest.active_fraction - earlier.active_fraction
    if earlier.active_fraction + change * _AVERAGING_SECONDS / seconds >= _MIN_ACTIVE_SHARE:
        return latest
    return latest._replace(suspended_since=min(earlier.suspended_since, earlier.request_time))
