"""Tests that the feeder sees only the front of a long queue, and that all jobs still run.

A result's ``server_state`` is 1 if it is parked, and 2 if it is on offer.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest
from servers.contract import BoincHarness

from pyboinc.backends.boinc import policy_daemon
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.policy_daemon import PolicyDaemon
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.scheduling import queue_window


@pytest.fixture
def harness(
    submit_batch: Callable[..., BoincHarness], monkeypatch: pytest.MonkeyPatch
) -> BoincHarness:
    """A batch of five jobs, with room for two in the window."""
    monkeypatch.setattr(queue_window, "WINDOW_SIZE", 2)
    harness = submit_batch(*range(5))
    harness.world.daemons()
    return harness


@pytest.fixture(autouse=True)
def daemon(harness: BoincHarness) -> Iterator[PolicyDaemon]:
    """The policy daemon, after its first review."""
    project = Project(harness.project.root, "pyboinc")
    with closing(Database(project.login)) as database:
        daemon = PolicyDaemon(project, database)
        daemon.review(time.time())
        yield daemon


def offered_jobs(harness: BoincHarness) -> list[int]:
    rows = harness.project.select("select name from result where server_state=2")
    return sorted(int(name.split("_")[2]) for (name,) in rows)


def test_window_moves_on_between_reviews(harness: BoincHarness, daemon: PolicyDaemon) -> None:
    assert offered_jobs(harness) == [0, 1]
    harness.world.settle()
    daemon.refill_windows()
    assert offered_jobs(harness) == [2, 3]


def test_urgent_job_goes_first(harness: BoincHarness, daemon: PolicyDaemon) -> None:
    harness.project.execute("update result set priority=1 where name='pyb_1_4_0'")
    daemon.review(time.time())
    assert offered_jobs(harness) == [0, 4]


def test_retries_need_no_room_in_the_window(harness: BoincHarness, daemon: PolicyDaemon) -> None:
    harness.world.fate = lambda name: "error"
    harness.world.volunteers()
    harness.world.daemons()
    daemon.review(time.time())
    assert offered_jobs(harness) == [0, 1, 2, 3]


def test_master_finishes_the_batch_if_the_daemon_was_killed(harness: BoincHarness) -> None:
    harness.wait_for_outcomes(5)
    assert harness.project.select("select count(*) from result") == [(5,)]


def test_daemon_offers_all_jobs_when_it_is_stopped(
    harness: BoincHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    stop = threading.Event()
    monkeypatch.setattr(stop, "wait", lambda seconds: stop.set())
    policy_daemon.run(Project(harness.project.root, "pyboinc"), stop)
    assert offered_jobs(harness) == [0, 1, 2, 3, 4]


def test_feeder_with_another_order_sees_all(harness: BoincHarness, daemon: PolicyDaemon) -> None:
    config = harness.project.root / "config.xml"
    config.write_text(config.read_text().replace("--purge_stale", "--by_batch --purge_stale"))
    daemon.review(time.time())
    assert offered_jobs(harness) == [0, 1, 2, 3, 4]


def test_abort_on_the_web_pages_ends_parked_results(
    harness: BoincHarness, daemon: PolicyDaemon
) -> None:
    harness.project.execute("update result set server_state=5, outcome=5 where server_state=2")
    harness.project.execute("update workunit set error_mask=16")
    daemon.refill_windows()
    assert harness.project.select("select distinct server_state, outcome from result") == [(5, 5)]
