"""Tests which work of real jobs counts towards a batch's CPU time.

The quick tests are in ``test_measurements.py``.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from runs.cli_apps import python, run_cli

WORK = """
import subprocess, sys, time

def work(kind):
    if kind == "compute":
        start = time.process_time()
        while time.process_time() < start + 0.2:
            pass
    elif kind == "compute in a subprocess":
        subprocess.run([sys.executable, "-c", "import work; work.work('compute')"], check=True)
    elif kind == "leave a subprocess":
        subprocess.Popen(["sleep", "60"])
    return kind
"""

MASTER = """
import sys
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for kind in sys.argv[1:]:
        pyboinc_call("app_slave.py", kind)

pyboinc_master(make_calls, print)
"""

SLAVE = """
import os, work
from pyboinc import pyboinc_get_input, pyboinc_return_output

os.chdir(os.path.dirname(work.__file__))
pyboinc_return_output(work.work(pyboinc_get_input()))
"""

POOL = """
import sys, pyboinc, work

if __name__ == "__main__":
    with pyboinc.{pool}(1) as pool:
        for kind in sys.argv[1:]:
            pool.submit(work.work, kind).result()
"""

PROGRAMS = {
    "master": MASTER,
    "ProcessPoolExecutor": POOL.format(pool="ProcessPoolExecutor"),
    "Executor": POOL.format(pool="Executor"),
}


def measure(directory: Path, program: str, *kinds: str) -> Any:
    """Run one job of each of these *kinds*, and return the measurements that status reports."""
    (directory / "work.py").write_text(WORK)
    (directory / "app_slave.py").write_text(SLAVE)
    (directory / "main.py").write_text(PROGRAMS[program])
    run = python("main.py", *kinds, cwd=directory)
    assert run.returncode == 0, run.stderr
    return json.loads(run_cli("status", "--json", directory).stdout)["measurements"]


@pytest.mark.parametrize("program", PROGRAMS)
def test_cpu_time_is_the_sum_over_jobs_and_their_subprocesses(program: str, tmp_path: Path) -> None:
    measurements = measure(tmp_path, program, "compute", "compute in a subprocess")
    assert measurements["instances"] == measurements["cpu_seconds"]["instances"] == 2
    assert measurements["cpu_seconds"]["value"] >= 0.4


# A slave's subprocess becomes an orphan, which only a subreaper notices.
@pytest.mark.parametrize(
    "program", [pytest.param("master", marks=pytest.mark.linux), "ProcessPoolExecutor"]
)
def test_job_that_leaves_a_subprocess_counts_as_not_measured(program: str, tmp_path: Path) -> None:
    measure(tmp_path, program, "nothing", "leave a subprocess")
    assert "(measured for 1 of 2 instances)" in run_cli("status", tmp_path).stdout


INITIALIZER = """
import multiprocessing, time, pyboinc

both_running = multiprocessing.get_context("fork").Barrier(2)

def compute():
    end = time.process_time() + 0.3
    while time.process_time() < end:
        pass

def meet(_):
    return both_running.wait(60)

with pyboinc.Pool(2, compute) as pool:
    pool.map(meet, range(2))
"""


def test_cpu_time_includes_the_initializer_of_each_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(PROGRAMS, "Pool", INITIALIZER)
    assert measure(tmp_path, "Pool")["cpu_seconds"]["value"] >= 0.5


def test_cpu_time_includes_the_work_before_an_injected_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The fault ``restart`` kills the job and starts it again, so it computes for 0.2 s twice."""
    monkeypatch.setitem(PROGRAMS, "master", MASTER.replace("print)", 'print, fault="restart=1")'))
    assert measure(tmp_path, "master", "compute")["cpu_seconds"]["value"] >= 0.4
