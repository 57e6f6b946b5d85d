"""A notebook, or Python's prompt: cells are edited and run again, and the process lives on."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from masters import HOOKS, Workdir
from variants import swept

pytestmark = [pytest.mark.slow, pytest.mark.unmeasured]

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
    """Somebody who types at Python's prompt in a job directory."""

    def __init__(self, workdir: Workdir) -> None:
        self._place = workdir
        self._said = open(workdir / "said", "w+")  # noqa: SIM115 - closed by close()
        self._process = subprocess.Popen(
            [sys.executable, "-q", "-i"],
            cwd=workdir.path,
            env={"PYTHONPATH": str(HOOKS), "PATH": "/usr/bin:/bin", "HOME": str(workdir.path)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._said,
            text=True,
        )
        self.type(CELLS)

    def type(self, text: str) -> None:
        """Type some lines."""
        assert self._process.stdin is not None
        self._process.stdin.write(text)
        self._process.stdin.flush()

    def go(self, text: str = "") -> tuple[list[int], str]:
        """Type *text*, run the master, and return its results and what it said of the calls."""
        assert self._process.stdout is not None
        length = (self._place / "said").stat().st_size
        self.type(f"{text}\ngo()\n")
        line = self._process.stdout.readline()
        assert line.startswith("SEEN"), (self._place / "said").read_text()
        said = (self._place / "said").read_text()[length:]
        return [int(word) for word in line.split()[1:]], said

    def fail(self, text: str) -> None:
        """Type *text*, and run the master, which fails."""
        assert self._process.stdout is not None
        self.type(f"{text}\ngo()\nprint('FAILED', flush=True)\n")
        assert self._process.stdout.readline() == "FAILED\n"

    @property
    def number(self) -> int:
        """The process number."""
        return self._process.pid

    def close(self) -> None:
        """End it, as with ^D."""
        self._process.communicate(timeout=60)
        self._said.close()


@pytest.fixture
def session(tmp_path: Path) -> Iterator[Session]:
    """A session with the cells of above."""
    session = Session(Workdir(tmp_path / "job"))
    yield session
    session.close()


def test_edited_cells_make_new_calls(session: Session) -> None:
    """Variables, functions and lists that were changed: new calls, and no old answer."""
    assert session.go()[0] == [1, 4, 9]
    seen, said = session.go("inputs.append(4)")
    assert (seen, "3 of 4 calls were made before, 1 is a new job" in said) == ([1, 4, 9, 16], True)
    seen, said = session.go("factor = 10")
    assert (seen, "factor changed: 0 of 4" in said) == ([100, 400, 900, 1600], True)
    define = "def make_calls():\n    pyboinc_call('app_slave.py', Input(10))\n\n"
    seen, said = session.go(define)
    assert (seen, "make_calls changed: 1 of 1" in said) == ([100], True)
    assert "calls" not in session.go(define)[1]


def test_edited_slave_is_used_without_prompt(session: Session, tmp_path: Path) -> None:
    """Between two cells a changed slave is another one, without a question, unless accepted."""
    slave = tmp_path / "job/app_slave.py"
    squares = slave.read_text()
    assert session.go()[0] == [1, 4, 9]
    slave.write_text(squares.replace("** 2", "** 3"))
    seen, said = session.go()
    assert (seen, "app_slave.py changed: 0 of 3 calls" in said) == ([1, 8, 27], True)
    slave.write_text(squares)
    seen, said = session.go()
    assert (seen, "3 of 3 calls were made before" in said) == ([1, 4, 9], True)
    slave.write_text(squares.replace("** 2", "** 4"))
    seen, said = session.go("inputs.append(4); settings['accept_changes'] = True")
    assert (seen, "3 of 4 calls were made before" in said) == ([1, 4, 9, 256], True)


def test_fixed_slave_runs_failed_jobs(session: Session, tmp_path: Path) -> None:
    """Jobs that have failed are done by the slave of now, after ``pyboinc rerun``, too."""
    workdir = Workdir(tmp_path / "job")
    slave = workdir / "app_slave.py"
    squares = slave.read_text()
    slave.write_text(squares.replace("** 2", "// 0"))
    session.fail("settings['max_errors'] = 1")
    assert workdir.run(command=[sys.executable, "-m", "pyboinc", "rerun", "--failed"]).code == 0
    slave.write_text(squares)
    assert session.go()[0] == [1, 4, 9]


def test_idle_session_releases_directory(session: Session, tmp_path: Path) -> None:
    """While nothing runs in it, others may have the directory; then it continues."""
    workdir = Workdir(tmp_path / "job")

    def cli(*words: str) -> str:
        run = workdir.run(command=[sys.executable, "-m", "pyboinc", *words])
        assert run.code == 0, run
        return run.stdout

    session.go()
    status = json.loads(cli("status", "--json"))
    assert (status["process"], status["running"]) == (session.number, False)
    assert f"idle, process {session.number}" in cli("status")
    assert "1 job will be done again" in cli("rerun", "--job", "1")
    assert session.go()[0] == [1, 4, 9]
    assert "Removed." in cli("clean", "--yes")
    assert session.go()[0] == [1, 4, 9]


WRONG = {
    "a setting that is none": "pyboinc_master(make_calls, print, host=1)",
    "^C": "pyboinc_master(lambda: signal.raise_signal(signal.SIGINT), print)",
    "a job that fails": "pyboinc_master(fail, print, workers=1, max_errors=1, fresh=True)",
}


@pytest.mark.parametrize("flags", [["-q"], swept(["-q", "-i"])], ids=" ".join)
def test_error_does_not_end_session(tmp_path: Path, flags: list[str]) -> None:
    """At a prompt an error is told in a few lines, and all variables are still there."""
    workdir = Workdir(tmp_path / "job")
    more = "import signal\ndef fail():\n    pyboinc_call('app_slave.py', Input('no number'))\n\n"
    lines = [line for text in WRONG.values() for line in (text, "print('STILL', inputs)")]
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
        printed, said = process.communicate(timeout=60)
    assert (printed.count("STILL [1, 2, 3]"), process.returncode) == (len(WRONG), 7), said
    assert "Traceback" not in said.replace("| Traceback", ""), said
    for word in ("host", "stopped before any job was made", "1 of 1 jobs can not be done"):
        assert word in said, said
    rerun = workdir.run(command=[sys.executable, "-m", "pyboinc", "rerun", "--failed"])
    assert rerun.stdout == "1 job will be done again.  Now run the cell again\n"


def test_rerun_tells_session_user_to_run_cell_again(tmp_path: Path) -> None:
    """At a prompt no command can be run to continue: the cell has to be run again."""
    workdir = Workdir(tmp_path / "job")
    session = Session(workdir)
    session.type("from pyboinc import Executor\nwith Executor() as pool:\n")
    session.type("    done = pool.submit(abs, -1).result()\n\n")
    session.close()
    said = workdir.run(command=[sys.executable, "-m", "pyboinc", "rerun", "0"]).stdout
    assert "1 job will be done again.  Now run the cell again\n" in said
