"""Replays an executor job that ran in a fork of the user's program, by rerunning the program.

Such a job holds one or more function calls and depends on the program's variables.  One call is
written to a temporary directory (the *slot*), and the program performs it when it first reaches the
function; see :mod:`pyboinc.executor.call_replay`.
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
from pyboinc.jobdir import output_of
from pyboinc.jobdir.spool import SpooledCall
from pyboinc.slave import INPUT
from pyboinc.slave.calls import CALLS_BUDGET, EDITION_FILE
from pyboinc.slave.calls.call_runner import calls_and_attachments, split_keys


def prepare_slot(batch: StoredBatch, call: SpooledCall, slot: Path, pdb: bool) -> bytes:
    """Write one function call of the job to *slot*, and return the encoded call.

    It is the first call that raised an exception, or the first call if none did.
    """
    data = batch.directory.spool.data(call)
    keys, value = codec.decode(data, codec.Registry({}), CALLS_BUDGET)
    calls, _ = calls_and_attachments(value)
    name = f"{batch.record.batch}_{call.sequence}"
    output = output_of(batch.path, name, batch.settings.max_output)
    tracebacks = tracebacks_in(call.slave, output or b"")
    index = min(tracebacks, default=0)
    if len(calls) > 1:
        which = "the first that raised an exception" if tracebacks else "the first"
        echo(f"pyboinc: of the {len(calls)} calls of this job, {which}", err=True)
    single_call: Any = split_keys(keys)[index], ([calls[index]], {})
    job_input = codec.encode(single_call, "a call", codec.Registry({}), CALLS_BUDGET)
    with ZipFile(batch.directory.bundle_path(call.bundle)) as archive:
        edition = archive.read(EDITION_FILE).decode()
    function = function_id(str(batch.directory.state), call.slave, edition)
    disk.publish(slot / INPUT, job_input)
    disk.publish(slot / FUNCTION_FILE, function.encode())
    if pdb:
        disk.publish(slot / DEBUG_FILE, b"")
    return job_input


def run_program(batch: StoredBatch, call: SpooledCall, slot: Path, job_input: bytes) -> int:
    """Run the user's program until it performs the call in *slot*; return its exit status."""
    words = batch.command_words
    if not words:
        text = texts_of_job(call.slave, job_input, None).calls
        raise ConfigurationError(
            f"the program of this job was a notebook, or has no file: call {text} there, in a cell "
            "of its own, without the pool"
        )
    # The first word is python or pyboinc, but PATH might resolve it to another installation.
    interpreter = [sys.executable, "-m", "pyboinc"] if words[0] == "pyboinc" else [sys.executable]
    command = [*interpreter, *words[1:]]
    environment = {**os.environ, "PYBOINC_BACKEND": batch.record.backend, SLOT_VARIABLE: str(slot)}
    with subprocess.Popen(command, env=environment) as process:
        try:
            status = process.wait()
        except KeyboardInterrupt:
            process.wait()  # the child got the same Ctrl-C, so let it exit
            raise
    if (slot / FUNCTION_FILE).exists():  # the program removes it on reaching the call
        raise ConfigurationError(
            "the program has ended, and did not come to this call: has it other arguments now, or "
            f"was it edited?  Run it as usual: {batch.command}"
        )
    return status
