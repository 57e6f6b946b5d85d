"""Repeats a call of an earlier run inside the user's program, for ``pyboinc replay``.

The command writes the call's input to a *slot* (a job's working directory) and runs the program
with :data:`SLOT_VARIABLE` set.  When the program first submits the requested function, its state
matches that of the original job, which was forked at this point.  The call is executed in place,
and the program exits.  Preceding calls receive their stored results, and nothing is written.
"""

from __future__ import annotations

import os
import pdb
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from pyboinc import slave
from pyboinc.errors import ConfigurationError
from pyboinc.executor.earlier_results import EarlierResults
from pyboinc.executor.inbox import FunctionCall
from pyboinc.executor.program_calls import JobOutput, unseal_output
from pyboinc.executor.program_function import ProgramFunction
from pyboinc.jobdir import JobDirectory
from pyboinc.worker import program_copy

SLOT_VARIABLE = "PYBOINC_REPLAY"
"""The environment variable that holds the path of the slot."""

FUNCTION_FILE = "function"
"""The file in the slot with the :func:`function_id`; it is removed when the call begins."""

DEBUG_FILE = "debug"
"""If this file exists in the slot, a failing call opens the debugger."""


def function_id(state_folder: str, archive_name: str, edition: str) -> str:
    """Return an identifier that is unique among the functions submitted in one run.

    It does not change when the function is edited, so that the user can test a fix.
    """
    _, number, _ = edition.split(" ", 2)
    return f"{state_folder} {archive_name} {number}"


class Replay:
    """Stands in for the pool's master during a replay; *path* is the job directory."""

    def __init__(self, path: Path) -> None:
        self._slot = Path(os.environ[SLOT_VARIABLE])
        self._directory = JobDirectory(path, read_only=True)
        self._directory.load()
        self._earlier = EarlierResults(self._directory, self._unpack, None)

    def _unpack(self, output: Any) -> JobOutput:
        results, _ = output
        if type(results) is bytes:
            return unseal_output(str(self._directory.state), results)
        return JobOutput(results, {}, [])

    def give_earlier_results(self, calls: Sequence[FunctionCall]) -> None:
        """Complete the futures of *calls* with the results of earlier runs."""
        for function, call in calls:
            earlier = self._earlier.find(call.key, function, {})
            output = self._earlier.read_output(earlier.job) if earlier else None
            if earlier is None or output is None or earlier.number >= len(output.results):
                call.future.set_exception(
                    ConfigurationError(
                        f"before the call that is to be replayed comes one of {function.name}() "
                        "that has no result: run the program as usual first"
                    )
                )
                continue
            self._earlier.take(call.key, earlier)
            if earlier.number in output.exceptions:
                call.future.set_exception(output.exceptions[earlier.number])
            else:
                call.future.set_result(output.results[earlier.number])

    def replay_if_asked(self, function: ProgramFunction) -> None:
        """If *function* is the one to replay, execute the stored call and exit the process."""
        id_file = self._slot / FUNCTION_FILE
        this_function = function_id(function.state_folder, function.archive.slave, function.edition)
        if id_file.read_text("utf-8") != this_function:
            return
        id_file.unlink()
        program_copy.is_job = True
        slave.set_current(slave.Instance(str(self._slot), slave.ModuleRegistry(()), sys.maxsize))
        status = 1
        try:
            function.runner.compute(on_error=self._open_debugger)
            status = 0
        finally:
            for stream in filter(None, (sys.stdout, sys.stderr)):
                stream.flush()
            os._exit(status)

    def _open_debugger(self, error: BaseException) -> None:
        """Open a post-mortem debugger on *error*, if the user asked for it."""
        if (self._slot / DEBUG_FILE).exists():
            pdb.post_mortem(error.__traceback__)
