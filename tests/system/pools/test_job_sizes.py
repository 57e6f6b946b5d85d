"""Tests how ``pyboinc.Executor`` groups calls into jobs, and asks for consent to send them.

A job for volunteers should take a few minutes.  Its size is given to BOINC as ``fpops``, a number
of floating-point operations, at an assumed speed of 4e9 per second.

``calls_in_job(call_time, waiting, pending_jobs)`` returns how many of the waiting calls go into the
next job.  ``World`` imitates the daemons and the volunteers of the stand-in project.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn
from boinc_project.world import World
from runs.cli_apps import run_cli

from pyboinc import config
from pyboinc.jobs.backend_api.hosts import LAB, VOLUNTEERS
from pyboinc.pools.job_sizes import CallTime, JobSizes, LocalJobSizes

# Calls that are timed as quicker than _MIN_CALL_SECONDS are packed into jobs as large as allowed.
# The program raises that threshold, so that its calls count as quick even on a busy machine.
PROGRAM_WITH_MANY_CALLS = """
import pyboinc

def last_digit(n, power):
    return n ** power % 10

def look_up(table, n):
    return table[n]

if __name__ == "__main__":
    from pyboinc.pools.job_sizes import JobSizes
    JobSizes._MIN_CALL_SECONDS = 60
    with pyboinc.Executor() as pool:
        print(sum(pool.map(last_digit, range(2_500), [3] * 2_500)))
        print(*pool.map(look_up, [list(range(50_000))] * 2, range(2)))
