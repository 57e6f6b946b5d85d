"""Tests that whole programs give the same answer on the emulator, the simulator and BOINC."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import PASSWORD, StandIn
from boinc_project.world import World
from runs.masters import Run, Workdir, crash

SLAVE = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input().number
if number == 13:
    raise ValueError("unlucky")
pyboinc_return_output(Output(number ** 2))
"""

SEARCH_MASTER = """
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

squares, failed = [], []

def make_calls():
    for number in (2, 13, 3):
        pyboinc_call("app_slave.py", Input(number), max_errors=1)

def handle_result(output, job):
    squares.append(output.value)
    assert job.input.number ** 2 == output.value
    assert job.host and job.attempts[-1].outcome == "success"
    if output.value < 100:
        pyboinc_call("app_slave.py", Input(output.value), max_errors=1)

def handle_error(failure):
    failed.append((failure.index, failure.cause, len(failure.attempts)))

def make_more_calls():
    pyboinc_call("app_slave.py", Input(5))

pyboinc_master(make_calls, handle_result, handle_error)
print(sorted(squares), failed)
pyboinc_master(make_more_calls, handle_result, handle_error)
print(sorted(squares), failed)
"""
"""A program in two phases, whose handler makes more calls; one job fails, which it handles."""

SEARCH_OUTPUT = (
    "[4, 9, 16, 81, 256, 6561] [(1, 'ValueError: unlucky', 2)]\n"
    "[4, 9, 16, 25, 81, 256, 625, 6561] [(1, 'ValueError: unlucky', 2)]\n"
)

MASTER_WITHOUT_ERROR_HANDLER = """
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

total = 0

def make_calls():
    for number in (2, 13, 3):
        pyboinc_call("app_slave.py", Input(number), max_errors=1)

def handle_result(output):
    global total
    total += output.value

pyboinc_master(make_calls, handle_result)
print("The answer is", total)
"""


class Program:
    """A job directory on the backend *name*, with the project and hosts that this needs.

    For "boinc", ``world`` imitates the project's daemons and volunteers.  Otherwise it is None.
    """

    def __init__(self, name: str, path: Path) -> None:
        self.name = name
        self.world: World | None = None
        files = {"app_slave.py": SLAVE}
        if name == "boinc":
            mariadb.require()
            project = StandIn(path / "project")
            self.world = World(project)
            self.world.start()
            self.workdir: Workdir = BoincWorkdir(path / "job", project, files)
        else:
            self.workdir = Workdir(path / "job", files)

    def run(self, text: str, *flags: str) -> Run:
        """Run a master program whose source is *text*."""
        (self.workdir / "app_master.py").write_text(text)
        if self.name == "simulated":
            options = ("--select=faults", "--hosts=20", "--seed=3")
            return self.cli("simulate", "app_master.py", *options, *flags)
        return self.workdir.run(*flags)

    def cli(self, *arguments: str) -> Run:
        """Run a ``pyboinc`` command in the program's directory."""
        return self.workdir.run(command=[sys.executable, "-m", "pyboinc", *arguments])

    def close(self) -> None:
        if self.world is not None:
            self.world.close()
            self.world.project.close()


@pytest.fixture(params=["local", "simulated", "boinc"])
def program(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Program]:
    with closing(Program(request.param, tmp_path)) as program:
        yield program


def test_search_with_failures_and_phases_runs_and_replays(program: Program) -> None:
    run = program.run(SEARCH_MASTER)
    if program.name == "simulated":
        assert run.code == 0 and "the same answer as without" in run.stdout, run
        return
    assert (run.stdout, run.code) == (SEARCH_OUTPUT, 0), run
    again = program.run(SEARCH_MASTER)
    assert (again.stdout, again.code) == (SEARCH_OUTPUT, 0), again
    assert "(to start over: --fresh): 9 of 9 handled" in again.stderr


@pytest.mark.parametrize("program", ["local", "simulated", "boinc"], indirect=True)
def test_unhandled_failures_are_reported_once_and_can_be_rerun(program: Program) -> None:
    run = program.run(MASTER_WITHOUT_ERROR_HANDLER)
    if program.name == "simulated":
        assert run.code == 1 and "ValueError: unlucky" in run.stdout, run
        return
    assert run.code == 1
    assert "1 of 3 jobs can not be done" in run.stderr
    assert "1 x ValueError: unlucky" in run.stderr
    assert "too many errors" in run.stderr
    status = program.cli("status")
    assert status.code == 1 and "2 done" in status.stdout, status
    fixed_slave = SLAVE.replace("number == 13", "number == 14")
    (program.workdir / "app_slave.py").write_text(fixed_slave)
    rerun = program.cli("rerun", "--failed")
    assert rerun.code == 0 and "1 job will be done again" in rerun.stdout, rerun
    run = program.run(MASTER_WITHOUT_ERROR_HANDLER, "--trust-old-results")
    assert (run.stdout, run.code) == ("The answer is 182\n", 0), run
    assert program.cli("status").code == 0


