"""Hosts that also work for other projects give their cores by the rules of BOINC's client."""

from dataclasses import replace
from statistics import fmean

import pytest
from pyboinc_simulator.plan.plan import Plan
from pyboinc_simulator.plan.simulation import simulate
from pyboinc_simulator.volunteers.availability import DAY, HOUR, DailyWindow
from simulations.plans import SHARED, durations, for_all_schedulers

from pyboinc.config.faults.distributions import constant


def test_long_job_of_another_project_is_preempted_after_its_time_slice():
    group = replace(SHARED, other_job_hours=constant(100.0))
    assert fmean(durations(group, 1, 60)) < 120, "almost all have had their slice"
    # With a delay bound of four jobs or less, none is queued, so the core is lost after the first.
    slow = durations(group, 2, 10 * HOUR, seeds=3, delay_bound_days=1.5)
    assert slow == pytest.approx([21 * HOUR] * 3, abs=120)


@for_all_schedulers
def test_job_with_a_short_deadline_preempts_at_once(scheduler):
    assert max(durations(SHARED, 1, 60, scheduler, delay_bound_days=1 / 24)) < 120


@pytest.mark.parametrize("scheduler", ["served", "lab"])
def test_queued_jobs_keep_the_core(scheduler):
    first = durations(SHARED, 1, HOUR, scheduler, seeds=5)
    fifth = durations(SHARED, 5, HOUR, scheduler, seeds=5)
    assert [seconds - 4 * HOUR for seconds in fifth] == pytest.approx(first, abs=60)


def test_waiting_job_is_taken_back_also_without_backups():
    groups = (replace(SHARED, count=3), replace(SHARED, count=3, shared=constant(0.0)))
    plan = Plan((), 20, 60, host_groups=groups).with_value("max_backups", 0)
    metrics = simulate(plan, 1).metrics
    assert metrics["days"] * DAY < 600
    assert (metrics["backups"], metrics["extra_cpu"]) == (0, 0)


def test_queued_job_gets_a_core_when_its_host_is_switched_on():
    """The first job arrives just after the other project has taken the core for the whole day."""
    hours = DailyWindow(0.5, opening_hour=0.0)
    group = replace(SHARED, availability=hours, other_job_hours=constant(100.0))
    for seconds in durations(group, 1, 60, seeds=5, start="Monday 12:00"):
        assert 1.5 * DAY < seconds < 1.5 * DAY + HOUR + 120
