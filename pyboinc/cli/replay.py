"""``pyboinc replay JOB``: runs one job in the foreground, with its original input and code.

The *slave* (the user's program for the job) runs from the archive that its host received, in a
temporary directory (the *slot*) and with a host's clean environment.  No faults are injected, and
there are no limits on time, memory or disk.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections import Counter
from pathlib import Path

import click

from pyboinc import disk, slave
from pyboinc.app import bundle
from pyboinc.app.shown_values import program_name, texts_of_job, tracebacks_in
from pyboinc.cli import replay_in_program
from pyboinc.cli.options import directory_argument, echo
from pyboinc.cli.stored_batch import StoredBatch, open_to_read
from pyboinc.errors import ConfigurationError
from pyboinc.jobdir import check_archive
from pyboinc.jobdir.spool import SpooledCall
from pyboinc.master.failures_text import signal_name
from pyboinc.printed import excerpt, pluralize
from pyboinc.worker import processes
from pyboinc.worker.keeper import PROGRAM_SLAVE_ENDING

_SUCCESS_MESSAGE = "pyboinc: it worked here; its output:"


@click.command(short_help="Run one job locally, with its exact input.")
@click.argument("job", metavar="JOB")
@directory_argument
@click.option("--pdb", is_flag=True, help="Open the debugger where the slave fails.")
@click.option("--current", is_flag=True, help="Run the slave as it is in DIR now, to try a fix.")
def command(job: str, directory: Path, pdb: bool, current: bool) -> None:
    """Run JOB of the batch in DIR again, locally, and show everything that it prints.

    JOB is the number of a call, as in 17, or a name, as in 1_17.  The batch is not
    changed.  Exits with 0 if the slave returned an output, else with 1.
    """
    scratch = tempfile.TemporaryDirectory(prefix="pyboinc-replay-", ignore_cleanup_errors=True)
    with scratch as slot, open_to_read(directory) as batch:
        succeeded = _replay(batch, batch.find_job(job), Path(slot), pdb, current)
    sys.exit(0 if succeeded else 1)


def _replay(batch: StoredBatch, sequence: int, slot: Path, pdb: bool, current: bool) -> bool:
    """Run the job numbered *sequence* in *slot*, print its output, and return whether it worked."""
    job = batch.directory.spool.call(sequence)
    if job.slave.endswith(PROGRAM_SLAVE_ENDING):
        # It ran in a fork of the user's program: there is no old code, and no limit on its output.
        max_output = sys.maxsize
        job_input = replay_in_program.prepare_slot(batch, job, slot, pdb)
        status = replay_in_program.run_program(batch, job, slot, job_input)
    else:
        max_output = batch.settings.max_output
        job_input = batch.directory.spool.data(job)
        disk.publish(slot / slave.INPUT, job_input)
        archive, version = _choose_archive(batch, job, current, slot)
        program = f"{program_name(job.slave, batch.path)} {version}".rstrip()
        echo(f"pyboinc: job {batch.display_name(sequence)}, {program}, in {slot}", err=True)
        status = _run_slave(slot, archive, job.slave, max_output, pdb)
    if status != 0 or not (slot / slave.OUTPUT).exists():
        echo(f"pyboinc: {_failure_text(status)}", err=True)
        return False
    output = disk.read_bounded(slot / slave.OUTPUT, max_output)
    if job.slave.endswith(bundle.FUNCTION_SUFFIX):  # any job of an executor
        return _print_calls(job.slave, job_input, output)
    echo(_SUCCESS_MESSAGE, err=True)
    echo(excerpt(texts_of_job(job.slave, job_input, output).output))
    return True


def _choose_archive(
    batch: StoredBatch, job: SpooledCall, current: bool, slot: Path
) -> tuple[Path, str]:
    """Return the archive to run, and words that say which version of the slave it holds.

    The current files are used if they are unchanged, if the user accepted the changes with
    ``--accept-changes``, or if *current* is set.  Otherwise the job's original archive is used.
    """
    try:
        packed = bundle.pack(batch.path, job.slave, batch.record.include)
    except ConfigurationError:  # the current files are missing or broken
        if current:
            raise
        return _original_archive(batch, job), "as it was when it was called"
    archive, original_digest = slot / "current.zip", job.bundle
    if packed.digest == original_digest:
        version = ""
    elif packed.digest == batch.record.replacements.get(original_digest):
        version = "as it was changed and accepted"
    elif current:
        version = "as it is now"
    else:
        version = "as it was when it was called (--current runs it as it is now)"
        return _original_archive(batch, job), version
    disk.publish(archive, packed.data)
    return archive, version


def _original_archive(batch: StoredBatch, job: SpooledCall) -> Path:
    archive = batch.directory.bundle_path(job.bundle)
    if not archive.exists():
        raise ConfigurationError(
            f"the slave's archive {archive} is gone; run the slave as it is now: pyboinc replay "
            f"--current {batch.display_name(job.sequence)}{batch.directory_suffix}"
        )
    check_archive(archive, job.bundle)
    return archive


def _run_slave(slot: Path, archive: Path, program: str, max_output: int, pdb: bool) -> int:
    """Run the slave in *slot*; return its exit status, which is -N if signal N killed it."""
    runner = "pyboinc.cli.replay_debugger" if pdb else "pyboinc.slave.runner"
    arguments = [str(archive.absolute()), program, str(max_output)]
    command = [sys.executable, "-P", "-m", runner, *arguments]
    if pdb:  # the debugger may need the terminal's environment variables
        environment = dict(os.environ)
    else:
        directories = {"HOME": str(slot / slave.FILES_DIRECTORY), "TMPDIR": str(slot)}
        environment = {**processes.slave_environment(), **directories}
    return replay_in_program.run_in_foreground(command, environment, slot)


def _failure_text(status: int) -> str:
    if status < 0:
        return f"the slave was killed by {signal_name(-status)}"
    return f"the slave failed with exit status {status}"


def _print_calls(program: str, job_input: bytes, output: bytes) -> bool:
    """Print an executor job's function calls and results; return True if none of them raised."""
    tracebacks = tracebacks_in(program, output)
    traceback_counts = Counter(excerpt(text.rstrip()) for text in tracebacks.values())
    for text, count in traceback_counts.items():
        echo(f"{text}\n({count} calls)" if count > 1 else text, err=True)
    if tracebacks:
        echo(f"pyboinc: {pluralize(len(tracebacks), 'call')} raised an exception here", err=True)
    else:
        echo(_SUCCESS_MESSAGE, err=True)
    echo(texts_of_job(program, job_input, output).calls)
    return not tracebacks
