"""Tests whole batches on fake clients that are slow, shared, killed or off, in simulated time.

The quick tests are in ``test_dispatcher.py``.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path

import pytest
from servers.timed_cluster import STEP, Cluster, checked_cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    yield from checked_cluster(tmp_path)


def test_batch_ends_without_a_killed_and_a_suspended_client(cluster: Cluster) -> None:
    cluster.seconds = lambda job: 10.0
    killed, suspended, _ = cluster.start(30, 2, 2, 2)
    cluster.run(20)
    killed.is_on = False
    suspended.is_suspended = True
    assert killed.client.tasks and suspended.client.tasks
    # That is the time for about 24 jobs of 10 seconds on the two cores that are left, plus a
    # margin.
    cluster.finish(within=24 * 10 / 2 + 30)
    cluster.run(2 * STEP)
    assert suspended.client.tasks == {}
    cluster.bench.jobs._clock_offset += 8 * 86400  # the killed client's deadlines pass
    cluster.run(STEP)
    (note,) = cluster.bench.jobs.first_errors.take()
    assert "at an absent host" in note
    cluster.assert_no_errors_or_retries()
    assert cluster.overview()["backups"] == cluster.backups > 0


def test_backups_of_short_jobs_keep_a_host_busy_between_requests(cluster: Cluster) -> None:
    cluster.seconds = lambda job: 5.0
    off, other = cluster.start(30, 1, 1)
    cluster.run(2 * STEP)
    off.is_on = False
    cluster.run(200, until=lambda: cluster.backups)
    cluster.run(STEP)
    assert len(off.client.tasks) > 4 and len(other.client.tasks) > 2


@pytest.mark.parametrize("has_short_queues", [False, True])
def test_shared_host_always_has_a_job_ready_for_the_cores_that_it_has_given(
    cluster: Cluster, has_short_queues: bool
) -> None:
    cluster.configure(has_short_queues=has_short_queues)
    cluster.seconds = lambda job: 125.0
    (computer,) = cluster.start(12, 4)
    computer.client.share = 0.5
    cluster.run(STEP)
    assert len(computer.client.tasks) == 4, "the other project may keep the cores for long"
    cluster.run(STEP)
    assert len(computer.client.tasks) == 8
    cluster.run(125)
    assert (len(computer.client.tasks), cluster.bench.jobs.tally.done) == (8, 4)
    cluster.finish(within=2 * 125)


def test_no_job_is_queued_beyond_a_short_delay_bound(cluster: Cluster) -> None:
    cluster.seconds = lambda job: 300.0
    (computer,) = cluster.start(10, 1, fpops=300e9, delay_bound=400)
    computer.client.share = 0.5
    cluster.finish(within=10 * (300 + STEP) + STEP)
    cluster.assert_no_errors_or_retries()


def test_jobs_behind_an_endless_one_are_taken_back(cluster: Cluster) -> None:
    """The tasks that are queued behind job 2 on its host must go to the other host."""
    cluster.configure(max_backups=0)
    cluster.seconds = lambda job: math.inf if job == 2 else 5.0
    first, _ = cluster.start(20, 1, 1)
    cluster.run(2 * STEP)
    assert "1_2_0" in first.client.tasks and len(first.client.tasks) > 2
    cluster.run(150)
    assert (cluster.bench.jobs.tally.done, cluster.backups) == (19, 0)
    assert list(first.client.tasks) == ["1_2_0"]
    cluster.assert_no_errors_or_retries()


def test_no_time_is_promised_while_all_hosts_are_off(cluster: Cluster) -> None:
    cluster.seconds = lambda job: 5.0
    computers = cluster.start(30, 1, 1)
    cluster.run(30)
    assert cluster.overview()["time_left"] > 0
    for computer in computers:
        computer.is_on = False
    cluster.run(30)
    overview = cluster.overview()
    assert overview["rate"] > 0 and overview["time_left"] is None and cluster.backups == 0
    computers[0].is_on = True
    cluster.finish(within=150)


def test_single_host_gets_no_backups(cluster: Cluster) -> None:
    cluster.seconds = lambda job: 5.0 if job else 300.0
    cluster.start(4, 4)
    cluster.finish(within=310)
    assert cluster.backups == 0


@pytest.mark.parametrize("reports_progress", [False, True])
def test_very_long_job_gets_backup_unless_it_reports_progress(
    cluster: Cluster, reports_progress: bool
) -> None:
    cluster.seconds = lambda job: 500.0 if job == 11 else 5.0
    cluster.reports_progress = reports_progress
    cluster.start(12, 1, 1, 1)
    cluster.finish(within=530)
    assert cluster.backups == (0 if reports_progress else 1)


def test_job_that_never_ends_has_few_instances(cluster: Cluster) -> None:
    cluster.seconds = lambda job: 5.0 if job else math.inf
    cluster.start(4, 1, 1, 1, 1)
    cluster.run(400)
    assert cluster.backups == 1


def test_backups_are_bounded_across_kills_of_the_server(cluster: Cluster) -> None:
    cluster.configure(max_backups=2)
    computers = cluster.start(1, 1, 1, 1, 1, fpops=60e9)
    for _ in computers:
        cluster.run(
            60,
            until=lambda: any(computer.client.tasks and computer.is_on for computer in computers),
        )
        for computer in computers:
            computer.is_on = not computer.client.tasks
        cluster.bench.reopen()
    assert cluster.backups == 2
    computers[2].is_on = True
    cluster.finish(within=70)
    assert cluster.job(0).workunit.canonical_instance == 2
    cluster.assert_no_errors_or_retries()
