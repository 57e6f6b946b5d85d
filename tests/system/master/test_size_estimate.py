"""Tests how the size of jobs for remote hosts is estimated, and how a pool groups its calls.

A job's *size* is its ``fpops``: the number of floating-point operations that BOINC is told to
expect.  It is estimated from measured run times, at an assumed speed of 4e9 per second.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn
from boinc_project.world import World

from pyboinc import config
from pyboinc.backends import Attempt
from pyboinc.config.limits import Limits, estimate_fpops
from pyboinc.errors import BackendError
from pyboinc.jobs.backend_api.hosts import LAB, VOLUNTEERS, Hosts
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.master.size_estimate import SizeEstimator
from pyboinc.pools.job_sizes import CallTime, JobSizes
from pyboinc.server.batch_database.store import Store
from pyboinc.server.scheduler.protocol.scheduler_reply import FLOPS

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    pyboinc_call("app_slave.py", 0)
    pyboinc_call("app_slave.py", 1)
    pyboinc_call("app_slave.py", 2, delay_bound=100)
    pyboinc_call("app_slave.py", 3, fpops=1e9)

pyboinc_master(make_calls, print)
"""
SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(pyboinc_get_input())
"""
DEFAULT_FPOPS = Limits().fpops


@pytest.fixture(scope="module")
def local_run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A job directory whose four jobs are recorded to have taken 600 s each."""
    path = tmp_path_factory.mktemp("run")
    (path / "app_master.py").write_text(MASTER)
    (path / "app_slave.py").write_text(SLAVE)
    subprocess.run([sys.executable, "app_master.py"], cwd=path, check=True, capture_output=True)
    with closing(Store(path / ".pyboinc" / "local" / "project.sqlite")) as store:
        store.execute("update result set elapsed = 600")
    return path


@pytest.fixture
def directory(local_run: Path) -> Iterator[JobDirectory]:
    with closing(JobDirectory(local_run, read_only=True)) as opened:
        opened.load()
        yield opened


def submitted_fpops(directory: JobDirectory, end: int, *attempts: Attempt) -> float:
    """Return the size estimated for the first *end* calls, if the backend reports *attempts*."""
    SizeEstimator(directory, Mock(describe=lambda name: attempts)).update(0, end)
    return directory.job_limits["fpops"]


def test_local_jobs_keep_the_default_size(local_run: Path) -> None:
    with closing(Store(local_run / ".pyboinc" / "local" / "project.sqlite")) as store:
        assert store.execute("select fpops from workunit") == [(DEFAULT_FPOPS,)] * 3 + [(1e9,)]


def test_size_comes_from_an_earlier_local_run(directory: JobDirectory) -> None:
    assert submitted_fpops(directory, 2) == 600 * 4e9
    assert directory.run_record.limits["fpops"] == DEFAULT_FPOPS


def test_successes_of_this_batch_override_an_earlier_run(directory: JobDirectory) -> None:
    attempts = Attempt(0, "a", "client error", elapsed=1), Attempt(1, "b", "success", elapsed=50)
    assert submitted_fpops(directory, 2, *attempts) == 50 * 4e9


def test_size_fits_the_delay_bound_of_a_single_call(directory: JobDirectory) -> None:
    """Call 2 has a delay bound of 100 s.  A slow host, with FLOPS, must need only half of that."""
    assert submitted_fpops(directory, 4) / FLOPS == 50


def test_users_size_is_kept(directory: JobDirectory) -> None:
    directory.run_record.limits["fpops"] = 7e9
    assert submitted_fpops(directory, 2) == 7e9


def test_failed_query_leaves_the_default_size(directory: JobDirectory) -> None:
    SizeEstimator(directory, Mock(describe=Mock(side_effect=BackendError("down")))).update(0, 2)
    assert directory.job_limits["fpops"] == DEFAULT_FPOPS


