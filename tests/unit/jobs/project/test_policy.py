"""Tests of the scheduling policy: how many instances a host may hold, and who gets a backup.

The positional arguments that the tests use most are::

    holding_limit(cores, job_seconds, backlog)
    Backlog(unsent, cores, job_seconds)
    Running(job_seconds, started_at)
    HostLoad(key, cores, held, job_seconds)
    OpenJob(key, needed, running, backups, unsuitable)

``job_seconds`` is the time that one core needs for a typical job.  A ``Backlog`` describes the
unsent instances and all hosts together.  ``held`` is the number of instances that a host has.  An
``OpenJob`` still needs ``needed`` successes, and must not go to the ``unsuitable`` hosts.  A host's
*queue* is what it holds beyond one instance per core.
"""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.jobs import project
from pyboinc.jobs.project.job_times import JobSize
from pyboinc.jobs.project.policy import (
    QUEUE_SECONDS,
    Backlog,
    HostLoad,
    OpenJob,
    Running,
    add_backup,
    first_holding_limit,
    holding_limit,
    plan_backups,
    prefetch_limit,
    project_holding_limit,
    short_holding_limit,
    successes_needed,
)

IDLE = HostLoad("idle", cores=1, held=0, job_seconds=100.0)


def backup_hosts(
    running, now, hosts=(IDLE,), needed=1, earlier_backups=0, unsuitable=(), **options
):
    """Return the hosts that get a backup of one job, whose instances are *running*."""
    job = OpenJob("job", needed, running, earlier_backups, unsuitable)
    return [
        backup.host for backup in plan_backups([job], hosts, now, start_seconds=10.0, **options)
    ]


def test_host_holds_one_long_job_per_core():
    assert holding_limit(4, 3600.0, Backlog(10_000, 40, 3600.0)) == 4


def test_host_queues_short_jobs_by_their_seconds():
    assert holding_limit(4, 1.0, Backlog(1_000_000, 40, 1.0)) == 4 + 4 * QUEUE_SECONDS


def test_core_has_one_queued_job_until_the_batch_nears_its_end():
    limits = [holding_limit(4, 600.0, Backlog(unsent, 40, 600.0)) for unsent in (1000, 120, 119)]
    assert limits == [8, 8, 4]


@pytest.mark.parametrize(("delay_bound", "limit"), [(2400.0, 8), (2399.0, 4)])
def test_no_job_is_queued_where_it_could_miss_its_deadline(delay_bound, limit):
    backlog = Backlog(1000, 40, 600.0, delay_bound=delay_bound)
    assert holding_limit(4, 600.0, backlog) == limit
    assert holding_limit(4, 600.0, backlog, kept_cores=4) == limit


@pytest.mark.parametrize(("days", "limit"), [(7, 8), (1, 4)])
def test_job_of_unknown_length_is_queued_only_under_a_long_delay_bound(days, limit):
    backlog = Backlog(1000, 40, 3600.0, delay_bound=days * 86400.0, is_measured=False)
    assert first_holding_limit(4, backlog, kept_cores=4) == limit
    assert holding_limit(4, 900.0, backlog._replace(job_seconds=900.0)) == limit


def test_shared_host_gets_a_queued_job_for_each_core_that_it_has_given():
    backlog = Backlog(4, 4, 3600.0)
    assert [holding_limit(4, 3600.0, backlog, kept) for kept in (0, 1, 4)] == [4, 5, 8]
    assert short_holding_limit(4, 3600.0, backlog, held=4, kept_cores=3) == 7
    assert holding_limit(4, 3 * 3600.0, Backlog(8, 4, 3600.0), 4) == 4, "it would end last"


def test_queue_shrinks_to_nothing_at_the_end():
    limits = [holding_limit(4, 1.0, Backlog(unsent, 40, 1.0)) for unsent in (4000, 400, 40, 4)]
    assert limits == [204, 24, 6, 4]


