"""Finds the values of module variables as a *slave* (a job's program) would see them.

Slaves on this computer record these values themselves.  When none runs here, a new process imports
the modules from the slave's archive without running the slave.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

from pyboinc.errors import BackendError
from pyboinc.in_slave import IN_SLOT
from pyboinc.slave import FILES_DIRECTORY
from pyboinc.slave.emulated_instance import VARIABLE_RECORDS
from pyboinc.slave.files import unpack
from pyboinc.slave.module_variables import variables_record
from pyboinc.slave.program import Program, names_in, place_data
from pyboinc.worker import processes

_MAX_SECONDS = 10.0
"""The timeout for the imports, which delay the first job."""


@cache
def variables_in_slave(directory: Path, archive: Path, slave: str, *modules: str) -> bytes:
    """Return the variables that *slave* would record of *modules*; empty if the probe fails.

    *directory* is the job directory.
    """
    with (
        suppress(BackendError, OSError, subprocess.TimeoutExpired),
        TemporaryDirectory(ignore_cleanup_errors=True) as slot,
    ):
        folders = dict.fromkeys([IN_SLOT, "HOME", "TMPDIR"], slot)
        with processes.start_python(
            "the process that imports a slave's modules",
            *["-m", "pyboinc.worker.import_probe", str(archive), slave, *modules],
            cwd=slot,
            env={**processes.slave_environment(str(directory)), **folders},
            **dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.DEVNULL),
        ) as process:
            try:
                process.wait(_MAX_SECONDS)
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
        return Path(slot, VARIABLE_RECORDS).read_bytes()
    return b""


def _write_variables(archive: str, slave: str, *modules: str) -> None:
    """Import *modules* as *slave* would, write their variables to a file, and exit."""
    processes.die_with(os.getppid(), signal.SIGKILL)
    slot = os.getcwd()
    unpack(archive, f"{slot}/program")
    program = Program(f"{slot}/program", slave)
    program.install()
    os.mkdir(FILES_DIRECTORY)
    os.chdir(FILES_DIRECTORY)
    place_data(program, os.getcwd())
    names = names_in(program.code) if program.code else set()
    for name in modules:
        with suppress(BaseException):  # it may need a package that only volunteers have
            variables = vars(import_module(name))
            for key in names & variables.keys():
                vars(program.main).setdefault(key, variables[key])
    Path(slot, VARIABLE_RECORDS).write_bytes(variables_record())
    os.killpg(0, signal.SIGKILL)  # also kills any process that the modules started


if __name__ == "__main__":
    _write_variables(*sys.argv[1:])
