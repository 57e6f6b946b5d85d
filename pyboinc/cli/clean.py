"""``pyboinc clean``: removes PyBOINC's files from a job directory, and leaves the user's alone."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path

import click

from pyboinc.cli.common.options import confirm, directory_argument, echo
from pyboinc.cli.common.stored_batch import StoredBatch
from pyboinc.errors import CheckpointMismatch, ConfigurationError, DirectoryDamaged, PyboincError
from pyboinc.executor.cache.outdated_results import find_outdated
from pyboinc.jobs.jobdir import JobDirectory, cleaning, copies
from pyboinc.master.reporting.next_command import directory_suffix
from pyboinc.server.serve.server_discovery import ServerDiscovery
from pyboinc.utils.filesystem import disk
from pyboinc.utils.messages.formatting import format_size, pluralize


@click.command(short_help="Remove a batch, but none of your own files.")
@directory_argument
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--outdated", is_flag=True, help="Remove only a pool's outdated results.")
def command(directory: Path, yes: bool, outdated: bool) -> None:
    """Remove the batch in DIR: its jobs and its results.

    The programs, pyboinc.toml and every other file of your own stay.  The copies of files that a
    pool has replaced, in .pyboinc/replaced, are removed.
    """
    job_directory = JobDirectory(directory.absolute())
    if not job_directory.state.is_dir() and not job_directory.checkpoint.exists():
        echo(f"There is nothing of PyBOINC's in {job_directory.path}.")
        return
    with closing(job_directory):
        job_directory.lock(create_new_and_old=False)
        suffix = directory_suffix(job_directory.path)
        ServerDiscovery(job_directory.path).refuse_if_served(f"run pyboinc clean{suffix} again")
        if outdated:
            _remove_outdated(job_directory, yes)
            return
        batch = _load_batch(job_directory)
        echo(f"In {job_directory.path} this will be removed:")
        if batch is not None:
            _describe_jobs(batch)
        _describe_files(job_directory)
        if not yes:
            confirm(
                "Remove it?",
                message_after_no="Nothing was removed.",
                advice_for_scripts=f"to remove it: pyboinc clean --yes{suffix}",
            )
        may_still_run = batch is not None and not _cancel_jobs(batch)
        kept_directories = cleaning.remove_all(job_directory)
    for path in kept_directories:
        echo(f"pyboinc: {path} holds files of your own and stays", err=True)
    echo("Removed, but its unfinished jobs may still run." if may_still_run else "Removed.")


def _remove_outdated(job_directory: JobDirectory, yes: bool) -> None:
    job_directory.load()
    outdated = None if job_directory.record is None else find_outdated(job_directory)
    if outdated is None or not outdated.outputs:
        echo(f"There are no outdated results in {job_directory.path}.")
        return
    echo(f"In {job_directory.path} this will be removed:")
    jobs = pluralize(len(outdated.outputs), "job")
    echo(f"  the outdated results of {jobs}, {format_size(outdated.size)}")
    if not yes:
        suffix = directory_suffix(job_directory.path)
        confirm(
            "Remove it?",
            message_after_no="Nothing was removed.",
            advice_for_scripts=f"to remove it: pyboinc clean --outdated --yes{suffix}",
        )
    outdated.remove(job_directory)
    echo("Removed.")


def _load_batch(job_directory: JobDirectory) -> StoredBatch | None:
    """Return the directory's batch, or None if there is none or it is damaged (with a warning)."""
    try:
        job_directory.load()
        if job_directory.record is None:
            return None
        _ = job_directory.journal  # force a read, to detect a damaged journal now
        return StoredBatch(job_directory.path, job_directory)
    except (DirectoryDamaged, CheckpointMismatch) as error:
        echo(f"pyboinc: {error}", err=True)
        return None


def _describe_jobs(batch: StoredBatch) -> None:
    journal = batch.directory.journal
    total = journal.call_count
    handled = len(journal.handled)
    echo(f"  batch {batch.record.batch or '-'}: {total} jobs, {handled} of them handled")
    if handled < total:
        original = copies.original_of(batch.directory)
        consequence = (
            "they are cancelled" if original is None else f"they keep running for {original}"
        )
        echo(f"    {total - handled} jobs are NOT handled yet: {consequence}")


def _describe_files(job_directory: JobDirectory) -> None:
    outcomes = cleaning.outcome_paths(job_directory)
    size = format_size(sum(map(disk.size_of, outcomes)))
    echo(f"  pyboinc_checkpoint, and {len(outcomes)} outcomes in new/ and old/, {size}")
    echo(f"  .pyboinc, {disk.size_of(job_directory.state):,} bytes")
    if disk.listing_if_any(job_directory.paths.quarantine):
        echo("    with the refused files in .pyboinc/quarantine, unless they may be your own")
    if disk.listing_if_any(job_directory.paths.previous):
        echo("    with what --fresh and rerun have set aside in .pyboinc/previous")
    if disk.listing_if_any(job_directory.paths.replaced_files):
        echo("    with the earlier versions of your files in .pyboinc/replaced")


def _cancel_jobs(batch: StoredBatch) -> bool:
    """Cancel the unfinished jobs; return False if that has failed.

    If this job directory is a copy of another, the jobs belong to the original and keep running.
    """
    journal = batch.directory.journal
    is_finished = len(journal.handled) >= journal.call_count
    # A batch without a number has never reached a backend, so it has no jobs to cancel.
    if batch.record.batch is None or copies.original_of(batch.directory) is not None:
        return True
    if is_finished:  # its master may have been killed before it could tidy up at the project
        with suppress(PyboincError), closing(batch.backend) as backend:
            backend.all_is_handled()
        return True
    batch.directory.abandon()  # so that no master resumes the batch if we are killed halfway
    try:
        with closing(batch.backend) as backend:
            backend.begin_batch(batch.record.token)  # this attaches to the existing batch
            backend.cancel()
    except DirectoryDamaged:
        pass  # the damage is in the emulator's state, which is about to be removed
    except ConfigurationError as error:  # for example, the project no longer exists
        echo(f"pyboinc: the unfinished jobs could not be cancelled: {error}", err=True)
        return False
    return True
