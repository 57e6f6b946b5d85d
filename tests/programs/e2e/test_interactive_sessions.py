"""Tests masters in a notebook or at Python's prompt, where one process reruns edited cells."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from runs.doc_sessions import blocks, environment_with_tools, masked, run_cells
from runs.masters import HOOKS, Workdir
from source import ROOT

CELLS = """
from pyboinc import pyboinc_call, pyboinc_master
from app_types import Input
inputs, factor = [1, 2, 3], 1
def make_calls():
    for number in inputs:
        pyboinc_call("app_slave.py", Input(number * factor))

settings = {"workers": 1}
def go():
    seen = []
    pyboinc_master(make_calls, lambda output: seen.append(output.value), **settings)
    print("SEEN", *sorted(seen), flush=True)

"""


class Session:
    """An interactive Python process in a job directory, to which a test sends input.

    Its stderr goes to the file "said" in that directory.
    """

    def __init__(self, workdir: Workdir) -> None:
        self._workdir = workdir
        self._stderr_file = open(workdir / "said", "w+")  # noqa: SIM115 - closed by close()
        self._process = subprocess.Popen(
            [sys.executable, "-q", "-i"],
            cwd=workdir.path,
            env={"PYTHONPATH": str(HOOKS), "PATH": "/usr/bin:/bin", "HOME": str(workdir.path)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._stderr_file,
            text=True,
        )
        self.type(CELLS)

    def type(self, text: str) -> None:
        """Type some lines."""
        assert self._process.stdin is not None
        self._process.stdin.write(text)
        self._process.stdin.flush()

    def run_master(self, text: str = "") -> tuple[list[int], str]:
        """Type *text* and run the master; return its sorted outputs and its stderr."""
        assert self._process.stdout is not None
        length = (self._workdir / "said").stat().st_size
        self.type(f"{text}\ngo()\n")
        line = self._process.stdout.readline()
        assert line.startswith("SEEN"), (self._workdir / "said").read_text()
        stderr = (self._workdir / "said").read_text()[length:]
        return [int(word) for word in line.split()[1:]], stderr

    def run_failing_master(self, text: str) -> None:
        """Type *text*, and run the master, which fails."""
        assert self._process.stdout is not None
        self.type(f"{text}\ngo()\nprint('FAILED', flush=True)\n")
        assert self._process.stdout.readline() == "FAILED\n"

    @property
    def pid(self) -> int:
        """The process ID."""
        return self._process.pid

    def close(self) -> None:
        """End the session by closing its stdin."""
        self._process.communicate(timeout=60)
        self._stderr_file.close()


@pytest.fixture
def session(tmp_path: Path) -> Iterator[Session]:
    """A session in which CELLS has been run, in a job directory whose slave squares its input."""
    session = Session(Workdir(tmp_path / "job"))
    yield session
    session.close()


def test_edited_cells_make_new_calls(session: Session) -> None:
    assert session.run_master()[0] == [1, 4, 9]
    outputs, stderr = session.run_master("inputs.append(4)")
    assert (outputs, "3 of 4 calls were made before, 1 is a new job" in stderr) == (
        [1, 4, 9, 16],
        True,
    )
    outputs, stderr = session.run_master("factor = 10")
    assert (outputs, "factor changed: 0 of 4" in stderr) == ([100, 400, 900, 1600], True)
    define = "def make_calls():\n    pyboinc_call('app_slave.py', Input(10))\n\n"
    outputs, stderr = session.run_master(define)
    assert (outputs, "make_calls changed: 1 of 1" in stderr) == ([100], True)
    assert "calls" not in session.run_master(define)[1]


def test_edited_slave_is_used_without_prompt(session: Session, tmp_path: Path) -> None:
    slave = tmp_path / "job/app_slave.py"
    squares = slave.read_text()
    assert session.run_master()[0] == [1, 4, 9]
    slave.write_text(squares.replace("** 2", "** 3"))
    outputs, stderr = session.run_master()
    assert (outputs, "app_slave.py changed: 0 of 3 calls" in stderr) == ([1, 8, 27], True)
    slave.write_text(squares)
    outputs, stderr = session.run_master()
    assert (outputs, "3 of 3 calls were made before" in stderr) == ([1, 4, 9], True)
    slave.write_text(squares.replace("** 2", "** 4"))
    outputs, stderr = session.run_master("inputs.append(4); settings['trust_old_results'] = True")
    assert (outputs, "3 of 4 calls were made before" in stderr) == ([1, 4, 9, 256], True)


def test_fixed_slave_runs_failed_jobs(session: Session, tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    slave = workdir / "app_slave.py"
    squares = slave.read_text()
    slave.write_text(squares.replace("** 2", "// 0"))
    session.run_failing_master("settings['max_errors'] = 1")
    assert workdir.run(command=[sys.executable, "-m", "pyboinc", "rerun", "--failed"]).code == 0
    slave.write_text(squares)
    assert session.run_master()[0] == [1, 4, 9]


def test_idle_session_releases_directory(session: Session, tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")

    def cli(*words: str) -> str:
        run = workdir.run(command=[sys.executable, "-m", "pyboinc", *words])
        assert run.code == 0, run
        return run.stdout

    session.run_master()
    status = json.loads(cli("status", "--json"))
    assert (status["process"], status["running"]) == (session.pid, False)
    assert f"idle, process {session.pid}" in cli("status")
    assert "1 job will be done again" in cli("rerun", "--job", "1")
    assert session.run_master()[0] == [1, 4, 9]
    assert "Removed." in cli("clean", "--yes")
    assert session.run_master()[0] == [1, 4, 9]


FAILING_STATEMENTS = {
    "a setting that is none": "pyboinc_master(make_calls, print, host=1)",
    "^C": "pyboinc_master(lambda: signal.raise_signal(signal.SIGINT), print)",
    "a job that fails": "pyboinc_master(fail, print, workers=1, max_errors=1, fresh=True)",
}


@pytest.mark.parametrize("flags", [["-q"], ["-q", "-i"]], ids=" ".join)
def test_error_does_not_end_session(tmp_path: Path, flags: list[str]) -> None:
    workdir = Workdir(tmp_path / "job")
    more = "import signal\ndef fail():\n    pyboinc_call('app_slave.py', Input('no number'))\n\n"
    lines = [
        line for text in FAILING_STATEMENTS.values() for line in (text, "print('STILL', inputs)")
    ]
    terminal, end = pty.openpty()
    with os.fdopen(terminal, "w") as typing, os.fdopen(end) as stdin:
        process = subprocess.Popen(
            [sys.executable, *flags],
            cwd=workdir.path,
            env={"PATH": "/usr/bin:/bin", "HOME": str(workdir.path), "TERM": "dumb"},
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        typing.write("\n".join([CELLS + more, *lines, "raise SystemExit(7)", ""]))
        typing.flush()
        printed, stderr = process.communicate(timeout=60)
    assert (printed.count("STILL [1, 2, 3]"), process.returncode) == (len(FAILING_STATEMENTS), 7), (
        stderr
    )
    # The report of the failed job quotes the slave's traceback after "| ".  No other may appear.
    assert "Traceback" not in stderr.replace("| Traceback", ""), stderr
    for word in (
        "host",
        "stopped before any job was made; run the cell again to start",
        "1 of 1 jobs can not be done",
    ):
        assert word in stderr, stderr
    rerun = workdir.run(command=[sys.executable, "-m", "pyboinc", "rerun", "--failed"])
    assert rerun.stdout == "1 job will be done again.  Now run the cell again\n"


def test_rerun_tells_session_user_to_run_cell_again(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    session = Session(workdir)
    session.type("from pyboinc import Executor\nwith Executor() as pool:\n")
    session.type("    done = pool.submit(abs, -1).result()\n\n")
    session.close()
    printed = workdir.run(command=[sys.executable, "-m", "pyboinc", "rerun", "0"]).stdout
    assert "1 job will be done again.  Now run the cell again\n" in printed


def test_cells_print_what_the_notebook_guide_shows(tmp_path: Path) -> None:
    """A ``python`` block is a cell, and a ``text`` block is its output.

    The page leaves out some progress reports, so the reports that it shows are only looked for.
    """
    environment = environment_with_tools(tmp_path)
    job = tmp_path / "pendulum"
    job.mkdir()
    local_part, _ = (ROOT / "docs/notebooks.md").read_text().split("## Use a lab")
    before, after = local_part.split("<!-- the kernel restarts -->")
    first_cell = blocks(before)[0]

    for kernel in (blocks(before), [first_cell, *blocks(after)]):
        cells = []
        shown = []
        for language, content in kernel:
            if language == "python":
                cells.append(content)
            else:
                shown += masked(content)
        ran = run_cells(cells, job, environment)
        reports = [line for line in shown if line.startswith("pyboinc")]
        assert masked(ran.stdout) == [line for line in shown if line not in reports], ran.stderr
        said = "\n".join(masked(ran.stderr))
        assert [line for line in reports if line not in said] == [], ran.stderr
