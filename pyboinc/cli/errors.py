"""``pyboinc errors``: shows why jobs failed, grouped by cause.

A job may be run several times; each run is an *instance*, described by an :class:`Attempt`.  A job
submitted through ``pyboinc.Executor`` holds function *calls*, and succeeds even if they raise.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click

from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.app.shown_values import tracebacks_in
from pyboinc.backends import Attempt, Failure
from pyboinc.cli.options import directory_argument, echo, echo_json, json_flag
from pyboinc.cli.stored_batch import StoredBatch, open_to_read
from pyboinc.jobdir import OUTPUT, output_of
from pyboinc.master.failures_text import (
    cause_as_data,
    describe_cause,
    failures_before_success,
    group_by_cause,
)
from pyboinc.master.next_command import (
    advice_after_failures,
    advice_prefix,
    suggested_settings,
    with_settings,
)
from pyboinc.printed import pluralize
from pyboinc.users_files import is_users_file


@click.command(short_help="Show why jobs failed, once for each cause.")
@directory_argument
@json_flag
@click.option(
    "--all", "include_retried", is_flag=True, help="Also errors that were made good by a retry."
)
def command(directory: Path, as_json: bool, include_retried: bool) -> None:
    """Show why jobs in DIR failed, grouped by cause, the slave's own lines first.

    Exits with 1 if there are jobs that can not be done, or calls of functions that raised an
    exception, else with 0.
    """
    with open_to_read(directory) as batch:
        failures = batch.failures()
        ended_jobs = {outcome.sequence for outcome in batch.directory.outcomes()}
        errors = BatchErrors(failures, failed_calls=list(_calls_that_raised(batch)))
        if include_retried or len(ended_jobs) < batch.journal.job_count:
            for job, failure in _retried_errors(batch, failures):
                if job in ended_jobs:
                    errors.errors_of_done_jobs.append(failure)
                else:
                    errors.errors_of_running_jobs.append(failure)
        if as_json:
            _print_json(batch, errors, include_retried)
        else:
            _print_text(batch, errors, include_retried)
    sys.exit(1 if failures or errors.failed_calls else 0)


@dataclass
class BatchErrors:
    """All errors of a batch, grouped by their consequences."""

    failed_jobs: list[Failure]
    """Jobs that were given up."""
    failed_calls: list[Failure]
    """Calls of an executor that raised an exception."""
    errors_of_done_jobs: list[Failure] = field(default_factory=list)
    """Failed instances of jobs that succeeded on a retry."""
    errors_of_running_jobs: list[Failure] = field(default_factory=list)
    """Failed instances of jobs that are still being retried."""


def _retried_errors(batch: StoredBatch, failures: list[Failure]) -> Iterator[tuple[int, Failure]]:
    """Yield (job number, error) for the failed instances of jobs that are not in *failures*."""
    failed_names = {failure.name for failure in failures}
    retried_jobs = batch.ask_project(lambda backend: backend.retried()) or ()
    for name, attempts in retried_jobs:
        job = int(name.rpartition("_")[2])
        call = batch.journal.program.call_of(job)
        if name in failed_names or call is None:
            continue
        for failure in failures_before_success(call, name, attempts):
            yield job, failure


def _calls_that_raised(batch: StoredBatch) -> Iterator[Failure]:
    """Yield a failure for each executor call that raised an exception."""
    spool = batch.directory.spool
    if not any(slave.endswith(FUNCTION_SUFFIX) for slave in spool.archives):
        return
    folder = os.path.dirname(os.path.abspath(batch.path / batch.program))
    for outcome in sorted(batch.directory.outcomes(), key=lambda outcome: outcome.sequence):
        call = batch.journal.program.call_of(outcome.sequence)
        if outcome.kind != OUTPUT or call is None:
            continue
        name = outcome.file.rpartition(".")[0]
        output = output_of(batch.path, name, batch.settings.max_output)
        tracebacks = tracebacks_in(spool.call(outcome.sequence).slave, output or b"")
        for traceback in tracebacks.values():
            stderr = _with_relative_paths(traceback, folder)
            attempt = Attempt(instance=0, host="", outcome="success", stderr=stderr)
            yield Failure(index=call, name=name, reason="", attempts=(attempt,))


def _with_relative_paths(text: str, folder: str) -> str:
    """Return a traceback in which the paths of the user's files are relative to *folder*.

    Tracebacks from volunteers already look like that; local jobs report absolute paths.
    """

    def shortened(match: re.Match[str]) -> str:
        path = match[1]
        if path.startswith(folder) and is_users_file(path):
            return f'File "{os.path.relpath(path, folder)}"'
        return match[0]

    return re.sub('File "(/[^"]+)"', shortened, text)


def _print_json(batch: StoredBatch, errors: BatchErrors, include_retried: bool) -> None:
    def as_data(failures: list[Failure]) -> list[Mapping[str, Any]]:
        return [cause_as_data(cause, batch.directory_suffix) for cause in group_by_cause(failures)]

    to_retry = batch.count_jobs_to_retry()
    data = {
        "directory": str(batch.path),
        "failed": len(errors.failed_jobs) - to_retry,
        "tried_again": to_retry,
        "causes": as_data(errors.failed_jobs),
        "raised": as_data(errors.failed_calls),
        "under_way": as_data(errors.errors_of_running_jobs),
    }
    if include_retried:
        data["retried"] = as_data(errors.errors_of_done_jobs)
    echo_json(data)


def _print_text(batch: StoredBatch, errors: BatchErrors, include_retried: bool) -> None:
    def describe(headline: str, failures: list[Failure]) -> list[str]:
        """Return the headline and one paragraph per cause, or nothing if there are no failures."""
        if not failures:
            return []
        suffix = batch.directory_suffix
        causes = [describe_cause(cause, suffix) for cause in group_by_cause(failures)]
        return [f"{headline}.", *causes]

    failures = errors.failed_jobs
    share = f"{len(failures)} of {batch.journal.call_count}"
    if not failures:
        paragraphs = ["No job has failed."]
    elif batch.count_jobs_to_retry():
        paragraphs = describe(f"{share} jobs have failed, and will be tried again", failures)
        command = with_settings(batch.command, suggested_settings(failures, batch.directory))
        paragraphs.append(f"{advice_prefix(failures)} {command}")
    else:
        paragraphs = describe(f"{share} jobs can not be done", failures)
        paragraphs.append(advice_after_failures(batch.command, failures, batch.directory))
    calls = pluralize(len(errors.failed_calls), "call has", "calls have")
    paragraphs += describe(
        f"{calls} raised an exception, which the program was given", errors.failed_calls
    )
    count = pluralize(len(errors.errors_of_running_jobs), "error")
    paragraphs += describe(
        f"{count} so far of jobs that are tried again", errors.errors_of_running_jobs
    )
    if include_retried and errors.errors_of_done_jobs:
        count = pluralize(len(errors.errors_of_done_jobs), "error was", "errors were")
        paragraphs += describe(f"{count} made good by a retry", errors.errors_of_done_jobs)
    elif include_retried:
        paragraphs.append("No job that is done had to be retried after an error.")
    echo("\n\n".join(paragraphs))