MASTER_WITH_12_JOBS = MASTER_WITHOUT_ERROR_HANDLER.replace("(2, 13, 3)", "range(12)").replace(
    ", max_errors=1", ""
)

BROKEN_SLAVE = SLAVE.replace("if number == 13:", "if number < 100:").replace(
    '"unlucky"', 'f"no data for station {number}"'
)
"""A slave that raises for every input."""


# For the emulator, see tests/programs/master/reporting/test_first_jobs.py.
@pytest.mark.parametrize("program", ["boinc"], indirect=True)
def test_identical_early_failures_stop_batch_until_fixed(program: Program) -> None:
    (program.workdir / "app_slave.py").write_text(BROKEN_SLAVE)
    run = program.run(MASTER_WITH_12_JOBS)
    assert run.code == 1
    # The message says "tried again" if fast hosts have already tried every job once.
    assert re.search(r"jobs all failed alike, so .* tried( again)?\. Nothing is lost", run.stderr)
    assert "x ValueError: no data for station" in run.stderr
    assert "Fix the cause, then: python app_master.py" in run.stderr
    # Outcome 3 is a client error.  Without the early stop, each of the 12 jobs would fail 9 times.
    failed = "select count(*) from result where outcome = 3"
    assert program.workdir.select(failed)[0][0] < 12 * 9  # type: ignore[operator]  # a number
    errors = program.cli("errors")
    assert "no data for station" in errors.stdout and "cancelled" not in errors.stdout, errors
    (program.workdir / "app_slave.py").write_text(SLAVE.replace("number == 13", "False"))
    run = program.run(MASTER_WITH_12_JOBS)
    assert (run.stdout, run.code) == ("The answer is 506\n", 0), run


@pytest.mark.parametrize("program", ["local", "boinc"], indirect=True)
def test_rerun_job_uses_new_limits(program: Program) -> None:
    assert (
        program.run(
            MASTER_WITHOUT_ERROR_HANDLER.replace(", max_errors=1", ""), "--max-errors=1"
        ).code
        == 1
    )
    (program.workdir / "app_slave.py").write_text(SLAVE.replace("number == 13", "number == 14"))
    assert program.cli("rerun", "--failed").code == 0
    flags = ("--trust-old-results", "--memory=1GB", "--delay-bound=2h")
    run = program.run(MASTER_WITHOUT_ERROR_HANDLER.replace(", max_errors=1", ""), *flags)
    assert (run.stdout, run.code) == ("The answer is 182\n", 0), run
    memory = "memory" if program.world is None else "rsc_memory_bound"
    limits = program.workdir.select(f"select {memory}, delay_bound from workunit order by id")
    assert (1e9, 7200) in limits, limits
    # All other jobs keep the default limits, 500 MB and a week.
    assert limits.count((5e8, 604800)) == len(limits) - 1, limits


# The simulator is left out, because it leaves no batch behind that could be cancelled.
@pytest.mark.parametrize("program", ["local", "boinc"], indirect=True)
def test_cancel_and_clean_leave_no_jobs_or_files(program: Program) -> None:
    if program.world is not None:
        program.world.stop()
    (program.workdir / "app_master.py").write_text(MASTER_WITHOUT_ERROR_HANDLER)
    # Kill the master at a point where its jobs exist, but have not finished.
    step = ("load", "*") if program.world is None else ("publish", "pyboinc_checkpoint")
    killed = program.workdir.run(environ=crash(*step))
    assert killed.killed
    program.workdir.crashed()  # removes the marker file that the kill has left
    cancelled = program.cli("cancel")
    assert cancelled.code == 0, cancelled
    if program.world is not None:
        program.world.start()
    removed = program.cli("clean", "--yes")
    assert removed.code == 0 and removed.stdout.endswith("Removed.\n"), removed
    assert not (program.workdir / ".pyboinc").exists()
    if program.world is not None:
        unfinished = "select count(*) from workunit where canonical_resultid=0 and error_mask=0"
        assert program.world.project.select(unfinished) == [(0,)]
        assert list((program.world.project.pyboinc_folder / "batches").iterdir()) == []
    run = program.run(MASTER_WITHOUT_ERROR_HANDLER.replace("13", "4"))
    assert (run.stdout, run.code) == ("The answer is 29\n", 0), run


def test_database_password_appears_only_in_config_xml(tmp_path: Path) -> None:
    """Backup copies of config.xml contain the password too, and are exempt."""
    program = Program("boinc", tmp_path)
    try:
        run = program.run(MASTER_WITHOUT_ERROR_HANDLER)
        assert run.code == 1
        for text in (run.stdout, run.stderr, program.cli("config").stdout):
            assert PASSWORD not in text
        for root in (program.workdir.path, tmp_path / "project"):
            for path in root.rglob("*"):
                if path.is_file() and not path.name.startswith("config.xml"):
                    assert PASSWORD.encode() not in path.read_bytes(), path
    finally:
        program.close()