def test_queue_is_not_halved_below_the_time_to_the_next_request():
    """A queue normally covers half of the batch's remaining time.

    If the host could not get more work that soon, it covers up to all of that time.
    """
    assert holding_limit(4, 1.0, Backlog(40, 40, 1.0, request_seconds=5.0)) == 4 + 4
    assert holding_limit(4, 1.0, Backlog(4000, 40, 1.0, request_seconds=5.0)) == 204


def test_last_jobs_are_kept_from_a_slow_host_only_while_others_take_them():
    assert holding_limit(1, 1000.0, Backlog(1000, 10, 100.0)) == 1
    assert holding_limit(1, 1000.0, Backlog(5, 10, 100.0)) == 0
    assert holding_limit(1, 1000.0, Backlog(5, 10, 100.0, stalled_seconds=100.0)) == 1


@given(st.integers(1, 256), st.floats(1e-3, 1e7), st.integers(1, 10**7))
def test_only_host_always_gets_work_for_all_its_cores(cores, seconds, unsent):
    assert holding_limit(cores, seconds, Backlog(unsent, cores, seconds)) >= cores


@pytest.mark.parametrize("now", [0.0, 50.0, 100.0, 200.0])
def test_job_that_is_on_time_or_somewhat_late_gets_no_backup(now):
    assert backup_hosts([Running(100.0, 0.0)], now) == []


def test_job_on_a_silent_host_gets_a_backup():
    assert backup_hosts([Running(100.0, 0.0, silent_since=50.0)], 55.0) == []
    assert backup_hosts([Running(100.0, 0.0, silent_since=50.0)], 70.0) == ["idle"]


def test_job_on_a_slow_host_gets_a_backup():
    assert backup_hosts([Running(1000.0, 0.0)], 1.0) == ["idle"]


def test_job_that_waits_in_a_queue_gets_a_backup():
    assert backup_hosts([Running(100.0, started_at=200.0)], 0.0) == ["idle"]


def test_long_job_that_reports_progress_gets_no_backup():
    assert backup_hosts([Running(100.0, 0.0)], 5000.0) == ["idle"]
    assert backup_hosts([Running(100.0, 0.0, fraction_done=0.1)], 5000.0) == []


@pytest.mark.parametrize("now", [400.0, 1e4, 1e7])
def test_job_that_never_ends_gets_only_one_backup(now):
    assert backup_hosts([Running(100.0, 0.0), Running(100.0, 300.0)], now, earlier_backups=1) == []


def test_few_cores_repeat_jobs_that_may_just_be_long():
    """Only a tenth of the 20 cores may back up jobs that are overdue on hosts that still work."""
    hosts = [HostLoad("busy", 10, 10, 100.0), HostLoad("idle", 10, 0, 100.0)]
    jobs = [OpenJob(number, 1, [Running(100.0, 0.0)], 0, ()) for number in range(10)]
    assert len(plan_backups(jobs, hosts, 1000.0, start_seconds=0.0)) == 2
    jobs[0].running.append(Running(100.0, 1000.0))
    assert len(plan_backups(jobs, hosts, 1000.0, start_seconds=0.0)) == 1


def test_instance_that_takes_longer_than_any_job_has_gets_a_backup():
    running = [Running(100.0, 0.0)]
    assert backup_hosts(running, 115.0, largest_size=1.0) == [], "its report may be on the way"
    assert backup_hosts(running, 125.0, largest_size=1.0) == ["idle"]
    assert backup_hosts(running, 125.0, largest_size=2.0) == []
    assert backup_hosts([Running(100.0, 0.0, fraction_done=0.5)], 125.0, largest_size=1.0) == []


def test_job_whose_backup_takes_as_long_is_large_and_gets_no_further_one():
    running = [Running(100.0, 0.0), Running(100.0, 125.0)]
    for now in range(125, 2000, 5):
        assert backup_hosts(running, now, earlier_backups=1, largest_size=1.0) == []


