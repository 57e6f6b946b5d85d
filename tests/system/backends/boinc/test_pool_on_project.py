"""Tests a pool on a BOINC project, whose hosts send no status reports."""

import sys
from contextlib import closing

import pytest
from boinc_project import mariadb
from boinc_project.place import StandIn
from runs.masters import Workdir
from servers.contract import BoincHarness

SCRIPT = """
import os, signal
from pyboinc import ProcessPoolExecutor

def solve(number):
    if number == 5:
        os.kill(os.getpid(), signal.SIGKILL)
    return number

if __name__ == "__main__":
    with ProcessPoolExecutor(max_errors=1) as pool:
        try:
            for result in pool.map(solve, range(8), chunksize=8):
                print(result)
        except Exception as error:
            print(type(error).__name__)
"""


@pytest.fixture
def harness(tmp_path):
    mariadb.require()
    with closing(BoincHarness(tmp_path / "job")) as harness:
        yield harness
    StandIn.close_all()


def test_crashing_call_is_isolated_after_one_failed_job(harness, tmp_path):
    workdir = Workdir(tmp_path / "pool", {"fit.py": SCRIPT})
    project = harness.project
    environ = {"PYBOINC_DIR": str(project.root), "PYBOINC_SIGNING_KEY": str(project.key)}
    with harness.world.at_work():
        run = workdir.run(command=[sys.executable, "fit.py"], environ=environ)
    assert run.stdout.split() == [*"01234", "JobsFailed"], run.stderr
    # Halving would have made jobs of eight, four, two and one fail.
    assert len(project.select("select id from workunit where error_mask & 2")) == 2
