"""``pyboinc status``: shows a batch's progress, whether or not its master is running.

The *master* is the user's program.  A job is *handled* once the master has processed its *outcome*,
which is an output or a failure report.
"""

from __future__ import annotations

import os
import sys
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import click

from pyboinc import disk
from pyboinc.backends import Counts
from pyboinc.backends.pace import counts_text, percent_text, rate_text, span_text, time_left
from pyboinc.cli.options import directory_argument, echo, echo_json, json_flag
from pyboinc.cli.stored_batch import StoredBatch, open_to_read
from pyboinc.jobdir import locks
from pyboinc.master.progress import Display
from pyboinc.printed import excerpt_line, pluralize

RATE_WINDOW_SECONDS = 60.0
"""The job rate is measured over this much of the recent past."""

LONG_JOB_SECONDS = 60.0
"""The longest-running job is mentioned once it has run this long."""

MIN_PERIOD_SECONDS = 1.0
"""The shortest pause between updates with ``--watch``."""

_MIN_OUTCOMES_FOR_RATE = 3


@dataclass(frozen=True, slots=True)
class Status:
    """A batch's progress, as ``--json`` prints it; docs/command_line.md explains each field.

    ``trickle``: the latest progress message from a running job, as (name, time, text).
    ``called``: whether the master has submitted its jobs; until then an empty batch is unfinished.
    ``idle``: the process is alive but no longer acting as a master, as in a notebook.
    ``longest_running``: the job that has run longest, and when it was sent.
    ``elapsed``: seconds since the running master was started.
    """

    directory: str
    program: str
    backend: str
    batch: str | None
    seed: int
    starts: int
    process: int | None
    jobs: Counts
    handled: int
    rate: float | None
    time_left: float | None
    quarantined: int
    trickle: tuple[str, float, str] | None = None
    called: bool = True
    idle: bool = False
    elapsed: float | None = None
    longest_running: tuple[str, float] | None = None

    @property
    def running(self) -> bool:
        """Whether a master is running."""
        return self.process is not None and not self.idle

    @property
    def finished(self) -> bool:
        """Whether all jobs have been handled."""
        return self.called and self.handled >= self.jobs.total

    @property
    def work(self) -> float:
        """The number of finished jobs, plus the completed fraction of each running job."""
        return self.jobs.done + self.jobs.failed + self.jobs.partial

    @property
    def exit_code(self) -> int:
        """0 if all jobs are handled, 1 if they are but some failed, 3 if some are unhandled."""
        if not self.finished:
            return 3
        return 1 if self.jobs.failed else 0

    def as_data(self) -> dict[str, Any]:
        """Return what ``--json`` prints."""
        data = asdict(self)
        for name in ("jobs", "handled", "called", "idle"):
            del data[name]
        if self.trickle is not None:
            job_name, when, text = self.trickle
            data["trickle"] = {"name": job_name, "time": when, "text": text}
        if self.longest_running is not None:
            job_name, sent_time = self.longest_running
            data["longest_running"] = {"job": job_name, "time": sent_time}
        states = ("total", "queued", "running", "done", "failed")
        jobs = {state: getattr(self.jobs, state) for state in states}
        return {
            **data,
            "running": self.running,
            "finished": self.finished,
            "fraction_done": min(1.0, self.work / max(1, self.jobs.total)),
            "jobs": {**jobs, "handled": self.handled},
            "retries": self.jobs.retries,
        }


def status_of(batch: StoredBatch, now: float) -> Status:
    """Return the progress of *batch* at the time *now* (seconds since the epoch)."""
    journal = batch.journal
    handled, total = len(journal.handled), journal.call_count
    counts = batch.counts()
    master_pid = batch.master_process
    rate = elapsed = longest_running = None
    if master_pid is None:
        process = locks.lock_holder(batch.directory.state / "idle")
    else:
        process = master_pid
        start_time = os.stat(batch.directory.state / "lock").st_mtime
        elapsed = max(0.0, now - start_time)
        longest_running = _longest_running(batch)
        if handled < total:
            rate = _jobs_per_second(batch, start_time, now) or counts.pace or None
    jobs_left = total - counts.done - counts.failed - counts.partial
    return Status(
        directory=str(batch.path),
        program=batch.program,
        backend=batch.record.backend,
        batch=batch.record.batch,
        seed=batch.record.seed,
        starts=batch.record.restarts + 1,
        process=process,
        jobs=counts,
        handled=handled,
        rate=rate,
        time_left=time_left(jobs_left, rate) if rate else None,
        quarantined=_count_quarantined(batch),
        trickle=batch.ask_project(lambda backend: backend.last_trickle()),
        called=bool(journal.phases),
        idle=master_pid is None,
        elapsed=elapsed,
        longest_running=longest_running,
    )


def _jobs_per_second(batch: StoredBatch, started: float, now: float) -> float | None:
    """Return the recent rate of outcomes, or None if there is too little data.

    The rate comes from the modification times of the outcome files.  Moving a file preserves its
    time, so handling earlier results again does not inflate the rate.
    """
    window = min(RATE_WINDOW_SECONDS, now - started)
    outcomes = batch.directory.outcomes().items()
    times = [_time_written(folder / outcome.file) for outcome, folder in outcomes]
    recent_count = sum(now - window <= written <= now for written in times)
    if window < 1.0 or recent_count < _MIN_OUTCOMES_FOR_RATE:
        return None
    return recent_count / window


