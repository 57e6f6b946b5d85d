"""Reads from the database and the job directory what the web pages show of a batch.

The values are plain dictionaries that JSON can hold.  Each query opens the database only to read
it.  SQLite lets others read while the server writes, so clients don't wait for pages.  To read a
large batch takes a while, so everybody who asks soon afterwards gets the same answer.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from typing import Any

from pyboinc import disk
from pyboinc.app.shown_values import MAX_VALUE_BYTES, JobTexts, program_name, texts_of_job
from pyboinc.backends import Attempt
from pyboinc.backends.causes import ErrorKinds, cause_of_end
from pyboinc.backends.local import running_progress, trickles
from pyboinc.backends.local.attempts import attempts_of, failure_of, find_running_slot
from pyboinc.backends.local.hosts import is_emulated
from pyboinc.backends.local.store import Store, StoredJob
from pyboinc.backends.local.trickles import Trickle
from pyboinc.backends.pace import time_left
from pyboinc.backends.served.accounts_and_hosts import HOST_PREFIX
from pyboinc.errors import RejectedResult
from pyboinc.jobdir import output_of
from pyboinc.jobdir.ownership import MAX_RECORD_BYTES
from pyboinc.printed import printable_line
from pyboinc.project import Outcome, ServerState
from pyboinc.project.states import EXIT_ABORTED_BY_PROJECT

_RATE_SECONDS = 60.0
"""How much of the past counts for the rate."""

_BAR_COUNT = 48
"""How many bars the diagram of results has, each for an equal part of the time."""

_MAX_RUNNING_JOBS = 24
"""How many running jobs the overview lists: those that are done the most."""

_MAX_JOBS = 200
"""The most jobs in one answer."""

_MAX_LISTED_LENGTH = 100
"""How many characters of an input or output a list of jobs shows."""

_MAX_LISTED_BYTES = 1 << 16
"""The largest input or output, in bytes, that a list of jobs shows at all."""

_MAX_FAILURES = 2000
"""How many of the latest failed instances are grouped by cause."""

_MAX_HOSTS = 200
"""How many hosts the overview lists: those with the most instances."""

_REUSE_FACTOR = 20
"""An overview is reused for 20 times as long as it took to make, but at least a second."""

_HAS_FAILED = (
    f"r.outcome in ({Outcome.CLIENT_ERROR:d}, {Outcome.NO_REPLY:d}, {Outcome.VALIDATE_ERROR:d}) "
    f"and r.exit_status != {EXIT_ABORTED_BY_PROJECT}"
)
"""The SQL condition for an instance that has failed, and was not withdrawn."""

_IS_UNFINISHED = "w.canonical_instance is null and w.error_mask = 0"

STATES = {
    "done": "w.canonical_instance is not null",
    "failed": "w.canonical_instance is null and w.error_mask != 0",
    "running": f"{_IS_UNFINISHED} and w.id in (%s)",
    "queued": f"{_IS_UNFINISHED} and w.id not in (%s)",
}
"""The states of a job, each with its SQL condition; ``%s`` stands for the IDs of running jobs."""


class BatchQueries:
    """Reads one batch from the project's database *path*."""

    def __init__(self, path: Path, batch: int) -> None:
        self._path = path
        self._batch = batch
        self._slots_folder = f"{path.parent}/slots"
        self._job_directory = path.parents[2]
        self._last_overview: dict[str, Any] = {}
        self._reuse_until = 0.0

    def cached_overview(self) -> dict[str, Any]:
        """Return :meth:`overview`, or the last one if that is recent."""
        began = time.monotonic()
        if began >= self._reuse_until:
            self._last_overview = self.overview()
            ended = time.monotonic()
            self._reuse_until = ended + max(0.9, _REUSE_FACTOR * (ended - began))
        return self._last_overview

    def overview(self) -> dict[str, Any]:
        """Return how far the batch is, its hosts, and what went wrong, by cause."""
        with self._store() as store:
            return self._overview(store)

    def jobs(self, state: str, first: int, limit: int) -> dict[str, Any]:
        """Return up to *limit* jobs from sequence *first* on; a *state* selects among them.

        ``next`` is the sequence of the following job, or None.
        """
        limit = max(1, min(limit, _MAX_JOBS))
        with self._store() as store:
            running = {str(instance.workunit) for instance in self._running_instances(store)}
            condition = STATES[state].replace("%s", ", ".join(running)) if state else "1"
            rows = store.execute(
                "select w.id from workunit w where w.batch = ? and w.sequence >= ? "
                f"and {condition} order by w.id limit ?",
                (self._batch, first, limit + 1),
            )
            # One more than are shown, if there are so many.
            jobs = store.load_jobs([identifier for (identifier,) in rows])
            following = jobs[limit].details.sequence if len(jobs) > limit else None
            return {"jobs": list(map(self._list_entry, jobs[:limit])), "next": following}

    def job(self, sequence: int) -> dict[str, Any] | None:
        """Return all about one job, with the stderr and trickles of each instance.

        Return None if there is no such job.
        """
        with self._store() as store:
            job = store.find_job(f"{self._batch}_{sequence}")
            if job is None:
                return None
            sent_trickles = trickles.of_workunit(store, job.workunit.id)
        instances = [
            _describe_instance(attempt, sent_trickles)
            for attempt in attempts_of(job, self._slots_folder)
        ]
        texts = _input_and_output(self._job_directory, job, MAX_VALUE_BYTES)
        return {
            **_program_and_folder(self._job_directory),
            **self._summary(job),
            **{name: getattr(texts, name) for name in ("input", "output", "calls")},
            "fraction": self._fraction_done(job),
            "quorum": job.workunit.min_quorum,
            "delay_bound": job.workunit.delay_bound,
            "input_bytes": job.details.size,
            "instances": instances,
        }

    def _store(self) -> closing[Store]:
        return closing(Store(self._path, read_only=True))

    def _overview(self, store: Store) -> dict[str, Any]:
        running = self._running_instances(store)
        progress = running_progress.progress_of(running)
        counts = running_progress.counts_of(store.tally(self._batch), progress)
        now = max(time.time(), store.time_of_last_commit())  # the clock never goes back
        rate = self._rate(store, now) or counts.pace or None
        done = counts.done + counts.failed + min(counts.partial, counts.running)
        return {
            **_program_and_folder(self._job_directory),
            "batch": self._batch,
            "time": now,
            "jobs": {name: getattr(counts, name) for name in ("total", *STATES)},
            "retries": counts.retries,
            "rate": rate,
            "time_left": time_left(counts.total - done, rate),
            "fraction_done": done / max(1, counts.total),
            "at_work": self._running_jobs(store, running),
            "results": self._histogram(store, now, counts.done + counts.failed == counts.total),
            "hosts": self._hosts(store),
            "errors": self._errors(store),
        }

    def _rate(self, store: Store, now: float) -> float | None:
        """Return the jobs per second in the last minute, or since the first instance was sent."""
        ((first, recent),) = store.execute(
            "select min(r.sent_time), sum(r.instance = w.canonical_instance"
            " and r.received_time > ?) from result r join workunit w on w.id = r.workunit"
            " where w.batch = ?",
            (now - _RATE_SECONDS, self._batch),
        )
        window = min(_RATE_SECONDS, now - first) if first is not None else 0.0
        return recent / window if window >= 1.0 and (recent or 0) >= 3 else None

    def _running_instances(self, store: Store) -> list[running_progress.SentInstance]:
        """Return the instances that run, or are at real clients."""
        sent = running_progress.sent_instances(store, self._batch, self._slots_folder)
        return list(filter(running_progress.is_running, sent))

    def _running_jobs(
        self, store: Store, sent: Sequence[running_progress.SentInstance]
    ) -> list[dict[str, Any]]:
        """Return the running jobs: those first that are done the most, or were sent first."""
        fractions: dict[int, float] = {}  # -1 if it is not known
        for instance in sorted(sent, key=lambda instance: instance.sent):
            progress = running_progress.read_progress(instance.slot)
            fraction = -1.0 if progress is None else progress.fraction
            fractions[instance.workunit] = max(fraction, fractions.get(instance.workunit, -1.0))
        furthest = sorted(fractions, key=lambda workunit: -fractions[workunit])
        return [
            {
                **self._list_entry(job),
                "fraction": max(0.0, fractions[job.workunit.id]),
                "sent": min(
                    instance.sent for instance in sent if instance.workunit == job.workunit.id
                ),
            }
            for job in store.load_jobs(furthest[:_MAX_RUNNING_JOBS])
        ]

    def _histogram(self, store: Store, now: float, is_finished: bool) -> dict[str, Any]:
        """Count good results in equal intervals until *now*, or until a finished batch ended."""
        good = (
            "from result r join workunit w on w.id = r.workunit "
            "where w.batch = ? and r.instance = w.canonical_instance"
        )
        ((first, last),) = store.execute(
            f"select min(r.received_time), max(r.received_time) {good}", (self._batch,)
        )
        if first is None:
            return {"since": now, "until": now, "seconds": 0.0, "counts": []}
        end = last if is_finished else now
        seconds = max(1.0, (end - first) / _BAR_COUNT)
        rows = store.execute(
            f"select cast((r.received_time - ?) / ? as integer) as part, count(*) {good} "
            "group by part",
            (first, seconds, self._batch),
        )
        counts = [0] * min(_BAR_COUNT, int((end - first) / seconds) + 1)
        for part, number in rows:
            counts[min(max(part, 0), len(counts) - 1)] += number
        return {"since": first, "until": end, "seconds": seconds, "counts": counts}

    def _fraction_done(self, job: StoredJob) -> float:
        """Return how much of a job is done, as its slaves report it."""
        slots = [find_running_slot(job, result, self._slots_folder) for result in job.results]
        reports = filter(None, map(running_progress.read_progress, slots))
        return max((report.fraction for report in reports), default=0.0)

    def _list_entry(self, job: StoredJob) -> dict[str, Any]:
        """Return what a list says about a job: its summary, and its shortened input and output."""
        texts = _input_and_output(self._job_directory, job, _MAX_LISTED_BYTES)
        first_input, first_output = texts.first_call if texts.calls else (texts.input, texts.output)
        dots = " ..." if "\n" in texts.calls else ""  # the job has more calls than the first
        return {
            **self._summary(job),
            "input": _shorten(first_input) + dots,
            "output": _shorten(first_output) + dots if first_output else "",
        }

    def _summary(self, job: StoredJob) -> dict[str, Any]:
        """Return what lists and the page of a job say about it."""
        workunit, sent = job.workunit, attempts_of(job, self._slots_folder)
        state = _state_of(job, sent)
        return {
            "index": job.details.sequence,
            "name": workunit.name,
            "slave": program_name(job.details.slave, self._job_directory),
            "state": state,
            "reason": failure_of(job).cause if state == "failed" else "",
            "attempts": len(sent),
            "host": _host_of(sent),
        }

    def _hosts(self, store: Store) -> list[dict[str, Any]]:
        rows = store.execute(
            "select r.host, count(*), sum(r.outcome = ?), "
            f"sum({_HAS_FAILED}), sum(r.server_state = ?), max(r.received_time) "
            "from result r join workunit w on w.id = r.workunit "
            "where w.batch = ? and r.host is not null group by r.host "
            "order by count(*) desc, r.host limit ?",
            (int(Outcome.SUCCESS), int(ServerState.IN_PROGRESS), self._batch, _MAX_HOSTS),
        )
        names = ("name", "instances", "successes", "errors", "running", "last_report")
        hosts = [dict(zip(names, row, strict=True)) for row in rows]
        clients = _real_hosts(store)
        for host in hosts:
            kind = "emulated" if is_emulated(host["name"]) else "forgotten"
            host.update(clients.get(host["name"], {"kind": kind}))
        return hosts

    def _errors(self, store: Store) -> list[dict[str, Any]]:
        """Return the causes of the latest failed instances, the most frequent first."""
        rows = store.execute(
            "select w.sequence, r.outcome, r.exit_status, r.signal, r.stderr "
            "from result r join workunit w on w.id = r.workunit "
            f"where w.batch = ? and {_HAS_FAILED} "
            "order by r.received_time desc limit ?",
            (self._batch, _MAX_FAILURES),
        )
        kinds, causes = ErrorKinds(), dict[str, dict[str, Any]]()
        for sequence, outcome, status, by_signal, stderr in rows:
            cause = _cause(outcome, status, bool(by_signal), stderr or "")
            entry = causes.setdefault(
                kinds.classify(cause), {"cause": cause, "instances": 0, "job": sequence}
            )
            entry["instances"] += 1
        return sorted(causes.values(), key=lambda cause: (-cause["instances"], cause["job"]))


