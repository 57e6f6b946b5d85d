"""Queries the database and the job directory for the data shown on the project's web pages.

A *job* has a *sequence* number within its batch and one or more *instances* (attempts on a host),
which run the *slave*, the user's worker program.  Queries return JSON-serialisable dictionaries.
They open SQLite read-only, so they never block the server.  The overview of a large batch is slow
to compute, so it is cached briefly.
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
from pyboinc.backends.local.store import IS_UNFINISHED, Store, StoredJob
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
"""The window over which the rate of finished jobs is averaged."""

_MIN_JOBS_FOR_RATE = 3

_BAR_COUNT = 48
"""The number of bars in the histogram of results over time."""

_MAX_RUNNING_JOBS = 24
"""How many running jobs the overview lists, furthest along first."""

_MAX_JOBS = 200
"""The maximum number of jobs in one response."""

_MAX_LISTED_LENGTH = 100
"""How many characters of an input or output a list of jobs shows."""

_MAX_LISTED_BYTES = 1 << 16
"""The largest input or output, in bytes, that a list of jobs shows at all."""

_MAX_FAILURES = 2000
"""How many of the latest failed instances are grouped by cause."""

_MAX_HOSTS = 200
"""How many hosts the overview lists: those with the most instances."""

_REUSE_FACTOR = 20
_MIN_REUSE_SECONDS = 0.9
"""An overview is cached for _REUSE_FACTOR times its computation time, but at least this long."""

_HAS_FAILED = (
    f"r.outcome in ({Outcome.CLIENT_ERROR:d}, {Outcome.NO_REPLY:d}, {Outcome.VALIDATE_ERROR:d}) "
    f"and r.exit_status != {EXIT_ABORTED_BY_PROJECT}"
)
"""The SQL condition for an instance that has failed, and was not withdrawn."""

STATES = {
    "done": "w.canonical_instance is not null",
    "failed": "w.canonical_instance is null and w.error_mask != 0",
    "running": f"{IS_UNFINISHED} and w.id in (%s)",
    "queued": f"{IS_UNFINISHED} and w.id not in (%s)",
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
        """Return :meth:`overview`, from the cache if it is recent enough."""
        began = time.monotonic()
        if began >= self._reuse_until:
            self._last_overview = self.overview()
            ended = time.monotonic()
            self._reuse_until = ended + max(_MIN_REUSE_SECONDS, _REUSE_FACTOR * (ended - began))
        return self._last_overview

    def overview(self) -> dict[str, Any]:
        """Return the batch's progress, its hosts, and its errors grouped by cause."""
        with self._store() as store:
            return self._overview(store)

    def jobs(self, state: str, first: int, limit: int) -> dict[str, Any]:
        """Return up to *limit* jobs in *state* ("" for all), starting at sequence *first*.

        ``next`` is the sequence at which the next page starts, or None.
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
            # The query fetched one extra job, to find out whether there is a next page.
            jobs = store.load_jobs([identifier for (identifier,) in rows])
            next_sequence = jobs.pop().details.sequence if len(jobs) > limit else None
            return {"jobs": [self._list_entry(job) for job in jobs], "next": next_sequence}

    def job(self, sequence: int) -> dict[str, Any] | None:
        """Return a job's details, with each instance's stderr and messages; None if not found."""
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
            "input": texts.input,
            "output": texts.output,
            "calls": texts.calls,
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
        is_finished = counts.done + counts.failed == counts.total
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
            "results": self._histogram(store, now, is_finished),
            "hosts": self._hosts(store),
            "errors": self._errors(store),
        }

    def _rate(self, store: Store, now: float) -> float | None:
        """Return the jobs per second in the last minute, or since the first instance was sent."""
        ((first_sent, recently_done),) = store.execute(
            "select min(r.sent_time), sum(r.instance = w.canonical_instance"
            " and r.received_time > ?) from result r join workunit w on w.id = r.workunit"
            " where w.batch = ?",
            (now - _RATE_SECONDS, self._batch),
        )
        if recently_done is None or recently_done < _MIN_JOBS_FOR_RATE or first_sent is None:
            return None
        window = min(_RATE_SECONDS, now - first_sent)
        return recently_done / window if window >= 1.0 else None

    def _running_instances(self, store: Store) -> list[running_progress.SentInstance]:
        """Return the running instances; those at BOINC clients always count as running."""
        sent = running_progress.sent_instances(store, self._batch, self._slots_folder)
        return list(filter(running_progress.is_running, sent))

    def _running_jobs(
        self, store: Store, sent: Sequence[running_progress.SentInstance]
    ) -> list[dict[str, Any]]:
        """Return the running jobs, ordered by progress and then by the time they were sent."""
        first_sent: dict[int, float] = {}  # both by workunit ID
        fractions: dict[int, float] = {}
        for instance in sorted(sent, key=lambda instance: instance.sent):
            first_sent.setdefault(instance.workunit, instance.sent)
            if progress := running_progress.read_progress(instance.slot):
                best_so_far = fractions.get(instance.workunit, 0.0)
                fractions[instance.workunit] = max(best_so_far, progress.fraction)
        # Jobs that report no progress come last, even behind those that report 0.
        ranked = sorted(first_sent, key=lambda workunit: fractions.get(workunit, -1), reverse=True)
        return [
            {
                **self._list_entry(job),
                "fraction": fractions.get(job.workunit.id, 0.0),
                "sent": first_sent[job.workunit.id],
            }
            for job in store.load_jobs(ranked[:_MAX_RUNNING_JOBS])
        ]

    def _histogram(self, store: Store, now: float, is_finished: bool) -> dict[str, Any]:
        """Count accepted results in equal intervals up to *now*, or up to the batch's end."""
        from_accepted = (
            "from result r join workunit w on w.id = r.workunit "
            "where w.batch = ? and r.instance = w.canonical_instance"
        )
        ((first, last),) = store.execute(
            f"select min(r.received_time), max(r.received_time) {from_accepted}", (self._batch,)
        )
        if first is None:
            return {"since": now, "until": now, "seconds": 0.0, "counts": []}
        end = last if is_finished else now
        seconds = max(1.0, (end - first) / _BAR_COUNT)
        rows = store.execute(
            "select cast((r.received_time - ?) / ? as integer) as part, count(*) "
            f"{from_accepted} group by part",
            (first, seconds, self._batch),
        )
        counts = [0] * min(_BAR_COUNT, int((end - first) / seconds) + 1)
        for bar, count in rows:
            counts[min(max(bar, 0), len(counts) - 1)] += count
        return {"since": first, "until": end, "seconds": seconds, "counts": counts}

    def _fraction_done(self, job: StoredJob) -> float:
        """Return how much of a job is done, as its slaves report it."""
        slots = [find_running_slot(job, result, self._slots_folder) for result in job.results]
        reports = filter(None, map(running_progress.read_progress, slots))
        return max((report.fraction for report in reports), default=0.0)

    def _list_entry(self, job: StoredJob) -> dict[str, Any]:
        """Return a job's row in a list: its summary, plus its shortened input and output."""
        texts = _input_and_output(self._job_directory, job, _MAX_LISTED_BYTES)
        first_input, first_output = texts.first_call if texts.calls else (texts.input, texts.output)
        dots = " ..." if "\n" in texts.calls else ""  # the job bundles several function calls
        return {
            **self._summary(job),
            "input": _shorten(first_input) + dots,
            "output": _shorten(first_output) + dots if first_output else "",
        }

    def _summary(self, job: StoredJob) -> dict[str, Any]:
        """Return the fields shared by job lists and the job's own page."""
        workunit, attempts = job.workunit, attempts_of(job, self._slots_folder)
        state = _state_of(job, attempts)
        return {
            "index": job.details.sequence,
            "name": workunit.name,
            "slave": program_name(job.details.slave, self._job_directory),
            "state": state,
            "reason": failure_of(job).cause if state == "failed" else "",
            "attempts": len(attempts),
            "host": _host_of(attempts),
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
        kinds = ErrorKinds()
        entries: dict[str, dict[str, Any]] = {}  # by the kind of error
        for sequence, outcome, status, by_signal, stderr in rows:
            cause = _cause(outcome, status, bool(by_signal), stderr or "")
            kind = kinds.classify(cause)
            entry = entries.setdefault(kind, {"cause": cause, "instances": 0, "job": sequence})
            entry["instances"] += 1
        return sorted(entries.values(), key=lambda entry: (-entry["instances"], entry["job"]))


def _program_and_folder(directory: Path) -> dict[str, str]:
    """Return the names of the user's main program and of its directory."""
    program, folder = "", directory.name
    try:
        record = json.loads(
            disk.read_bounded(directory / ".pyboinc" / "run.json", MAX_RECORD_BYTES)
        )
        program = Path(str(record["program"])).name
        # For a program that a lab runs, the recorded directory is not this one.
        folder = Path(str(record["directory"])).name or folder
    except (OSError, RejectedResult, ValueError, KeyError):  # no program has run here yet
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
    """Return a one-line cause for a failed instance, preferably the last line of its stderr."""
    if line := cause_of_end(stderr, status, by_signal):
        return line[:500]
    if outcome == Outcome.NO_REPLY:
        return "no reply before the deadline"
    if outcome == Outcome.VALIDATE_ERROR:
        return "its output was refused"
    return f"exit status {status}, without a word"


def _real_hosts(store: Store) -> dict[str, dict[str, Any]]:
    """Return the self-descriptions of the BOINC clients' computers, keyed by host name."""
    rows = store.execute("select id, cpus, system, version from host")
    return {
        f"{HOST_PREFIX}{number}": {
            "kind": "client",
            "cpus": cpus,
            "system": system,
            "client": version,
        }
        for number, cpus, system, version in rows
    }


def _state_of(job: StoredJob, attempts: Sequence[Attempt]) -> str:
    """Return which of :data:`STATES` a job is in."""
    if job.workunit.succeeded:
        return "done"
    if job.workunit.error_mask:
        return "failed"
    return "running" if any(attempt.outcome == "in progress" for attempt in attempts) else "queued"


def _describe_instance(attempt: Attempt, trickles_of_job: list[Trickle]) -> dict[str, Any]:
    """Return an instance's fields, with the trickles (progress messages) that it sent."""
    sent_trickles = [
        {"time": trickle.time, "variety": trickle.variety, "text": trickle.text}
        for trickle in trickles_of_job
        if trickle.instance == attempt.instance
    ]
    return {**asdict(attempt), "trickles": sent_trickles}


def _host_of(attempts: Sequence[Attempt]) -> str:
    """Return the first host that succeeded, or else the last one that got the job."""
    successful = [attempt.host for attempt in attempts if attempt.outcome == "success"]
    if successful:
        return successful[0]
    return attempts[-1].host if attempts else ""