def test_one_fast_host_causes_backups_only_if_it_is_sure_to_get_them():
    hosts = [HostLoad("fast", 1, 0, 60.0), HostLoad("ordinary", 50, 0, 100.0)]
    assert backup_hosts([Running(100.0, 0.0)], 1.0, hosts) == []
    assert backup_hosts([Running(100.0, 0.0)], 1.0, hosts, chooses_host=True) == ["fast"]


def test_backup_goes_to_a_shared_host_last():
    shared = HostLoad("shared", 1, 0, 50.0, is_shared=True)
    assert backup_hosts([Running(1000.0, 0.0)], 1.0, [shared, IDLE]) == ["idle"]
    assert backup_hosts([Running(1000.0, 0.0)], 1.0, [shared]) == ["shared"]


@pytest.mark.parametrize(
    ("others", "has_straggler", "hedges"),
    [(3, True, 4), (24, True, 10), (25, True, 0), (3, False, 0)],
)
def test_last_jobs_are_hedged_once_a_host_has_failed(others, has_straggler, hedges):
    """Of 100 cores, at most 10 hedge, and only when at most 25 jobs are left."""
    hosts = [HostLoad(number, 1, 0, 100.0) for number in range(100)]
    jobs = [OpenJob(number, 1, [Running(100.0, 100.0)], 0, ()) for number in range(others + 1)]
    if has_straggler:
        jobs[0].running.append(Running(100.0, 0.0, silent_since=10.0))
    backups = plan_backups(jobs, hosts, 100.0, start_seconds=0.0)
    assert len(backups) == len({job for job, _ in backups}) == hedges


def test_job_has_at_most_two_hedges():
    hosts = [HostLoad(number, 1, 0, 100.0) for number in range(100)]
    job = OpenJob("job", 1, [Running(100.0, 0.0, silent_since=10.0)], 0, ())
    while plan_backups([job], hosts, 100.0, start_seconds=0.0):
        job.running.append(Running(100.0, 100.0))
    assert len(job.running) == 1 + 1 + 2


def test_quorum_needs_every_instance():
    running = [Running(100.0, 0.0), Running(1000.0, 0.0)]
    assert backup_hosts(running, 1.0, needed=1) == []
    assert backup_hosts(running, 1.0, needed=2) == ["idle"]


def test_fastest_suitable_host_gets_the_backup():
    hosts = [IDLE, HostLoad("fast", 1, 0, 50.0), HostLoad("busy", 1, 1, 10.0)]
    assert backup_hosts([Running(1000.0, 0.0)], 1.0, hosts) == ["fast"]
    assert backup_hosts([Running(1000.0, 0.0)], 1.0, hosts, unsuitable={"fast"}) == ["idle"]
    assert backup_hosts([Running(1000.0, 0.0)], 1.0, hosts, unsuitable={"fast", "idle"}) == []
    assert backup_hosts([Running(1000.0, 0.0)], 1.0, hosts[2:]) == []


def test_one_idle_core_backs_up_the_job_that_would_finish_last():
    jobs = [OpenJob(seconds, 1, [Running(seconds, 0.0)], 0, ()) for seconds in (1e3, 1e5, 1e4)]
    assert plan_backups(jobs, [IDLE], 1.0, start_seconds=0.0) == [(1e5, "idle")]


def test_max_backups_limits_each_job():
    assert backup_hosts([Running(1000.0, 0.0)], 1.0, max_backups=0) == []
    assert backup_hosts([Running(1000.0, 0.0)], 1.0, earlier_backups=2, max_backups=2) == []


def test_job_size_replaces_the_guess_by_the_mean():
    """``JobSize`` estimates the work per job, starting from a guess."""
    size = JobSize(1e6)
    for work in (1.0, 2.0, 6.0):
        size.record(work)
    assert size.work == pytest.approx(3.0)


