"""Provides a small app, and ways to run commands, for the tests of the command line."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from click.testing import CliRunner, Result
from launching import starter
from pyboinc_simulator.repository import mounts

from pyboinc.cli import main
from pyboinc.cli.common.stored_master import StoredMaster
from pyboinc.jobs.jobdir import JobDirectory
from runs.masters import Workdir

TYPES = """\
from dataclasses import dataclass

@dataclass
class Input:
    number: int
    marker: str

@dataclass
class Output:
    square: int
"""

SLAVE = """\
import json, os
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

work = pyboinc_get_input()
if work.number == 3:
    json.loads("no JSON")
if work.number == 5 and not os.path.exists(work.marker):
    open(work.marker, "w").close()
    raise OSError("only once \\x1b[2J")
pyboinc_return_output(Output(work.number ** 2))
"""
"""A slave that squares a number, with two deliberate failures.

Job 3 always fails, inside a library.  Job 5 fails only the first time, with a terminal escape
sequence in its message.
"""

MASTER = """\
import os
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

total = 0

def make_calls():
    for number in range(8):
        pyboinc_call("app_slave.py", Input(number, os.path.abspath("marker")))

def handle_result(output):
    global total
    total += output.square

pyboinc_master(make_calls, handle_result)
print("The answer is", total)
"""

ANSWER = "The answer is 140\n"


def make_app(directory: Path, *, slave: str = SLAVE, master: str = MASTER) -> Path:
    """Write the app's types, *slave* and *master* into *directory*, and return that directory."""
    directory.mkdir(exist_ok=True)
    texts = {"app_types.py": TYPES, "app_slave.py": slave, "app_master.py": master}
    for name, text in texts.items():
        (directory / name).write_text(text)
    return directory


def run_cli(*words: object) -> Result:
    """Run ``pyboinc WORDS`` within this process."""
    # For a large repository, `simulate` would move this process into a user namespace for good.
    with patch.object(mounts, "enter_namespace_for_overlays", lambda: False):
        return CliRunner().invoke(main, [str(word) for word in words], prog_name="pyboinc")


def run_process(
    *words: object, cwd: Path, stdin: str = "", **environ: str
) -> subprocess.CompletedProcess[str]:
    """Run ``pyboinc WORDS`` in a separate process; keywords are environment variables."""
    command = [sys.executable, "-m", "pyboinc", *map(str, words)]
    return starter.run(command, cwd, {**os.environ, **environ}, stdin)


def python(*words: object, cwd: Path, **environ: str) -> subprocess.CompletedProcess[str]:
    """Run ``python WORDS`` in a separate process; keywords are environment variables."""
    return starter.run([sys.executable, *map(str, words)], cwd, {**os.environ, **environ})


def copy_of(directory: Path, target: Path) -> Path:
    """Copy a job directory to *target*, and return *target*.

    The path in the run record is updated, so that PyBOINC does not refuse the directory as a copy.
    """
    shutil.copytree(directory, target)
    run_json = target / ".pyboinc/run.json"
    run_json.write_text(run_json.read_text().replace(str(directory), str(target)))
    return target


@contextmanager
def running_master(directory: Path, *flags: str) -> Iterator[starter.Process]:
    """Keep a master running in *directory* during the ``with`` block, and then send it SIGINT.

    Its results are delayed by a minute, so it does not finish in the meantime.
    """
    command = [sys.executable, "-m", "pyboinc", "run", "--latency", "60", *flags, "app_master.py"]
    with starter.start(command, directory, os.environ) as master:
        try:
            wait_for(directory / "pyboinc_checkpoint", master)
            yield master
        finally:
            master.send_signal(signal.SIGINT)
            master.wait(60)


def wait_for(path: Path, master: starter.Process) -> None:
    """Wait until *path* exists; fail if *master* exits first."""
    while not path.exists():
        assert master.poll() is None, master.communicate()[1]
        time.sleep(0.01)  # the polling interval


def stored_command(job: Workdir) -> str:
    """Return the command that ``pyboinc`` subcommands suggest for resuming the batch in *job*."""
    directory = JobDirectory(job.path, read_only=True)
    directory.load()
    try:
        return StoredMaster(directory, directory.journal.edition).command
    finally:
        directory.close()
