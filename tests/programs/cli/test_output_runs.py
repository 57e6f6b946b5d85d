"""Tests what ``pyboinc output`` shows of the jobs of real runs.

The quick tests are in ``test_output.py``.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from runs.cli_apps import wait_for
from runs.masters import Workdir

from pyboinc.slave import stdout

SLAVE = """
import sys
from app_types import Output
from pyboinc import *

number = pyboinc_get_input().number
print("begins with", number)
print("a warning", file=sys.stderr)
if number == 1:
    print("can not", end="")
    raise ValueError("no one")
if number == 2:
    open(HERE + "/begun", "w").close()
    open(HERE + "/go on").close()
pyboinc_return_output(Output(number))
"""
OUTPUT_COMMAND = (sys.executable, "-m", "pyboinc", "output")


def test_output_shows_done_failed_and_running_jobs(tmp_path: Path) -> None:
    """Job 0 succeeds and job 1 fails.  Job 2 blocks on a named pipe, so job 3 stays queued."""
    workdir = Workdir(tmp_path / "app", calls=4)
    (workdir / "app_slave.py").write_text(SLAVE.replace("HERE", repr(str(workdir.path))))
    workdir.mkfifo("go on")
    with workdir.start("--max-errors", "1") as master:
        wait_for(workdir / "begun", master)
        wait_for(workdir / "old" / "1_0.out", master)  # the first job is done, and committed
        done, running, queued = (
            workdir.run(job, command=OUTPUT_COMMAND) for job in ("0", "1_2", "3")
        )
        (workdir / "go on").write_text("")
        master.wait(workdir.timeout)
    failed = workdir.run("1", command=OUTPUT_COMMAND)

    assert [run.code for run in (done, failed, running, queued)] == [0, 1, 3, 3]
    assert done.stdout.startswith(
        "Job 0, app_slave.py: done\ninput: Input(number=0)\noutput: Output(value=0)\n\nPrinted on "
    )
    assert done.stdout.endswith(" (success):\nbegins with 0\na warning\n")
    printed_lines = failed.stdout.partition("):\n")[2].splitlines()
    assert printed_lines[:4] == [
        "begins with 1",
        "a warning",
        "can notTraceback (most recent call last):",
        '  File "app_slave.py", line 11, in <module>',
    ]
    assert printed_lines[-1] == "ValueError: no one"
    assert running.stdout.startswith("Job 2, app_slave.py: running\n")
    assert running.stdout.endswith(" (in progress):\nbegins with 2\na warning\n")
    assert queued.stdout == "Job 3, app_slave.py: queued\ninput: Input(number=3)\n"

    data = json.loads(workdir.run("0", "--json", command=OUTPUT_COMMAND).stdout)
    assert (data["state"], data["output"]) == ("done", "Output(value=0)")
    assert data["attempts"][0]["printed"] == "begins with 0\na warning\n"


def test_long_stdout_keeps_head_and_tail() -> None:
    program = (
        "from pyboinc.slave import stdout; stdout.send_to_stderr()\n"
        "for number in range(120_000): print('line', number)\n"
        "print('the end', end=''); stdout.flush_with_tail(); stdout.flush_with_tail()"
    )
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    assert run.stdout == b""
    assert run.stderr.startswith(b"line 0\nline 1\n")
    assert run.stderr.endswith(b"line 119999\nthe end")
    assert b" bytes left out ...]" in run.stderr
    assert len(run.stderr) <= stdout.HEAD_BYTES + stdout.TAIL_BYTES + 100
