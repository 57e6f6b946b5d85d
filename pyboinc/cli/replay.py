"""``pyboinc replay JOB``: runs one job in the foreground, with its original input and code.

The *slave* (the user's code for the job) runs from the archive that its host received, in a
temporary directory (the *slot*) and with a host's clean environment.  No faults are injected, and
there are no limits on time, memory or disk.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import click

from pyboinc import disk, slave
from pyboinc.app import bundle
from pyboinc.app.function_jobs import program_name
from pyboinc.app.shown_values import texts_of_job, tracebacks_in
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


@click.command(short_help="Run one job here, with its exact input.")
@click.argument("job", metavar="JOB")
@directory_argument
@click.option("--pdb", is_flag=True, help="Open the debugger where the slave fails.")
@click.option("--current", is_flag=True, help="Run the slave as it is in DIR now, to try a repair.")
def command(job: str, directory: Path, pdb: bool, current: bool) -> None:
    """Run JOB of the batch in DIR once more, here and now, and show all that it says.

    JOB is the number of a call, as in 17, or a name, as in 1_17.  Nothing of the batch
    changes.  Exits with 0 if the slave returned an output, else with 1.
    """
    with (
        open_to_read(directory) as batch,
        tempfile.TemporaryDirectory(prefix="pyboinc-replay-", ignore_cleanup_errors=True) as folder,
    ):
        slot = Path(folder)
        call = batch.directory.spool.call(batch.find_job(job))
        if call.slave.endswith(PROGRAM_SLAVE_ENDING):  # it ran in a fork of the user's program
            max_output = sys.maxsize
            job_input = replay_in_program.prepare_slot(batch, call, slot, pdb)
            status = replay_in_program.run_program(batch, call, slot, job_input)
        else:
            max_output = batch.settings.max_output
            archive, note = _archive_to_run(batch, call, current, slot)
            number = batch.display_name(call.sequence)
            program = program_name(call.slave, batch.path)
            echo(f"pyboinc: job {number}, {program}{note}, in {slot}", err=True)
            job_input = batch.directory.spool.data(call)
            disk.publish(slot / slave.INPUT, job_input)
            status = _run_slave(slot, archive, call.slave, max_output, pdb)
        if status != 0 or not (slot / slave.OUTPUT).exists():
            echo(f"pyboinc: {_failure_text(status)}", err=True)
            sys.exit(1)
        if call.slave.endswith(bundle.FUNCTION_SUFFIX):
            output = disk.read_bounded(slot / slave.OUTPUT, max_output)
            all_returned = _print_calls(call.slave, job_input, output)
            sys.exit(0 if all_returned else 1)
        echo(_SUCCESS_MESSAGE, err=True)
        output = disk.read_bounded(slot / slave.OUTPUT, max_output)
        echo(excerpt(texts_of_job(call.slave, job_input, output).output))
    sys.exit(0)


def _archive_to_run(
    batch: StoredBatch, call: SpooledCall, current: bool, slot: Path
) -> tuple[Path, str]:
    """Return the archive to run, and a note that says which version of the slave it holds.

    The current files are used if they are unchanged, if the user accepted the changes with
    ``--accept-changes``, or if *current* is set.  Otherwise the job's original archive is used.
    """
    current_bundle = None
    try:
        current_bundle = bundle.pack(batch.path, call.slave, batch.record.include)
    except ConfigurationError:
        if current:
            raise
    if current_bundle is not None:
        is_unchanged = current_bundle.digest == call.bundle
        is_accepted = current_bundle.digest == batch.record.replacements.get(call.bundle)
        if is_unchanged or is_accepted or current:
            archive = slot / "current.zip"
            disk.publish(archive, current_bundle.data)
            if is_unchanged:
                return archive, ""
            if is_accepted:
                return archive, " as it was changed and accepted"
            return archive, " as it is now"
    kept_archive = batch.directory.bundle_path(call.bundle)
    if not kept_archive.exists():
        job = f"{batch.display_name(call.sequence)}{batch.directory_suffix}"
        raise ConfigurationError(
            f"the slave's archive {kept_archive} is gone; run the slave as it is now: "
            f"pyboinc replay --current {job}"
        )
    check_archive(kept_archive, call.bundle)
    hint = "" if current_bundle is None else " (--current runs it as it is now)"
    return kept_archive, f" as it was when it was called{hint}"


def _run_slave(slot: Path, archive: Path, program: str, max_output: int, pdb: bool) -> int:
    """Run the slave in *slot*; return its exit status, which is -N if signal N killed it."""
    runner = "pyboinc.cli.replay_debugger" if pdb else "pyboinc.slave.runner"
    arguments = [str(archive.absolute()), program, str(max_output)]
    command = [sys.executable, "-P", "-m", runner, *arguments]
    if pdb:  # the debugger may need the terminal's environment variables
        environment = dict(os.environ)
    else:
        folders = {"HOME": str(slot / slave.FILES_DIRECTORY), "TMPDIR": str(slot)}
        environment = {**processes.slave_environment(), **folders}
    with subprocess.Popen(command, cwd=slot, env=environment) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            process.wait()  # the child got the same Ctrl-C, so let it exit
            raise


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
