"""Runs scripts under Debian's Slurm, with a real client in each allocation."""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from job_hosts.clients import until
from job_hosts.slurm_cluster import SLURM, SlurmCluster
from runs.masters import Workdir, finish
from servers.lab_site import LabSite

pytestmark = SLURM

STUDY = (sys.executable, "study.py")

# On one computer, a lock shows whether two instances of a call ever overlap.
SCRIPT = """
import fcntl, os, sys, time
from pyboinc import Pool

def study(number):
    with open(f"call-{number}", "a") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        print(os.environ["SLURM_JOB_ID"], file=file, flush=True)
        time.sleep(float(os.environ["SECONDS_OF_A_CALL"]))
    return number ** 2

if __name__ == "__main__":
    with Pool() as pool:
        print(pool.map(study, range(6)))
"""


@pytest.fixture
def cluster(shared_directory: Path) -> Iterator[SlurmCluster]:
    (shared_directory / "local").mkdir()
    cluster = SlurmCluster(shared_directory / "slurm")
    with cluster.running(hidden=[shared_directory / "local"]):
        yield cluster


@pytest.fixture
def environ(shared_directory: Path, cluster: SlurmCluster) -> dict[str, str]:
    cache = str(shared_directory / "cache")
    return cluster.environ | {"XDG_CACHE_HOME": cache, "SECONDS_OF_A_CALL": "30"}


def test_calls_survive_a_cancelled_allocation_and_a_time_limit(shared_directory, cluster, environ):
    workdir = Workdir(shared_directory / "study", {"study.py": SCRIPT})

    def allocations() -> list[str]:
        return [n for path in workdir.path.glob("call-*") for n in path.read_text().split()]

    script = workdir.start("--slurm", "-c 1 -t 2 --array 1-2", environ=environ, command=STUDY)
    until(lambda: len(set(allocations())) == 2, seconds=180)
    cluster.run("scancel", cluster.queue("running")[0])
    run = finish(script, 600)

    assert (run.code, run.stdout) == (0, "[0, 1, 4, 9, 16, 25]\n"), run
    assert "since the earlier allocations have ended" in run.stderr
    assert len(allocations()) >= 7, "the cancelled call has run again"
    workdir.wait_for_processes()
    until(lambda: not cluster.queue())


@pytest.mark.parametrize(
    ("place", "options", "line", "count"),
    [
        ("study", "-p nowhere", "invalid partition specified: nowhere", 0),
        ("study", "--mem 1T", "Memory specification can not be satisfied", 0),
        (
            "local/study",
            "-c 1",
            "localhost: not used: it wrote no log, so it may lack the job dir",
            3,
        ),
    ],
)
def test_bad_input_gets_one_line(shared_directory, cluster, environ, place, options, line, count):
    workdir = Workdir(shared_directory / place, {"study.py": SCRIPT})
    run = workdir.run("--slurm", options, environ=environ, command=STUDY)
    assert run.code in (2, 3) and line in run.stderr and "Traceback" not in run.stderr, run
    workdir.wait_for_processes()
    # A refused submission is listed too, but without a node.
    assert cluster.run("squeue", "-h", "-t", "all", "-o", "%N").split() == ["localhost"] * count
    assert not cluster.queue()


def test_allocations_work_for_a_lab_with_one_download(shared_directory, cluster, environ):
    lab = LabSite(shared_directory, makes_keys=True)
    try:
        environ |= lab.invite("ann")
        workdir = Workdir(shared_directory / "study", calls=40)
        host = f"{sys.executable} -m pyboinc host"
        master = workdir.start("--lab", environ=environ)
        workdir.run("--array=1-2", "-t3", "--wrap", host, environ=environ, command=["sbatch"])
        assert finish(master, 240).code == 0
        seats = shared_directory / "cache/pyboinc/hosts"
        programs = "slurm-*/project-*/projects/*/pyboinc_*"
        until(lambda: len(list(seats.glob("slurm-*/project-*/stdoutdae.txt"))) == 2)
        assert max(path.stat().st_nlink for path in seats.glob(programs)) == 2
        until(lambda: not cluster.queue(), seconds=180)
        logs = [path.read_text() for path in workdir.path.glob("slurm-*.out")]
        assert len(logs) == 2 and all("so it is given back" in log for log in logs), logs
    finally:
        lab.kill(signal.SIGTERM)
