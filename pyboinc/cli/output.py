"""``pyboinc output JOB``: shows a job's input, its output, and what it printed.

A job may run several times, on different hosts; each run is an :class:`Attempt`, whose
``outcome`` is BOINC's word for how it stands, such as "in progress" or "success".
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

import click

from pyboinc.app.shown_values import JobTexts, program_name, texts_of_job
from pyboinc.backends import WITHDRAWN, Attempt
from pyboinc.backends.pace import span_text
from pyboinc.cli.options import directory_argument, echo, echo_json, json_flag
from pyboinc.cli.stored_batch import StoredBatch, open_to_read
from pyboinc.jobdir import OUTPUT
from pyboinc.master.failures_text import describe_ending
from pyboinc.printed import excerpt, pluralize

_NOTHING_PRINTED = {
    "in progress": "nothing so far; BOINC's clients send it when the job has ended",
    WITHDRAWN: "nothing; the slave was changed, or its host could not report any more",
}
"""Maps an attempt's outcome to the reason why it has no printed text."""


class JobState(StrEnum):
    QUEUED = "queued"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


_EXIT_CODES = {JobState.DONE: 0, JobState.FAILED: 1, JobState.RUNNING: 3, JobState.QUEUED: 3}


class JobReport(NamedTuple):
    """Everything that this command shows about a job."""

    display_name: str
    name: str
    program: str
    state: JobState
    texts: JobTexts
    """Its input and output as text or, for an executor's job, its function calls and results."""
    attempts: tuple[Attempt, ...]


@click.command(short_help="Show what a job printed, and its result.")
@click.argument("job", metavar="JOB")
@directory_argument
@json_flag
def command(job: str, directory: Path, as_json: bool) -> None:
    """Show what JOB of the batch in DIR was given, returned and printed.

    JOB is the number of a call, as in 17, or a name, as in 1_17.  A running job shows what it has
    printed so far.  Exits with 0 if it is done, 1 if it has failed, 3 if it is not done yet.
    """
    with open_to_read(directory) as batch:
        report = _read_job(batch, batch.find_job(job))
    if as_json:
        echo_json(_as_data(report))
    else:
        echo(_describe(report))
    sys.exit(_EXIT_CODES[report.state])


def _read_job(batch: StoredBatch, sequence: int) -> JobReport:
    """Return what is known about the job numbered *sequence*, which may still be running."""
    spool, name = batch.directory.spool, batch.job_name(sequence)
    job = spool.call(sequence)
    texts = texts_of_job(job.slave, spool.data(job), batch.read_output(sequence))
    failure = batch.failures_by_job().get(sequence)
    attempts = batch.ask_project(lambda backend: backend.describe(name)) or ()
    if failure is not None:
        attempts = attempts or failure.attempts  # a real project eventually purges its rows
    if texts.printed:  # a local job returns its printed text inside its output
        attempts = tuple(
            replace(attempt, stderr=texts.printed) if attempt.outcome == "success" else attempt
            for attempt in attempts
        )
    return JobReport(
        display_name=batch.display_name(sequence),
        name=name,
        program=program_name(job.slave, batch.path),
        state=_state_of(batch, sequence, failure is not None, attempts),
        texts=texts,
        attempts=attempts,
    )


def _state_of(
    batch: StoredBatch, sequence: int, has_failed: bool, attempts: Sequence[Attempt]
) -> JobState:
    output_file = batch.directory.outcome(sequence, OUTPUT)
    if output_file in batch.directory.outcomes():
        return JobState.DONE
    if has_failed:
        return JobState.FAILED
    is_running = any(attempt.outcome == "in progress" for attempt in attempts)
    return JobState.RUNNING if is_running else JobState.QUEUED


def _describe(report: JobReport) -> str:
    """Format *report*; attempts with the same ending and the same text share a paragraph."""
    lines = [f"Job {report.display_name}, {report.program}: {report.state}"]
    for name, text in _values_by_name(report.texts).items():
        if text:
            lines.append(f"{name}:\n{text}" if "\n" in text else f"{name}: {text}")
    paragraphs = ["\n".join(lines)]
    groups: dict[tuple[str, str], list[Attempt]] = {}
    for attempt in report.attempts:
        groups.setdefault((describe_ending(attempt), attempt.stderr), []).append(attempt)
    for (ending, printed), attempts in groups.items():
        text = excerpt(printed.rstrip("\n"))
        if not text:
            text = f"({_NOTHING_PRINTED.get(attempts[0].outcome, 'nothing')})"
        paragraphs.append(f"Printed on {_hosts_text(attempts)} ({ending}):\n{text}")
    return "\n\n".join(paragraphs)


def _values_by_name(texts: JobTexts) -> dict[str, str]:
    return {"input": texts.input, "output": texts.output, "calls": texts.calls}


def _hosts_text(attempts: Sequence[Attempt]) -> str:
    """Return the host of the first attempt, and how many others there are."""
    first = attempts[0]
    others = len(attempts) - 1
    if others:
        return f"{first.host} and {pluralize(others, 'other')}"
    if first.elapsed:
        return f"{first.host} in {span_text(first.elapsed)}"
    return first.host


def _as_data(report: JobReport) -> dict[str, object]:
    return {
        "job": report.display_name,
        "name": report.name,
        "program": report.program,
        "state": report.state,
        **_values_by_name(report.texts),
        "attempts": [
            {
                "host": attempt.host,
                "outcome": attempt.outcome,
                "exit_status": attempt.exit_status,
                "elapsed": attempt.elapsed,
                "printed": attempt.stderr,
            }
            for attempt in report.attempts
        ],
    }
