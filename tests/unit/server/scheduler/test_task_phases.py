"""Tests that a job's state follows its client's reports, also when outputs do not arrive."""

from __future__ import annotations

from contextlib import closing

import pytest
from servers.timed_cluster import STEP, Cluster

from pyboinc.server.scheduler.files.stalled_uploads import (
    PendingUpload,
    TaskTransfers,
    UploadObstacle,
)
from pyboinc.server.scheduler.protocol.scheduler_request import parse_request
from pyboinc.server.web.page_jobs import JobQueries


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    with closing(cluster.bench.jobs.store):
        yield cluster


def phase_after(cluster, seconds):
    """Return the phase of job 0 on its page, which must agree with the master's counts."""
    cluster.run(seconds)
    counts = cluster.bench.counts()
    overview = cluster.overview()
    assert overview["jobs"]["running"] == counts.running
    assert overview["not_running"] == counts.not_running()
    return JobQueries(cluster.bench.path, 1).describe_job(0)["phase"]


def reasons(cluster):
    return {reason.cause: reason.text for reason in cluster.bench.jobs.store.wait_reasons()}


def test_job_goes_through_the_phases_that_its_client_reports(cluster):
    (computer,) = cluster.start(1, 1)
    assert phase_after(cluster, STEP) == "downloading"
    assert phase_after(cluster, STEP) == "running"
    computer.is_suspended = True
    assert phase_after(cluster, STEP) == "waiting"
    computer.is_suspended = computer.is_connected = False
    assert phase_after(cluster, 120) == "silent"
    computer.is_connected = True
    assert phase_after(cluster, STEP) == "uploading"
    cluster.run(30)
    assert list(reasons(cluster)) == ["upload_interrupted"]
    assert "job 0 on boinc-1" in reasons(cluster)["upload_interrupted"]


@pytest.mark.parametrize("job_seconds", [10, 60])
def test_host_gets_work_with_its_first_request_after_an_outage(cluster, job_seconds):
    cluster.seconds = lambda job: job_seconds
    (computer,) = cluster.start(200, 2)
    cluster.run(100)
    computer.is_connected = False
    cluster.run(300)
    assert not cluster.unfinished(computer)
    computer.is_connected = True
    cluster.run(STEP)
    assert len(cluster.unfinished(computer)) >= 2


def test_output_that_does_not_arrive_gets_a_backup(cluster):
    *blocked, _ = cluster.start(1, 1, 1, 1)
    for computer in blocked:
        computer.can_upload = False
    cluster.run(300, until=lambda: cluster.backups)
    job = JobQueries(cluster.bench.path, 1).describe_job(0)
    assert (job["phase"], job["host"]) == ("uploading", "boinc-1")
    cluster.finish(within=200)


def test_host_with_a_slow_uplink_does_not_hoard_jobs(cluster):
    (computer,) = cluster.start(100, 1)
    computer.can_upload = False
    for _ in range(300):
        cluster.run(STEP)
        cluster.bench.project.held_results.transfers["1_0_0"].received_at = cluster.bench.jobs.now()
    assert len(computer.computed) <= 4
    assert list(reasons(cluster)) == ["busy"]


def test_hosts_stop_computing_what_none_can_deliver(cluster):
    for computer in cluster.start(1, 1, 1, 1, 1):
        computer.can_upload = False
    for _ in range(120):
        cluster.run(STEP)
        for transfers in cluster.bench.project.held_results.transfers.values():
            transfers.announced_at = cluster.bench.jobs.now()
    assert cluster.backups == 1
    cluster.start(100)
    cluster.run(3000)
    assert cluster.bench.project.held_results.count() < 50
    assert "unable to upload" in reasons(cluster)["host_fault"]


def test_task_that_far_outlasts_its_estimate_is_not_taken_for_computed(cluster):
    cluster.seconds = lambda job: 1000
    (computer,) = cluster.start(1, 1, fpops=5e9)
    cluster.run(200)
    computer.computed.add("1_0_0")  # a client no longer lists a task whose remaining time is 0
    assert phase_after(cluster, 60) == "running"


@pytest.mark.parametrize(
    ("announced_at", "received_at", "reconnected_at", "expected"),
    [
        (40, 90, 0, None),
        (40, 0, 0, UploadObstacle.REFUSED),
        (60, 0, 50, UploadObstacle.REFUSED),
        (40, 0, 50, UploadObstacle.INTERRUPTED),
        (0, 0, 35, UploadObstacle.INTERRUPTED),
        (40, 50, 0, UploadObstacle.INTERRUPTED),
        (0, 0, 0, UploadObstacle.NOT_BEGUN),
    ],
)
def test_likely_cause_of_a_missing_output(announced_at, received_at, reconnected_at, expected):
    transfers = TaskTransfers(announced_at=announced_at, received_at=received_at)
    upload = PendingUpload(40, 0, 1, transfers)
    assert upload.obstacle(received_at, reconnected_at, now=100) is expected


@pytest.mark.parametrize(("uploads", "is_barred", "gets_work"), [(2, 0, 0), (3, 0, 1), (3, 1, 0)])
def test_pending_uploads_do_not_stop_work_but_no_new_tasks_does(uploads, is_barred, gets_work):
    names = "".join(f"<name>1_{number}_0</name>" for number in range(uploads))
    request = parse_request(
        f"<scheduler_request><dont_send_work>{is_barred}</dont_send_work>"
        f"<other_results>{names}</other_results><in_progress_results></in_progress_results>"
        "</scheduler_request>".encode()
    )
    assert bool(request.work_seconds) == gets_work


def test_job_taken_from_host_with_suspended_transfers_goes_to_another(cluster: Cluster) -> None:
    cluster.configure(max_backups=0)
    blocked, _ = cluster.start(3, 1, 1)
    blocked.can_upload = False
    cluster.run(600, until=lambda: blocked.computed)
    blocked.can_download = False
    cluster.run(1800)
    assert cluster.bench.jobs.tally.done == 2
    assert sorted(len(cluster.job(number).results) for number in range(3)) == [1, 1, 2]
