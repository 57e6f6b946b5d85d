"""A slave that was changed does all that is left: no old archive, checkpoint or host helps it."""

from __future__ import annotations

import os
import signal
import sys
import time
from pathlib import Path

import pytest
from changing_programs import HALF, PHASES, WITH_CENTRE
from masters import Workdir, finish
from served_masters import pause, serve, stop

pytestmark = [pytest.mark.slow, pytest.mark.unmeasured]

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


class Half(Workdir):
    """A program whose old slave does half of the jobs; *signs* are given outside of its folder."""

    def __init__(self, path: Path, signs: Path) -> None:
        super().__init__(path, {"app_master.py": MASTER})
        self.signs = signs
        self.write("old")

    def write(self, version: str, slave: str = SLAVE) -> None:
        """Let the slave be of this version."""
        (self / "app_slave.py").write_text(slave.format(version=version))

    def stop(self, *flags: str) -> None:
        """Run the program, and type ^C when a slave waits in the middle of a job."""
        (self.signs / "began").unlink(missing_ok=True)
        master = self.start(*flags)
        while not (self.signs / "began").exists():
            assert master.poll() is None
            time.sleep(0.01)
        master.send_signal(signal.SIGINT)
        assert finish(master).code == 130

    def go_on(self, *flags: str) -> str:
        """Run the program to its end, where nothing waits any more; return what it printed."""
        (self.signs / "go on").touch()
        run = self.run(*flags)
        assert run.code == 0, run
        return run.stdout.strip()


@pytest.fixture
def half(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Half:
    """Such a program, which was not run yet."""
    signs = tmp_path / "signs"
    signs.mkdir()
    monkeypatch.setenv("SIGNS", str(signs))
    return Half(tmp_path / "job", signs)


def test_changed_slave_ignores_old_checkpoint(half: Half) -> None:
    """A changed slave begins each job from its beginning."""
    half.stop()
    half.write("new")
    printed = half.go_on("--accept-changes")
    assert printed == "old nothing, old nothing, new nothing, new nothing"


def test_reverted_slave_runs_remaining_jobs(half: Half) -> None:
    """The slave that lies there does the jobs, also if it is the one of the first run."""
    half.stop()
    half.write("other")
    half.stop("--accept-changes")
    half.write("old")
    assert half.go_on() == "old nothing, old nothing, old nothing, old nothing"


def test_running_server_switches_slave_before_make_calls(half: Half) -> None:
    """``pyboinc serve DIR`` keeps the old slave until then, but not while they are made."""
    server, _ = serve(half, "--workers=1")
    master = half.start(command=MASTER_COMMAND)
    while not (half.signs / "began").exists():
        assert pause(master)
    os.killpg(master.pid, signal.SIGKILL)
    master.communicate()
    half.write("new")
    slow = "    Path(os.environ['SIGNS'], 'is made').open().read()\n"
    text = MASTER.replace("make_calls():\n", f"make_calls():\n{slow}")
    (half / "app_master.py").write_text(f"from pathlib import Path\n{text}")
    os.mkfifo(half.signs / "is made")
    master = half.start("--accept-changes", command=MASTER_COMMAND)
    with open(half.signs / "is made", "w"):
        while not half.select("select * from replaced"):
            assert pause(master)
        (half.signs / "go on").touch()
    run = finish(master)
    assert run.stdout == "old nothing, old nothing, new nothing, new nothing\n", run
    stop(server)


def test_changed_slave_reads_data_of_each_phase(half: Half) -> None:
    """The slave reads what the master writes for each phase: the changed one does so, too."""
    (half / "app_master.py").write_text(PHASES)
    half.write("old", WITH_CENTRE)
    half.stop()
    half.write("new", WITH_CENTRE)
    printed = half.go_on("--accept-changes")
    assert printed == "old a, old a, old a, old a\nold b, old b, new b, new b"


READS_NUMBERS = """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for line in open("numbers.csv"):
        pyboinc_call("app_slave.py", int(line))

results = []
pyboinc_master(make_calls, results.append)
print(sum(results))
"""

SQUARE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(pyboinc_get_input() ** 2)
"""


def test_accept_changes_uses_new_data_and_reports_kept_results(tmp_path: Path) -> None:
    """What is advised gives no answer for the data of before, and says what stays."""
    files = {"app_master.py": READS_NUMBERS, "app_slave.py": SQUARE, "numbers.csv": "1\n2\n3\n"}
    workdir = Workdir(tmp_path / "job", files)
    assert workdir.run().stdout == "14\n"
    (workdir / "numbers.csv").write_text("3\n20\n30\n")
    (workdir / "app_slave.py").write_text(f"{SQUARE}print('squared')\n")
    asked = workdir.run()
    assert (asked.code, "Inputs may differ too: numbers.csv changed" in asked.stderr) == (4, 1)
    (advised,) = (line for line in asked.stderr.splitlines() if "--accept-changes" in line)
    ran = workdir.run(*advised.split()[2:])
    assert ran.stdout == "1309\n", ran
    assert "keeping 3 results from before the slave changed" in ran.stderr
    assert workdir.run().stdout == "1309\n"


TWO_PHASES = """
from pyboinc import pyboinc_call, pyboinc_master

got = []
pyboinc_master(lambda: pyboinc_call("app_slave.py", 1), got.append)
pyboinc_master(lambda: pyboinc_call("app_slave.py", got[0] + 1), got.append)
print(got)
"""

TIMES = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(pyboinc_get_input() * FACTOR)
"""


def test_later_phase_job_reruns_with_current_slave(tmp_path: Path) -> None:
    """By the slave of now, also where the one before was never that of the first phase's call."""
    workdir = Workdir(tmp_path / "job", {"app_master.py": TWO_PHASES, "app_slave.py": TIMES})
    assert workdir.run().code  # there is no FACTOR
    (workdir / "app_slave.py").write_text(TIMES.replace("FACTOR", "10"))
    assert workdir.run().stdout == "[10, 110]\n"
    (workdir / "app_slave.py").write_text(TIMES.replace("FACTOR", "1000"))
    rerun = workdir.run(command=(sys.executable, "-m", "pyboinc", "rerun", "1"))
    assert "--accept-changes" in rerun.stdout, rerun
    assert workdir.run("--accept-changes").stdout == "[10, 11000]\n"
    assert workdir.run().stdout == "[10, 11000]\n"


SEARCHES = """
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
    """They are the same then: earlier results hold, also those of calls that followed from them."""
    point = "from dataclasses import dataclass\n\n@dataclass\nclass Point:\n    x: int\n"
    slave = (
        "from pyboinc import *\nimport app_types\n"
        "pyboinc_return_output(pyboinc_get_input().x * 2)\n"
    )
    programs = {"app_master.py": SEARCHES, "app_slave.py": slave, "app_types.py": point}
    workdir = Workdir(tmp_path / "job", programs)
    assert workdir.run().stdout == "reached 8\n"
    (workdir / "app_types.py").write_text(f"{point}    rate: float = 0.5\n")
    again = workdir.run("--accept-changes")
    assert again.stdout == "reached 8\n", again.stderr
    assert len(workdir.workunits("1")) == 3
