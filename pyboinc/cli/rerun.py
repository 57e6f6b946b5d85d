"""``pyboinc rerun``: marks jobs to be run again, without starting a new batch.

The jobs are resubmitted the next time the *master* (the user's program) runs.  An *outcome* is the
file with a job's output or failure report.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import click

from pyboinc.cli.options import JobsAndDirectory, echo, jobs_and_directory_argument
from pyboinc.cli.stored_batch import StoredBatch, open_to_change
from pyboinc.jobdir import OutcomeFile, previous
from pyboinc.jobdir.compact import as_ranges, jobs_in
from pyboinc.master.next_command import RUN_CELL_AGAIN
from pyboinc.printed import pluralize


@click.command(short_help="Have jobs done again.")
@jobs_and_directory_argument
@click.option("--failed", is_flag=True, help="Every job that can not be done.")
@click.option("--job", "job_flags", metavar="JOB", multiple=True, help="The same as JOB.")
def command(directory: JobsAndDirectory, failed: bool, job_flags: tuple[str, ...]) -> None:
    """Have each JOB of the batch in DIR done again when its master is run again.

    Their earlier outcomes are set aside, not removed.
    """
    jobs, job_directory = directory
    names = [*jobs, *job_flags]
    if not failed and not names:
        raise click.UsageError("say which jobs: their numbers, as in 17, or --failed")
    with open_to_change(job_directory) as batch:
        chosen = {batch.find_job(name) for name in names}
        failures = batch.failures_by_job()
        if failed:
            chosen |= failures.keys()
        outcomes = {
            outcome: folder
            for outcome, folder in batch.directory.outcomes().items()
            if outcome.sequence in chosen
        }
        ended = {outcome.sequence for outcome in outcomes}
        for job in sorted(chosen - ended):
            echo(f"Job {batch.display_name(job)} has no outcome yet: it is still to be done.")
        if not chosen:
            echo("No job has failed: there is nothing to do again.")
        if not ended:
            return
        _mark_for_rerun(batch, ended, outcomes)
        next_step = batch.command_to_continue([failures[job] for job in failures.keys() & ended])
        if not next_step.startswith(RUN_CELL_AGAIN):
            next_step = f"type: {next_step}"
        echo(f"{pluralize(len(ended), 'job')} will be done again.  Now {next_step}")


def _mark_for_rerun(
    batch: StoredBatch, jobs: set[int], outcomes: Mapping[OutcomeFile, Path]
) -> None:
    """Mark *jobs* for the next master to resubmit, and set their old *outcomes* aside.

    The order of the steps makes a kill between them safe.  While the old outcome is still recorded
    as handled, a second outcome is merely set aside and nothing is lost.  In the reverse order, a
    master could wait for a job that is never run.
    """
    record = batch.record
    for kind in {outcome.kind for outcome in outcomes}:
        jobs_of_kind = {outcome.sequence for outcome in outcomes if outcome.kind == kind}
        jobs_of_kind.update(jobs_in(record.reruns.get(kind, ())))
        record.reruns[kind] = as_ranges(sorted(jobs_of_kind))
    batch.directory.save(record)
    batch.directory.journal.forget(jobs)
    previous.move_outcomes(batch.directory.path, outcomes)