def _program_and_folder(directory: Path) -> dict[str, str]:
    """Return the names of the master's program and of its folder."""
    program, folder = "", directory.name
    try:
        record = json.loads(
            disk.read_bounded(directory / ".pyboinc" / "run.json", MAX_RECORD_BYTES)
        )
        program = Path(str(record["program"])).name
        folder = Path(str(record["directory"])).name or folder  # another one if this is at a lab
    except (OSError, RejectedResult, ValueError, KeyError):  # no master has come yet
        pass
    return {"program": printable_line(program), "folder": printable_line(folder)}


def _input_and_output(directory: Path, job: StoredJob, limit: int) -> JobTexts:
    """Return a job's input and output as texts, unless they have more than *limit* bytes."""
    details = job.details
    if details.size > limit:
        return JobTexts(input=f"{details.size:,} bytes")
    with open(directory / ".pyboinc" / "spool", "rb") as spool:
        spool.seek(details.offset)
        value = spool.read(details.size)
    output = output_of(directory, job.workunit.name, limit) if job.workunit.succeeded else None
    return texts_of_job(details.slave, value, output)


def _shorten(text: str) -> str:
    line = " ".join(text.split())
    return line if len(line) <= _MAX_LISTED_LENGTH else f"{line[:_MAX_LISTED_LENGTH]}..."


