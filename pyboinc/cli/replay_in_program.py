"""Replays an executor job that ran in a fork of the user's program, by rerunning the program.

Such a job holds one or more function calls, which depend on the program's variables.  So one call
is written to a temporary directory (the *slot*), and the program is started with the slot's path in
its environment.  When it submits that function, it performs the call itself, and exits.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any
from zipfile import ZipFile

from pyboinc import codec, disk
from pyboinc.app.shown_values import texts_of_job, tracebacks_in
from pyboinc.cli.options import echo
from pyboinc.cli.stored_batch import StoredBatch
from pyboinc.errors import ConfigurationError
from pyboinc.executor.call_replay import DEBUG_FILE, FUNCTION_FILE, SLOT_VARIABLE, function_id
from pyboinc.jobdir.spool import SpooledCall
from pyboinc.slave import INPUT
from pyboinc.slave.calls import CALLS_BUDGET, EDITION_FILE
from pyboinc.slave.calls.call_runner import calls_and_attachments, split_keys


def prepare_slot(batch: StoredBatch, job: SpooledCall, slot: Path, pdb: bool) -> bytes:
    """Write one function call of *job* to *slot*, and return it as the input of a job."""
    raised_at = tracebacks_in(job.slave, batch.read_output(job.sequence) or b"").keys()
    index = min(raised_at, default=0)
    job_input, call_count = _extract_call(batch.directory.spool.data(job), index)
    if call_count > 1:
        which = "the first that raised an exception" if raised_at else "the first"
        echo(f"pyboinc: this job has {call_count} calls; replaying {which}", err=True)
    disk.publish(slot / INPUT, job_input)
    disk.publish(slot / FUNCTION_FILE, _function_id_of(batch, job).encode())
    if pdb:
        disk.publish(slot / DEBUG_FILE, b"")
    return job_input


def _extract_call(job_input: bytes, index: int) -> tuple[bytes, int]:
    """Return an input with only the call at *index*, and how many calls *job_input* has.

    An input is ``(the calls' hashes, (calls, attached files))``.  A local job needs no files.
    """
    no_classes = codec.Registry({})  # the arguments are pickles, and stay undecoded
    hashes, payload = codec.decode(job_input, no_classes, CALLS_BUDGET)
    calls, _ = calls_and_attachments(payload)
    one_call: Any = split_keys(hashes)[index], ([calls[index]], {})
    return codec.encode(one_call, "a call", no_classes, CALLS_BUDGET), len(calls)


def _function_id_of(batch: StoredBatch, job: SpooledCall) -> str:
    """Return the ID by which the program recognises the function of *job*."""
    with ZipFile(batch.directory.bundle_path(job.bundle)) as archive:
        function_version = archive.read(EDITION_FILE).decode()
    return function_id(str(batch.directory.state), job.slave, function_version)


def run_program(batch: StoredBatch, job: SpooledCall, slot: Path, job_input: bytes) -> int:
    """Run the user's program until it performs the call in *slot*; return its exit status."""
    if batch.master.argv is None:
        call_text = texts_of_job(job.slave, job_input, None).calls
        raise ConfigurationError(
            f"the program of this job was a notebook, or has no file: call {call_text} there, in a "
            "cell of its own, without the pool"
        )
    # The launcher is python or pyboinc, but PATH might resolve it to another installation.
    launcher, *arguments = batch.master.argv
    python = [sys.executable, "-m", "pyboinc"] if launcher == "pyboinc" else [sys.executable]
    environment = {**os.environ, "PYBOINC_BACKEND": batch.record.backend, SLOT_VARIABLE: str(slot)}
    status = run_in_foreground([*python, *arguments], environment)
    if (slot / FUNCTION_FILE).exists():  # the program removes it on reaching the call
        raise ConfigurationError(
            "the program ended without reaching this call; was it edited, or has its input "
            f"changed?  Run it as usual: {batch.master.command}"
        )
    return status


def run_in_foreground(
    command: list[str], environment: dict[str, str], cwd: Path | None = None
) -> int:
    """Run *command* and return its exit status; unlike ``subprocess.call``, ^C does not kill it."""
    with subprocess.Popen(command, cwd=cwd, env=environment) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            process.wait()  # the child got the same ^C, so let it exit
            raise
