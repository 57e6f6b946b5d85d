"""Tests that all remaining jobs run the current version of a slave that was edited.

In the tests that use the fixture ``batch``, two of four jobs finish, while the others save a
checkpoint and wait.  An output such as "new nothing" gives the version of the slave that returned
it, and what the slave found in its checkpoint.  A waiting slave creates the file ``began`` in the
directory $SIGNS, and continues once ``go on`` exists there.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from pathlib import Path

import pytest
from runs.changing_programs import HALF, PHASES, WITH_CENTRE
from runs.masters import Workdir, finish
from servers.served_masters import serve, stop, wait_briefly

MASTER_COMMAND = (sys.executable, "app_master.py")


SLAVE = HALF + 'pyboinc_return_output("{version} " + before)\n'

MASTER = """
import os
from pyboinc import pyboinc_call, pyboinc_master

outputs = {}

def make_calls():
    for number in range(4):
        pyboinc_call("app_slave.py", (number, os.environ["SIGNS"]))

def handle(output, job):
    outputs[job.input[0]] = output

pyboinc_master(make_calls, handle)
print(*outputs.values(), sep=", ")
"""


class HalfFinishedBatch(Workdir):
    """A job directory in which half of the jobs wait until the test lets them continue.

    The test and the slaves signal to each other by creating files in *marker_directory*, which is
    outside the job directory.
    """

    def __init__(self, path: Path, marker_directory: Path) -> None:
        super().__init__(path, {"app_master.py": MASTER})
        self.marker_directory = marker_directory
        self.write_slave("old")

    def write_slave(self, version: str, slave: str = SLAVE) -> None:
        """Write the slave, with *version* as the first word of its outputs."""
        (self / "app_slave.py").write_text(slave.format(version=version))

    def stop(self, *flags: str) -> None:
        """Run the program, and interrupt it with ^C when a slave is waiting in mid-job."""
        (self.marker_directory / "began").unlink(missing_ok=True)
        master = self.start(*flags)
        while not (self.marker_directory / "began").exists():
            assert master.poll() is None
            time.sleep(0.01)
        master.send_signal(signal.SIGINT)
        assert finish(master).code == 130

    def run_to_end(self, *flags: str) -> str:
        """Let the waiting slaves continue, run the program to its end, and return its stdout."""
        (self.marker_directory / "go on").touch()
        run = self.run(*flags)
        assert run.code == 0, run
        return run.stdout.strip()


@pytest.fixture
def batch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> HalfFinishedBatch:
    """A `HalfFinishedBatch` that has not been run yet."""
    marker_directory = tmp_path / "signs"
    marker_directory.mkdir()
    monkeypatch.setenv("SIGNS", str(marker_directory))
    return HalfFinishedBatch(tmp_path / "job", marker_directory)


def test_changed_slave_ignores_old_checkpoint(batch: HalfFinishedBatch) -> None:
    batch.stop()
    batch.write_slave("new")
    printed = batch.run_to_end("--trust-old-results")
    assert printed == "old nothing, old nothing, new nothing, new nothing"


def test_reverted_slave_runs_remaining_jobs(batch: HalfFinishedBatch) -> None:
    batch.stop()
    batch.write_slave("other")
    batch.stop("--trust-old-results")
    batch.write_slave("old")
    assert batch.run().code == 4  # the other slave may have computed some of the results
    printed = batch.run_to_end("--trust-old-results")
    assert printed == "old nothing, old nothing, old nothing, old nothing"


def test_running_server_switches_slave_before_make_calls(batch: HalfFinishedBatch) -> None:
    """``pyboinc serve`` outlives the master, and must stop running the old slave without delay.

    The new master's ``make_calls`` blocks on a FIFO.  Meanwhile the test waits for a row in the
    server's table ``replaced``, which maps old archives to new ones.
    """
    server, _ = serve(batch, "--workers=1")
    master = batch.start(command=MASTER_COMMAND)
    while not (batch.marker_directory / "began").exists():
        assert wait_briefly(master)
    os.killpg(master.pid, signal.SIGKILL)
    master.communicate()
    batch.write_slave("new")
    blocking_line = "    Path(os.environ['SIGNS'], 'is made').open().read()\n"
    text = MASTER.replace("make_calls():\n", f"make_calls():\n{blocking_line}")
    (batch / "app_master.py").write_text(f"from pathlib import Path\n{text}")
    os.mkfifo(batch.marker_directory / "is made")
    master = batch.start("--trust-old-results", command=MASTER_COMMAND)
    with open(batch.marker_directory / "is made", "w"):
        while not batch.select("select * from replaced"):
            assert wait_briefly(master)
        (batch.marker_directory / "go on").touch()
    run = finish(master)
    assert run.stdout == "old nothing, old nothing, new nothing, new nothing\n", run
    stop(server)


def test_changed_slave_reads_data_of_each_phase(batch: HalfFinishedBatch) -> None:
    """The master writes a different data file for the slave in each phase.

    The file holds "a" in the first phase and "b" in the second, and each output ends in that
    letter.
    """
    (batch / "app_master.py").write_text(PHASES)
    batch.write_slave("old", WITH_CENTRE)
    batch.stop()
    batch.write_slave("new", WITH_CENTRE)
    printed = batch.run_to_end("--trust-old-results")
    assert printed == "old a, old a, old a, old a\nold b, old b, new b, new b"


MASTER_READING_NUMBERS = """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for line in open("numbers.csv"):
        pyboinc_call("app_slave.py", int(line))