def test_real_project_gets_the_size_from_a_local_run(tmp_path: Path) -> None:
    mariadb.require()
    with closing(StandIn(tmp_path / "project")) as project:
        files = {"app_master.py": MASTER, "app_slave.py": SLAVE}
        workdir = BoincWorkdir(tmp_path / "job", project, files)
        command = [sys.executable, "app_master.py"]
        workdir.run(command=[*command, "--backend", "local"])
        with closing(World(project)) as world, world.at_work():
            workdir.run(command=[*command, "--fresh"])
        sizes = project.select("select rsc_fpops_est from workunit order by name")
        planning = [sys.executable, "-m", "pyboinc", "plan", "--seeds", "1"]
        plan = workdir.run(command=[*planning, "--like", "."])
    assert "(as recorded)" in plan.stdout, plan
    assert "after pyboinc setup" in plan.stdout
    assert [size for (size,) in sizes] == [estimate_fpops(0.0, 100)] * 3 + [1e9]


def test_small_estimate_does_not_shorten_a_jobs_time() -> None:
    """``rsc_fpops_bound`` is the amount of computing after which a client aborts the job."""
    bound = Limits(fpops=estimate_fpops(0.001, Limits().delay_bound)).workunit()["rsc_fpops_bound"]
    assert bound == Limits().workunit()["rsc_fpops_bound"]


def calls_per_job(path: Path, hosts: Hosts, calls: int, seconds: float, cores: int) -> list[int]:
    """Group *calls* calls of *seconds* each for hosts with *cores*; return each job's count."""
    sizes = JobSizes(config.load(path, environ={}), lambda: hosts, lambda: cores)
    call_time = CallTime()
    call_time.record(2, 2 * seconds)
    jobs: list[int] = []
    while waiting := calls - sum(jobs):
        jobs.append(min(waiting, sizes.calls_in_job(call_time, waiting, len(jobs))))
    return jobs


@pytest.mark.parametrize("hosts", [VOLUNTEERS, LAB])
@pytest.mark.parametrize("cores", [0, 10, 500])
def test_few_calls_get_a_job_each(tmp_path: Path, hosts: Hosts, cores: int) -> None:
    assert calls_per_job(tmp_path, hosts, 10, 2.0, cores) == [1] * 10


@pytest.mark.parametrize(
    ("calls", "seconds", "cores", "jobs"),
    [
        (8, 1.0, 2, [4, 4]),
        (10, 2.0, 1, [5, 5]),
        (60, 1.0, 2, [15, 15, 8, 8, 7, 7]),
        (8, 15.0, 2, [1] * 8),  # two calls would exceed the length of a lab's jobs
    ],
)
def test_each_round_of_jobs_takes_half_of_the_calls(tmp_path, calls, seconds, cores, jobs):
    assert calls_per_job(tmp_path, LAB, calls, seconds, cores) == jobs


def test_jobs_leave_room_for_hosts_that_may_yet_attach(tmp_path):
    assert max(calls_per_job(tmp_path, VOLUNTEERS, 1000, 1.0, cores=2)) == 63


def test_call_of_unknown_duration_gets_a_job_of_its_own(tmp_path):
    sizes = JobSizes(config.load(tmp_path, environ={}), lambda: VOLUNTEERS, lambda: 2)
    assert sizes.calls_in_job(CallTime(), waiting=1000, pending_jobs=0) == 1


@pytest.mark.parametrize("cores", [10, 500])
def test_every_core_gets_jobs(tmp_path: Path, cores: int) -> None:
    jobs = calls_per_job(tmp_path, VOLUNTEERS, 20_000, 1.0, cores)
    assert 2 * cores <= len(jobs) <= 20 * cores
    assert max(jobs) <= 20_000 / cores / 2


def test_very_short_calls_share_a_job(tmp_path: Path) -> None:
    assert calls_per_job(tmp_path, VOLUNTEERS, 2_500, 0.001, 500) == [2_000, 500]
    assert calls_per_job(tmp_path, VOLUNTEERS, 20, 0.1, 500) == [10, 10]