def _longest_running(batch: StoredBatch) -> tuple[str, float] | None:
    longest = batch.ask_project(lambda backend: backend.longest_running())
    if longest is None:
        return None
    sequence, sent_time = longest
    return batch.display_name(sequence), sent_time


def _time_written(path: Path) -> float:
    try:
        return os.stat(path, follow_symlinks=False).st_mtime
    except FileNotFoundError:  # the master has just moved it
        return 0.0


def _count_quarantined(batch: StoredBatch) -> int:
    folder = batch.directory.state / "quarantine"
    return sum(name.endswith(".reason") for name in disk.listing_if_any(folder))


def describe(status: Status, batch: StoredBatch, now: float) -> str:
    """Format *status* as of the time *now*, ending with advice on what to do next."""
    master = "not running"
    if status.process is not None:
        activity = "running" if status.running else "idle"
        master = f"{activity}, process {status.process or '?'}"
    starts = "once" if status.starts == 1 else f"{status.starts} times"
    begun_with = f"backend {status.backend}, seed {status.seed}"
    lines = [
        f"{status.program or 'a master'} in {status.directory} ({master})",
        f"  batch {status.batch or '-'}, {begun_with}, started {starts}",
        f"  {counts_text(status.jobs, status.handled)}",
    ]
    if status.running and not status.finished:
        lines += _progress_lines(status, batch, now)
    if status.quarantined:
        files = pluralize(status.quarantined, "file was", "files were")
        lines.append(f"  {files} refused: see .pyboinc/quarantine")
    return "\n".join(lines + [f"  {advice}" for advice in _advice(status, batch)])


def _progress_lines(status: Status, batch: StoredBatch, now: float) -> list[str]:
    """Return the lines about the speed and the running jobs of a batch that is under way."""
    times = f"{span_text(status.elapsed)} so far, {span_text(status.time_left)} left"
    percent = percent_text(status.work, status.jobs.total)
    lines = [f"  {percent} done, {rate_text(status.rate)}, {times}"]
    if status.trickle is not None:
        name, when, text = status.trickle
        message = excerpt_line(" ".join(text.split()))
        lines.append(f"  {name} said {span_text(max(0.0, now - when))} ago: {message}")
    if status.longest_running is not None:
        job, sent_time = status.longest_running
        age = now - sent_time
        if age >= LONG_JOB_SECONDS:
            command = f"pyboinc output {job}{batch.directory_suffix}"
            lines.append(f"  job {job} was sent {span_text(age)} ago and is not back: {command}")
    return lines


def _advice(status: Status, batch: StoredBatch) -> list[str]:
    advice = []
    jobs_to_retry = 0 if status.running else batch.count_jobs_to_retry()
    if jobs_to_retry:
        jobs = pluralize(jobs_to_retry, "job has", "jobs have")
        advice.append(f"{jobs} failed, and will be tried again")
    if status.jobs.failed or jobs_to_retry:
        advice.append(f"what failed:  pyboinc errors{batch.directory_suffix}")
    elif status.jobs.retries and not status.finished:
        advice.append(f"errors so far: pyboinc errors --all{batch.directory_suffix}")
    if not status.running and not status.finished:
        if not batch.record.serve_settings:
            stranded = batch.ask_project(lambda backend: backend.left_at_clients())
            if stranded:
                reason = f"BOINC clients have {pluralize(stranded, 'job')}, done again without this"
                advice.append(f"first:        pyboinc serve{batch.directory_suffix}\n  ({reason})")
        advice.append(f"to go on:     {batch.command_to_continue()}")
    return advice


@click.command(short_help="Say how far a batch is.")
@directory_argument
@json_flag
@click.option("--watch", is_flag=True, help="Go on until all is handled.")
def command(directory: Path, as_json: bool, watch: bool) -> None:
    """Say how far the batch in DIR is.

    Exits with 0 if all jobs are handled, 1 if all are and some of them failed, 3 if not
    all are handled yet.
    """
    status = _watch_until_finished(directory, as_json) if watch else None
    with open_to_read(directory) as batch:
        status = status or status_of(batch, time.time())
        if as_json:
            echo_json(status.as_data(), indent=None if watch else 1)
        else:
            echo(describe(status, batch, time.time()))
    sys.exit(status.exit_code)


def _watch_until_finished(directory: Path, as_json: bool) -> Status:
    """Show the status repeatedly until all jobs are handled; return the final status."""
    with open_to_read(directory) as batch:
        display = Display(batch.settings, sys.stdout)
    try:
        while True:
            start_time = time.monotonic()
            with open_to_read(directory) as batch:
                status = status_of(batch, time.time())
            if status.finished:
                return status
            if as_json:
                echo_json(status.as_data(), indent=None)
            else:
                display.show(status.jobs, status.handled)
            # Reading a large batch is slow, so sleep ten times as long, to leave the CPU to jobs.
            time.sleep(max(MIN_PERIOD_SECONDS, 10 * (time.monotonic() - start_time)))
    finally:
        display.close()