results = []
pyboinc_master(make_calls, results.append)
print(sum(results))
"""

SQUARING_SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(pyboinc_get_input() ** 2)
"""


def test_trust_old_results_uses_new_data_and_reports_kept_results(tmp_path: Path) -> None:
    files = {
        "app_master.py": MASTER_READING_NUMBERS,
        "app_slave.py": SQUARING_SLAVE,
        "numbers.csv": "1\n2\n3\n",
    }
    workdir = Workdir(tmp_path / "job", files)
    assert workdir.run().stdout == "14\n"
    (workdir / "numbers.csv").write_text("3\n20\n30\n")
    (workdir / "app_slave.py").write_text(f"{SQUARING_SLAVE}print('squared')\n")
    refused = workdir.run()
    assert (refused.code, "app_slave.py changed" in refused.stderr) == (4, 1)
    (suggested_command,) = (
        line for line in refused.stderr.splitlines() if "--trust-old-results" in line
    )
    run = workdir.run(*suggested_command.split()[2:])
    assert run.stdout == "1309\n", run
    assert "trusting 3 results in this run, although app_slave.py changed" in run.stderr
    assert workdir.run().code == 4


TWO_PHASE_MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

got = []
pyboinc_master(lambda: pyboinc_call("app_slave.py", 1), got.append)
pyboinc_master(lambda: pyboinc_call("app_slave.py", got[0] + 1), got.append)
print(got)
"""

MULTIPLYING_SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(pyboinc_get_input() * FACTOR)
"""


def test_later_phase_job_reruns_with_current_slave(tmp_path: Path) -> None:
    workdir = Workdir(
        tmp_path / "job", {"app_master.py": TWO_PHASE_MASTER, "app_slave.py": MULTIPLYING_SLAVE}
    )
    assert workdir.run().code  # there is no FACTOR
    (workdir / "app_slave.py").write_text(MULTIPLYING_SLAVE.replace("FACTOR", "10"))
    assert workdir.run().stdout == "[10, 110]\n"
    (workdir / "app_slave.py").write_text(MULTIPLYING_SLAVE.replace("FACTOR", "1000"))
    rerun = workdir.run(command=(sys.executable, "-m", "pyboinc", "rerun", "1"))
    assert "--trust-old-results" in rerun.stdout, rerun
    assert workdir.run("--trust-old-results").stdout == "[10, 11000]\n"
    assert workdir.run().stdout == "[10, 11000]\n"


MASTER_WITH_FOLLOW_UP_CALLS = """
from pyboinc import pyboinc_call, pyboinc_master
from app_types import Point

def make_calls():
    pyboinc_call("app_slave.py", Point(1))

def handle_result(output):
    if output < 8:
        pyboinc_call("app_slave.py", Point(output))
    else:
        print("reached", output)

pyboinc_master(make_calls, handle_result)
"""


def test_new_input_field_with_default_keeps_results(tmp_path: Path) -> None:
    point = "from dataclasses import dataclass\n\n@dataclass\nclass Point:\n    x: int\n"
    slave = (
        "from pyboinc import *\nimport app_types\n"
        "pyboinc_return_output(pyboinc_get_input().x * 2)\n"
    )
    programs = {
        "app_master.py": MASTER_WITH_FOLLOW_UP_CALLS,
        "app_slave.py": slave,
        "app_types.py": point,
    }
    workdir = Workdir(tmp_path / "job", programs)
    assert workdir.run().stdout == "reached 8\n"
    (workdir / "app_types.py").write_text(f"{point}    rate: float = 0.5\n")
    again = workdir.run("--trust-old-results")
    assert again.stdout == "reached 8\n", again.stderr
    assert len(workdir.workunits("1")) == 3
