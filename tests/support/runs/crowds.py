"""Starts many ``pyboinc`` commands at the same moment in one job directory, to test for races.

:func:`run_concurrently` forks them from one process that has already imported PyBOINC, so even a
hundred start quickly and together.  Each then runs as a separate program, with its own stdout,
stderr and exit code.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass

from runs.masters import TIMEOUT, Workdir

LAUNCHER = """
import json, os, sys, traceback
import pyboinc.master.functions, pyboinc.master.phases
import pyboinc.cli.run, pyboinc.cli.clean, pyboinc.cli.cancel
import pyboinc.cli.rerun
import pyboinc.cli.status, pyboinc.cli.errors, pyboinc.server.batch_database.store
from pyboinc.cli import main

commands, results, released = json.loads(sys.argv[1]), sys.argv[2], int(sys.argv[3])
gate, opener = os.pipe()

def become(number, words):
    os.close(opener)
    for stream in (1, 2):
        path = f"{results}/{number}.{stream}"
        os.dup2(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), stream)
    os.read(gate, 1)  # ends when the parent closes the other end: for all at the same moment
    sys.argv = ["pyboinc", *words]
    try:
        main()
    except SystemExit as exit_:
        return exit_.code if isinstance(exit_.code, int) else 0 if exit_.code is None else 1
    except BaseException:
        traceback.print_exc()
        return 99
    return 0

children = {}
for number, words in enumerate(commands):
    child = os.fork()
    if child == 0:
        code = 98
        try:
            code = become(number, words)
            sys.stdout.flush()
            sys.stderr.flush()
        finally:
            os._exit(code)
    children[child] = number
os.close(opener)
codes = {}
while children:
    if len(children) == released:
        open("gate", "w").close()  # the one that holds the directory may go on
        released = -1
    child, status = os.wait()
    codes[children.pop(child)] = os.waitstatus_to_exitcode(status)
print(json.dumps([codes[number] for number in range(len(commands))]))
"""
"""The program that forks the commands.  It prints their exit codes as JSON."""

MASTER = ["run", "--workers=1", "app_master.py"]
"""The command that runs the master."""


@dataclass(frozen=True)
class FinishedCommand:
    """One command's arguments (*words*), exit code and output."""

    words: Sequence[str]
    code: int
    stdout: str
    stderr: str


def run_concurrently(
    workdir: Workdir, commands: Sequence[Sequence[str]], held: bool = False
) -> list[FinishedCommand]:
    """Run ``pyboinc`` with each argument list in *commands* at once; return how each ended.

    Set *held* if the program blocks by reading a named pipe called "gate".  The pipe is then opened
    when only one command is left, which lets that command continue.
    """
    results = workdir.path.with_name(f"{workdir.path.name}.results")
    results.mkdir(exist_ok=True)
    done = subprocess.run(
        [sys.executable, "-c", LAUNCHER, json.dumps(commands), str(results), str(int(held))],
        cwd=workdir.path,
        env={**os.environ, "PYTHONDONTWRITEBYTECODE": "1"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
    )
    assert done.returncode == 0, done
    codes = json.loads(done.stdout.splitlines()[-1])
    return [
        FinishedCommand(
            words,
            codes[number],
            (results / f"{number}.1").read_text(),
            (results / f"{number}.2").read_text(),
        )
        for number, words in enumerate(commands)
    ]
