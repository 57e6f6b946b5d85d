"""Tests *stuck* jobs, which wait for a new host because every host has already tried them.

Their unsent instances (BOINC's *results*) would fill the *feeder*, the daemon that offers jobs to
hosts, and block other batches.  So most are *parked*: their ``server_state`` changes from 2
(unsent) to 1 (inactive).  A stuck job is given up only after ten minutes, and only once all hosts
have been checked.

``harness.world`` imitates the project's daemons and hosts.  Its ``fate`` says what a host does with
an instance, and ``settle()`` runs everything until nothing changes any more.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest
from boinc_project.project_directory import boinc_host_name
from boinc_project.world import Feeder
from servers.contract import BoincHarness

from pyboinc.backends.boinc.checks import diagnoses
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.queries import hosts
from pyboinc.backends.boinc.scheduling import stuck_jobs
from pyboinc.backends.boinc.scheduling.stuck_jobs import StuckJobs

SubmitBatch = Callable[..., BoincHarness]


@pytest.fixture
def harness(submit_batch: SubmitBatch, monkeypatch: pytest.MonkeyPatch) -> BoincHarness:
    """Three jobs that have failed on both hosts of the app, and whose master has ended."""
    # One stuck instance stays unsent, so that a new host can take it.  The others are parked.
    monkeypatch.setattr(stuck_jobs, "_STUCK_RESULTS_OFFERED", 1)
    harness = submit_batch(1, 2, 3, max_errors=8)
    harness.world.hosts = harness.world.hosts[:2]
    harness.world.fate = lambda name: "error" if name.startswith("pyb_1_") else "run"
    harness.world.settle()
    harness.backend.close()
    return harness


@pytest.fixture
def review(harness: BoincHarness) -> Iterator[Callable[..., dict[int, int]]]:
    """A function that looks for stuck jobs and parks their instances, as a waiting master does.

    It acts as if *seconds* had passed, and returns the jobs to give up.
    """
    project = Project(harness.project.root, "pyboinc")
    with closing(Database(project.login)) as connection:
        stuck = StuckJobs(project, connection, app_id=1)
        yield lambda seconds=0: stuck.review(time.time() + seconds)


def waiting_states(harness: BoincHarness) -> list[int]:
    """Return the ``server_state`` of each instance that is unsent (2) or parked (1)."""
    query = "select server_state from result where server_state<4 order by id"
    return [state for (state,) in harness.project.select(query)]


def test_stuck_results_are_parked_until_a_new_host_takes_one(
    harness: BoincHarness, review: Any
) -> None:
    review()
    assert waiting_states(harness) == [2, 1, 1]
    harness.world.hosts = [3]
    harness.world.fate = lambda name: "run"
    harness.world.settle()
    review()
    assert waiting_states(harness) == [2, 2]


def test_stuck_jobs_without_a_master_do_not_block_other_batches(
    harness: BoincHarness, submit_batch: SubmitBatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The feeder reads twice as many results as it has slots: here two, both of them stuck.
    monkeypatch.setattr(Feeder, "SLOTS", 1)
    monkeypatch.setattr(stuck_jobs, "_STUCK_RESULTS_OFFERED", 0)
    monkeypatch.setattr(diagnoses, "REPORT_AFTER_SECONDS", 0.0)
    other = submit_batch(4)
    other.world.hosts = harness.world.hosts
    other.world.settle()
    assert other.outcomes() == {}
    other.wait_for_outcomes(1)


def test_parked_result_of_a_job_that_has_succeeded_after_all_is_ended(
    harness: BoincHarness, review: Any
) -> None:
    review()
    harness.project.execute("update workunit set canonical_resultid=1 where name='pyb_1_2'")
    review()
    assert harness.project.select("select outcome from result where name='pyb_1_2_2'") == [
        (5,)
    ]  # "not needed"


def test_job_is_given_up_only_after_all_hosts_were_read(
    harness: BoincHarness, review: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hosts, "_HOST_IDS_PER_STEP", 5)  # twelve hosts then take three reviews
    assert [len(review(700)) for _ in range(3)] == [0, 0, 3]


def switch_off_a_host(harness: BoincHarness) -> None:
    """Host 12 has had a job of the app, but has not asked for work for a day; the others ask."""
    harness.project.execute("insert into host_app_version values (0, 12, 1000002)")
    harness.project.execute("update host set rpc_time=rpc_time+if(id=12, -86400, 700)")


@pytest.mark.parametrize(
    ("change", "given_up"),
    [
        ("do 0", 3),
        ("update result set server_state=4, hostid=12 where server_state<4", 3),
        ("update result set server_state=4, hostid=2 where server_state<4", 0),
        ("update result set outcome=1 where hostid=1", 0),
        ("update host set rpc_time=unix_timestamp()+200 where id=12", 0),
    ],
    ids=["failed", "held by the absent host", "running", "has an output", "absent only briefly"],
)
def test_only_a_job_that_has_failed_on_every_live_host_is_given_up(
    harness: BoincHarness, review: Any, change: str, given_up: int
) -> None:
    switch_off_a_host(harness)
    harness.project.execute(change)
    assert (len(review(500)), len(review(700))) == (0, given_up)


@pytest.mark.parametrize(("restart", "last_request"), [(650, -86400), (50, -1000)])
def test_hosts_get_time_to_return_after_a_restart_of_the_feeder(
    harness: BoincHarness, review: Any, restart: int, last_request: int
) -> None:
    switch_off_a_host(harness)
    harness.project.execute(
        "update host set rpc_time=unix_timestamp()+%s where id=12", last_request
    )
    pid_file = harness.project.root / f"pid_{boinc_host_name()}/feeder.pid"
    pid_file.touch()
    os.utime(pid_file, (time.time() + restart,) * 2)
    assert review(700) == {}


def test_hosts_get_time_to_return_after_none_was_in_contact(
    harness: BoincHarness, review: Any
) -> None:
    review(300)
    switch_off_a_host(harness)
    assert review(700) == {}


@pytest.mark.parametrize("flag", ["", " --purge_stale 1"])
def test_feeder_that_evicts_nothing_is_told_to_start_over(
    harness: BoincHarness, review: Any, flag: str
) -> None:
    """Without ``--purge_stale``, the feeder keeps offering parked results from its memory.

    The file ``reread_db`` then makes it reload them from the database.
    """
    config = harness.project.root / "config.xml"
    config.write_text(config.read_text().replace(" --purge_stale 1", flag))
    review()
    assert (harness.project.root / "reread_db").exists() == (not flag)