def test_largest_job_is_unknown_until_ten_have_finished():
    size = JobSize(1.0)
    for _ in range(9):
        size.record(1.0)
    assert size.largest_size == math.inf
    size.record(11.0)
    assert size.largest_size == pytest.approx(5.5)


def job_with_backup():
    """Return the rows of a job that allows no retry, sent to "first" and backed up on "second"."""
    workunit, results, _ = project.settle(project.create_workunit(1, "job", 0.0), (), 0.0)
    workunit, results = project.send(workunit, results, 0, "first", 1.0)
    return project.send(*add_backup(workunit, results), 1, "second", 2.0)


def apply_reports(rows, *reports):
    """Apply *reports* to the rows; return the workunit, its results and what was delivered."""
    delivered = []
    for report in reports:
        *rows, assimilations = project.settle(*project.report(*rows, report, 3.0)[:2], 3.0)
        delivered += assimilations
    return *rows, delivered


def test_failed_backup_neither_fails_the_job_nor_is_replaced():
    workunit, results, delivered = apply_reports(job_with_backup(), project.Report.error(1))
    assert (workunit.finished, len(results), delivered) == (False, 2, [])
    assert successes_needed(workunit, results) == 1


def test_first_result_is_delivered_once_and_both_hosts_get_credit():
    reports = project.Report.success(1, b"42"), project.Report.success(0, b"42")
    workunit, results, delivered = apply_reports(job_with_backup(), *reports)
    assert delivered == [(1, b"42", 0)]  # the instance, its output, and the error mask
    assert [row.credited for row in results] == [True, True]
    assert not workunit.error_mask


@pytest.mark.parametrize(
    ("job_seconds", "unsent", "held", "limit"),
    [(2.0, 18, 6, 8), (2.0, 6, 18, 8), (2.0, 1, 0, 2), (2.0, 9000, 0, 22), (60.0, 9000, 0, 2)],
)
def test_lab_host_gets_its_share_at_once_but_no_long_queue(
    job_seconds: float, unsent: int, held: int, limit: int
) -> None:
    """A lab keeps queues short, because other users' jobs must wait behind them.

    The host has 2 of the 6 cores, so its share is a third of the *unsent* and *held* instances.
    """
    assert short_holding_limit(2, job_seconds, Backlog(unsent, 6, job_seconds), held) == limit
    assert short_holding_limit(2, 1e6, Backlog(unsent, 6, job_seconds), held) == 0


@pytest.mark.parametrize(
    ("job_seconds", "seconds_left", "backlog", "limit"),
    [
        pytest.param(60, [50, 40], Backlog(10, 2, 60), 2, id="no core is about to be idle"),
        pytest.param(60, [50, 9], Backlog(10, 2, 60), 3, id="one is"),
        pytest.param(60, [50, 9, 60], Backlog(10, 2, 60), 3, id="its next job is there"),
        pytest.param(5, [], Backlog(100, 2, 5), 6, id="short jobs"),
        pytest.param(5, [], Backlog(100, 2, 5, is_measured=False), 4, id="their time is a guess"),
        pytest.param(5, [], Backlog(9, 6, 5), 3, id="only its share"),
        pytest.param(60, [1, 1], Backlog(2, 4, 60), 2, id="another host has idle cores"),
        pytest.param(200, [1, 1], Backlog(1, 2, 20), 0, id="too slow for the last job"),
        pytest.param(3600, [1, 1], Backlog(10, 2, 3600), 0, id="long jobs"),
    ],
)
def test_core_gets_its_next_job_before_it_is_idle(job_seconds, seconds_left, backlog, limit):
    assert prefetch_limit(2, job_seconds, backlog, len(seconds_left), seconds_left) == limit


@pytest.mark.parametrize(
    ("unsent", "job_seconds", "limit"), [(32, 3, 5), (3200, 3, 41), (32, 3600, 1)]
)
def test_project_lets_a_core_hold_seconds_of_work(unsent, job_seconds, limit):
    assert project_holding_limit(Backlog(unsent, 8, job_seconds), held=8) == limit
