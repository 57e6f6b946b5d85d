"""Tests how a served project distributes jobs and backups, with fake clients in simulated time.

Instances have names such as ``1_0_1``: batch 1, job 0, instance 1.  When a job has a backup, the
instance that does not finish first is the *loser*.  A *task* is an instance that a client holds,
and ``job.results`` are a job's instances.  An instance is *credited* if its host is rewarded for
the work.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path

import pytest
from job_hosts.fake_client import element_text, names_in_reply
from servers.served_bench import output
from servers.timed_cluster import STEP, Cluster, Computer, checked_cluster

from pyboinc import config
from pyboinc.backends import Counts
from pyboinc.config.limits import MIN_ESTIMATED_FPOPS, Limits, estimate_fpops
from pyboinc.jobs.backend_api.pace import BatchProgress, counts_text
from pyboinc.jobs.project.policy import DEFAULT_MAX_BACKUPS
from pyboinc.server.batch.job_maker import limits_of_unfinished_jobs
from pyboinc.server.batch_database import running_progress
from pyboinc.server.batch_database.records import InstanceExecution, workunit_id


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    yield from checked_cluster(tmp_path)


def start_backup_race(cluster: Cluster) -> tuple[Computer, Computer]:
    """Start a batch whose job 0 is at a computer that is off, and wait for its backup."""
    off, other = cluster.start(2, 1, 1)
    cluster.run(STEP)
    off.is_on = False
    cluster.run(200, until=lambda: cluster.backups)
    assert (list(off.client.tasks), list(other.client.tasks)) == (["1_0_0"], ["1_0_1"])
    return off, other


def test_default_of_max_backups_is_that_of_the_scheduling_policy(tmp_path: Path) -> None:
    assert config.load(tmp_path, environ={}).max_backups == DEFAULT_MAX_BACKUPS


@pytest.mark.parametrize(("benchmark", "backups"), [("5e8", 4), ("1e9", 0)])
def test_host_is_judged_by_its_benchmark_until_it_has_finished_a_job(
    cluster: Cluster, benchmark: str, backups: int
) -> None:
    """A client without a benchmark reports 1e9, and its jobs may then just be long."""
    cluster.seconds = lambda job: 100.0
    fast, slow = cluster.start(8, 4, 4)
    slow.slowness = 8.0
    fast.client.flops = "4e9"
    slow.client.flops = benchmark
    cluster.run(100 + 3 * STEP)
    assert cluster.backups == backups


def test_suspended_client_gets_nothing_until_it_resumes(cluster: Cluster) -> None:
    (computer,) = cluster.start(3, 1)
    computer.is_suspended = True
    cluster.run(30)
    assert computer.client.tasks == {}
    computer.is_suspended = False
    cluster.run(STEP)
    assert len(computer.client.tasks) == 1


def test_host_holds_only_as_many_jobs_as_its_preferences_let_it_run(cluster: Cluster) -> None:
    (computer,) = cluster.start(20, 8)
    preferences = "<global_preferences><max_ncpus_pct>50</max_ncpus_pct></global_preferences>"
    computer.client.more = f"<working_global_preferences>{preferences}</working_global_preferences>"
    computer.client.ask()
    assert len(computer.client.tasks) == 4


def test_loser_is_aborted_and_credited(cluster: Cluster) -> None:
    off, _ = start_backup_race(cluster)
    cluster.finish(within=70)
    assert names_in_reply(cluster.ask(off), "result_abort") == ["1_0_0"]
    cluster.ask(off)
    assert [result.credited for result in cluster.job(0).results] == [True, True]
    cluster.assert_no_errors_or_retries()


@pytest.mark.parametrize("is_restarted", [False, True])
def test_late_output_that_differs_is_credited_and_not_delivered(
    cluster: Cluster, is_restarted: bool
) -> None:
    off, _ = start_backup_race(cluster)
    cluster.finish(within=70)
    (cluster.bench.path / "new/1_0.out").rename(cluster.bench.path / "old/1_0.out")
    if is_restarted:
        cluster.bench.reopen()
    off.client.finish("1_0_0", output("another random number"))
    cluster.ask(off)
    assert [result.credited for result in cluster.job(0).results] == [True, True]
    assert not (cluster.bench.path / "new/1_0.out").exists()
    cluster.assert_no_errors_or_retries()


def test_failure_of_a_loser_is_no_error(cluster: Cluster) -> None:
    off, _ = start_backup_race(cluster)
    cluster.finish(within=70)
    off.client.fail("1_0_0")
    cluster.ask(off)
    cluster.assert_no_errors_or_retries()


def test_backup_does_not_change_the_users_limits(cluster: Cluster) -> None:
    start_backup_race(cluster)
    job_id = workunit_id(1, 0)
    stored = limits_of_unfinished_jobs(cluster.bench.jobs.store, range(job_id, job_id + 1))
    assert stored == {job_id: Limits().asdict()}


def test_failed_backups_do_not_fail_their_job(cluster: Cluster) -> None:
    off, *others = cluster.start(1, 1, 1, 1, 1, max_errors=1, fpops=60e9)
    cluster.run(STEP)
    off.is_on = False
    for computer in others:
        cluster.run(100, until=lambda computer=computer: computer.client.tasks)
        computer.client.fail(*computer.client.tasks)
    off.is_on = True
    cluster.finish(within=70)
    assert cluster.backups == 3


def test_backup_goes_to_the_host_that_has_answered_quickly(cluster: Cluster) -> None:
    off, slow, fast = cluster.start(3, 1, 1, 1)
    cluster.seconds = lambda job: 60.0 if job else 200.0
    slow.slowness = 2.0
    cluster.run(130)
    off.is_on = False
    cluster.run(200, until=lambda: cluster.backups)
    assert (list(slow.client.tasks), list(fast.client.tasks)) == ([], ["1_0_1"])


def test_quorum_needs_different_hosts_despite_backups(cluster: Cluster) -> None:
    off, _, late = cluster.start(1, 1, 4, 1, quorum=2)
    late.is_on = False
    cluster.run(STEP)
    off.is_on = False
    cluster.run(300)
    assert (cluster.backups, cluster.bench.jobs.tally.done) == (0, 0)
    late.is_on = True
    cluster.finish(within=70)


def test_max_backups_0_makes_no_backup(cluster: Cluster) -> None:
    cluster.configure(max_backups=0)
    off, _ = cluster.start(2, 1, 1)
    cluster.run(STEP)
    off.is_on = False
    cluster.run(300)
    assert (cluster.backups, cluster.bench.jobs.tally.done) == (0, 1)


def test_job_that_sends_trickles_is_not_duplicated_until_it_stops(cluster: Cluster) -> None:
    cluster.seconds = lambda job: 5.0 if job else math.inf
    first, _ = cluster.start(2, 1, 1)
    for time in range(20):
        cluster.run(STEP)
        first.client.trickles[time] = "1_0_0", "alive"
    assert cluster.backups == 0
    cluster.run(150)
    assert cluster.backups == 1


def test_idle_emulated_worker_gets_backup_of_a_clients_job(cluster: Cluster) -> None:
    cluster.configure(workers=1)
    (off,) = cluster.start(1, 1, fpops=60e9)
    cluster.run(STEP)
    off.is_on = False
    cluster.run(60)
    for _ in range(2):
        cluster.bench.work.review(idle_workers=1)
    jobs = cluster.bench.jobs
    job, result = jobs.unsent.take(for_client=False)
    jobs.send(job, result.instance, "host-1", InstanceExecution())
    assert (job.count_backups(), job.count_retries()) == (1, 0)
    jobs.withdraw(job.workunit.id, result.instance)
    jobs.commit()


def test_estimate_comes_from_measured_time_and_does_not_limit_run_time(cluster: Cluster) -> None:
    (computer,) = cluster.start(3, 1, delay_bound=100)
    cluster.run(65)
    assert set(computer.estimates.values()) == {50}, "at most half of the delay bound"
    cluster.bench.reopen()
    cluster.bench.create(fpops=Limits().fpops, priority=1)
    answer = cluster.bench.client(cpid="f" * 32).ask()
    assert float(element_text(answer, "rsc_fpops_est")) == 60e9
    assert float(element_text(answer, "rsc_fpops_bound")) >= Limits().delay_bound * 1e9


def test_backups_and_capacity_are_sent_and_shown() -> None:
    counts = Counts(9, 1, 2, 3, 3, retries=1, backups=2, capacity=0.5)
    assert Counts.from_message(counts.to_message()) == counts
    assert counts_text(counts, 6).endswith("1 retry, 2 backups")
    assert BatchProgress(counts, 6, rate=3.0, elapsed=1.0).time_left == 6.0


def test_user_is_told_once_if_the_only_hosts_are_suspended(cluster: Cluster) -> None:
    notes = cluster.bench.jobs.first_errors
    first, second = cluster.start(4, 1, 1)
    cluster.run(STEP)
    first.is_suspended = True
    cluster.run(30)
    assert notes == []
    second.is_suspended = True
    cluster.run(60)
    assert ["4 jobs wait: all 2 hosts are suspended" in note for note in notes] == [True]


def test_estimated_jobs_of_shrinking_size_leave_no_core_idle(cluster):
    sizes = [60.0, 60.0, 30.0, 30.0, 15.0, 15.0, 15.0, 15.0]
    cluster.seconds = sizes.__getitem__
    for seconds in sizes:
        cluster.bench.create(fpops=estimate_fpops(seconds, Limits().delay_bound))
    (computer,) = cluster.start(0, 2)
    cluster.run(40)
    assert len(cluster.unfinished(computer)) == 2, "the next jobs can still go to any host"
    cluster.run(20)
    assert len(cluster.unfinished(computer)) == 4


def test_job_that_waits_at_a_host_is_not_running(cluster):
    cluster.start(12, 2, fpops=MIN_ESTIMATED_FPOPS)
    cluster.run(2 * STEP)
    bench = cluster.bench
    assert bench.project.held_results.count() == 4
    assert bench.counts().running == 2
    sent = running_progress.sent_instances(bench.jobs.store, bench.jobs.batch, "")
    assert running_progress.counts_of(bench.jobs.tally, sent).running == 2


def test_job_taken_back_does_not_return_to_its_busy_host(cluster: Cluster) -> None:
    cluster.seconds = lambda job: 3600.0 if job == 0 else 5.0
    busy, _ = cluster.start(100, 1, 1)
    cluster.run(60, until=lambda: len(busy.client.tasks) > 1)
    sequence = int(list(busy.client.tasks)[-1].split("_")[1])
    assert sequence > 0
    job = cluster.bench.jobs.job(cluster.job(sequence).workunit.id)
    (queued,) = job.results
    cluster.bench.jobs.take_back(job, queued)
    cluster.bench.project.held_results.remove(queued)
    project = cluster.bench.project
    eligibility = cluster.bench.work.by_processor[job.details.processor].eligibility
    for host in project.registry.all_hosts():
        version = project.catalogue.version_for((host.platform,), host)
        assert eligibility.is_suitable(host, version, job) == (host.name != queued.host)