"""


@pytest.fixture
def project(tmp_path: Path) -> Iterator[StandIn]:
    """A stand-in for a real project."""
    mariadb.require()
    stand_in = StandIn(tmp_path / "project")
    yield stand_in
    stand_in.close()


def test_quick_calls_are_grouped_once_a_job_has_timed_them(
    project: StandIn, tmp_path: Path
) -> None:
    workdir = BoincWorkdir(tmp_path / "job", project, {"fit.py": PROGRAM_WITH_MANY_CALLS})
    world = World(project)
    with world.at_work():
        run = workdir.run(command=[sys.executable, "fit.py"])
    world.close()
    assert run.stdout == f"{sum(n**3 % 10 for n in range(2_500))}\n0 1\n", run.stderr
    jobs = project.select("select rsc_fpops_est from workunit order by id")
    assert len(jobs) < 500, "only the first jobs of each core have a single call"
    spool_bytes = (tmp_path / "job" / ".pyboinc" / "spool").stat().st_size
    assert spool_bytes < 150_000, "the table is in an archive, which its two jobs share"


def call_time(job_seconds: dict[int, float]) -> CallTime:
    """Return the estimated time per call, after measuring some jobs.

    *job_seconds* maps the number of calls in a job to the seconds that the job took.
    """
    estimate = CallTime()
    for calls, seconds in job_seconds.items():
        estimate.record(calls, seconds)
    return estimate


def test_job_size_targets_minutes_of_work_within_limits(tmp_path: Path) -> None:
    def sizes(**settings: object) -> JobSizes:
        return JobSizes(config.load(tmp_path, arguments=settings), lambda: VOLUNTEERS)

    default_sizes = sizes()
    call_times = [CallTime(), *(call_time({2: 2 * seconds}) for seconds in (1e-4, 1, 60, 1000))]
    assert [default_sizes.calls_in_job(estimate, 10**5, 0) for estimate in call_times] == [
        1,
        2_000,
        300,
        5,
        1,
    ]
    two_seconds = call_time({3: 6.0})
    assert (
        default_sizes.limits(two_seconds, 150) == {"fpops": 300 * 4e9}
        and default_sizes.limits(CallTime(), 1) == {}
    )
    assert sizes(delay_bound=600).calls_in_job(call_time({2: 2.0}), 10**5, 0) == 60
    assert sizes(fpops=1e9).limits(two_seconds, 150) == {"fpops": 150e9}


@pytest.mark.parametrize(
    ("seconds", "jobs"), [(1.0, [2, 2, 2, 2, 1, 1]), (10.0, [1] * 10)], ids=["short", "long"]
)
def test_a_short_round_makes_one_job_for_each_core(
    tmp_path: Path, seconds: float, jobs: list[int]
) -> None:
    sizes = JobSizes(config.load(tmp_path), lambda: LAB, count_cores=lambda: 6)
    made: list[int] = []
    while waiting := 10 - sum(made):
        made.append(sizes.calls_in_job(call_time({2: 2 * seconds}), waiting, len(made)))
    assert made == jobs


def test_last_idle_core_does_not_get_the_rest_of_a_round(tmp_path: Path) -> None:
    sizes = JobSizes(config.load(tmp_path), lambda: LAB, count_cores=lambda: 32)
    assert sizes.calls_in_job(call_time({2: 2.0}), waiting=6, pending_jobs=31) == 1


def test_call_time_excludes_per_job_startup(tmp_path: Path) -> None:
    """A slow start, such as an import, must not make the calls themselves look slow."""
    assert call_time({1: 2.0}).seconds == 2.0
    assert call_time({1: 2.0, 5: 2.4}).seconds == pytest.approx(0.1)
    # Noise has made the larger job faster, so the estimate is the lowest that is allowed.
    assert call_time({1: 2.0, 5: 1.9}).seconds == pytest.approx(1e-5)
    assert call_time({1: 0.0, 2: 2.0}).seconds == 1.0
    local_sizes = LocalJobSizes(config.load(tmp_path, arguments={"backend": "local", "workers": 2}))
    assert [
        local_sizes.calls_in_job(call_time(times), 1000, 0)
        for times in ({2: 4.0}, {1: 2.0}, {1: 60.0})
    ] == [1, 4, 1]


def test_local_jobs_group_short_calls_and_spread_long_ones(tmp_path: Path) -> None:
    """Each job has some milliseconds of overhead, but grouping must not leave a worker idle."""
    local_sizes = LocalJobSizes(config.load(tmp_path, arguments={"backend": "local", "workers": 2}))
    assert [
        local_sizes.calls_in_job(call_time({40: 0.001}), waiting, pending_jobs)
        for waiting, pending_jobs in ((40, 0), (20, 1), (2, 0))
    ] == [20, 20, 1]
    assert local_sizes.calls_in_job(call_time({40: 4.0}), 40, 0) == 7


PROGRAM_TO_SIGN = """
import pyboinc

rate = 0.5

def scaled(n):
    return rate * n

if __name__ == "__main__":
    with pyboinc.Executor() as pool:
        print(*pool.map(scaled, range(3)))
"""


def test_signing_counts_as_consent_to_send(project: StandIn, tmp_path: Path) -> None:
    """`pyboinc sign` shows what will be sent, so the next run does not warn about it again."""
    workdir = BoincWorkdir(tmp_path / "job", project, {"fit.py": PROGRAM_TO_SIGN})
    command = [sys.executable, "fit.py"]
    first = workdir.run(command=command, environ={"PYBOINC_SIGNING_KEY": ""})
    assert first.code == 3 and "run pyboinc sign" in first.stderr, first
    assert project.select("select count(*) from workunit") == [(0,)]
    sign_output = run_cli("sign", "--yes", "--key", project.key, workdir.path).output
    warning = "scaled() takes this to volunteers' computers, where others can read it:"
    files = f"  files         fit.py ({len(PROGRAM_TO_SIGN)} bytes)"
    assert f"{warning}\n{files}\n  variables     rate = 0.5\n" in sign_output
    assert "files of PyBOINC, as they are here" in sign_output and warning in first.stderr
    world = World(project)
    with world.at_work():
        again = workdir.run(command=command, environ={"PYBOINC_SIGNING_KEY": ""})
    world.close()
    assert (again.stdout, warning in again.stderr) == ("0.0 0.5 1.0\n", False), again