def _cause(outcome: int, status: int, by_signal: bool, stderr: str) -> str:
    """Return in one line why an instance has failed: the last line of its stderr, if it has one."""
    if line := cause_of_end(stderr, status, by_signal):
        return line[:500]
    if outcome == Outcome.NO_REPLY:
        return "no reply before the deadline"
    if outcome == Outcome.VALIDATE_ERROR:
        return "its output was refused"
    return f"exit status {status}, without a word"


def _real_hosts(store: Store) -> dict[str, dict[str, Any]]:
    """Return how the clients' computers describe themselves, by the host's name."""
    rows = store.execute("select id, cpus, system, version from host")
    names = ("cpus", "system", "client")
    return {
        f"{HOST_PREFIX}{number}": {"kind": "client", **dict(zip(names, row, strict=True))}
        for number, *row in rows
    }


def _state_of(job: StoredJob, sent: Sequence[Attempt]) -> str:
    """Return which of :data:`STATES` a job is in."""
    if job.workunit.succeeded:
        return "done"
    if job.workunit.error_mask:
        return "failed"
    return "running" if any(attempt.outcome == "in progress" for attempt in sent) else "queued"


def _describe_instance(attempt: Attempt, trickles_of_job: list[Trickle]) -> dict[str, Any]:
    """Return all about one instance, with its own trickles."""
    own = [
        {"time": trickle.time, "variety": trickle.variety, "text": trickle.text}
        for trickle in trickles_of_job
        if trickle.instance == attempt.instance
    ]
    return {**asdict(attempt), "trickles": own}


def _host_of(sent: Sequence[Attempt]) -> str:
    """Return the first host that has succeeded, or else the last one that got the job."""
    successful = [attempt.host for attempt in sent if attempt.outcome == "success"]
    if successful:
        return successful[0]
    return sent[-1].host if sent else ""
