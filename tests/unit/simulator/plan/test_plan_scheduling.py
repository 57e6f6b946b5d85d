"""Simulated batches under PyBOINC's schedulers, compared with the optimum and with BOINC's own.

The scheduler "served" is PyBOINC's own server, and "project" is a BOINC project that follows
PyBOINC's scheduling policy.  "stock" is BOINC with its default settings.  In the names of the
tests, a *policy* is a single setting of the simulation, such as ``buffer_min``.  The metric
"least_days" is a lower bound for the duration of a batch.

The metric "results" counts the instances sent, and "missed" those that missed their deadline.
"extra_cpu" is the processor time beyond what the jobs needed, as a share of that need.
"""

import math
import time
from dataclasses import replace

import pytest
from pyboinc_simulator.plan.plan import Plan
from pyboinc_simulator.plan.simulation import simulate
from simulations.plans import hosts_from_file, simulate_two_hosts

from pyboinc.errors import ConfigurationError

VOLUNTEERS = Plan(("seti-2016-all:60",), jobs=300, job_gflop=2400)
NO_DELAYS = tuple(
    (name, 0.0) for name in ("download_delay", "download_interval", "start_delay", "upload_delay")
)
for_pyboinc_schedulers = pytest.mark.parametrize("scheduler", ["served", "project"])


def simulate_metrics(plan, seed=1, **fields):
    """Simulate *plan* with the given *fields* replaced, and return the run's metrics."""
    return simulate(replace(plan, **fields), seed).metrics


@for_pyboinc_schedulers
@pytest.mark.parametrize("quorum", [1, 2])
def test_batch_ends_near_its_lower_bound(scheduler, quorum):
    with_pyboinc = simulate_metrics(VOLUNTEERS, scheduler=scheduler, quorum=quorum)
    stock = simulate_metrics(VOLUNTEERS, scheduler="stock", quorum=quorum)
    assert with_pyboinc["least_days"] == stock["least_days"]
    assert 1 <= with_pyboinc["days"] / with_pyboinc["least_days"] < 2
    assert stock["days"] > 5 * with_pyboinc["days"]
    assert (with_pyboinc["done"], stock["backups"]) == (300, 0)
    assert with_pyboinc["backups"] > 0
    # Once a job has its result, a BOINC project lets its other running instances (the "losers")
    # finish, so it wastes more time.
    assert with_pyboinc["extra_cpu"] < (0.3 if scheduler == "served" else 0.4), (
        "BOINC lets losers finish"
    )


def test_backups_can_be_switched_off():
    without_backups = simulate_metrics(VOLUNTEERS.with_value("max_backups", 0))
    assert without_backups["backups"] == 0
    assert without_backups["days"] > simulate_metrics(VOLUNTEERS)["days"]


@for_pyboinc_schedulers
def test_single_host_does_no_extra_work(scheduler):
    plan = Plan(("reference:1",), jobs=20, job_gflop=500, policies=NO_DELAYS)
    plan = plan.with_value("request_period", 0).with_value("request_interval", 1)
    metrics = simulate_metrics(plan, scheduler=scheduler)
    assert metrics["least_days"] * 86400 == pytest.approx(2000)
    assert metrics["days"] * 86400 == pytest.approx(2000, abs=20)
    assert (metrics["results"], metrics["extra_cpu"]) == (20, 0)


@for_pyboinc_schedulers
def test_simulation_ends_when_all_hosts_vanish(scheduler, tmp_path):
    hosts = hosts_from_file(
        tmp_path, '[[hosts]]\ncount = 5\npreset = "reference"\nlifetime_days = 0.1'
    )
    metrics = simulate_metrics(Plan(hosts, jobs=200, job_gflop=2400), scheduler=scheduler)
    assert metrics["days"] == metrics["least_days"] == math.inf
    assert metrics["failed"] == 0
    assert metrics["results"] <= metrics["done"] + 2 * 5, "one running and one queued job a host"


@for_pyboinc_schedulers
def test_hosts_that_join_late_get_the_jobs(scheduler, tmp_path):
    hosts = hosts_from_file(
        tmp_path, '[[hosts]]\ncount = 5\npreset = "reference"\njoining_days = 3'
    )
    metrics = simulate_metrics(Plan(hosts, jobs=20, job_gflop=2400), scheduler=scheduler)
    assert metrics["days"] == pytest.approx(metrics["least_days"], rel=0.01)


def test_quorum_that_needs_a_slow_host_is_not_delayed(tmp_path):
    table = '[[hosts]]\ncount = 1\npreset = "reference"\nspeed_gflops = {}\n'
    plan = Plan(hosts_from_file(tmp_path, table.format(1) + table.format(10)), 10, 1000, quorum=2)
    assert simulate_metrics(plan)["days"] * 86400 < 1.2 * 10 * 1000


@for_pyboinc_schedulers
def test_jobs_that_differ_a_hundredfold_cost_bounded_extra_work(scheduler):
    sizes = (0.1,) * 9 + (10.0,)
    metrics = simulate_metrics(
        Plan(("reference:20",), 100, 500, job_sizes=sizes), scheduler=scheduler
    )
    assert metrics["done"] == 100
    assert metrics["extra_cpu"] < 1 / 3, "repeating every long job would double the work"
    assert metrics["least_days"] * 86400 == pytest.approx(1000)


@pytest.mark.parametrize("scheduler", ["served", "stock"])
@pytest.mark.parametrize("files", ["input_bytes", "output_bytes"])
def test_transfers_of_a_host_share_its_bandwidth(files, scheduler, tmp_path):
    table = (
        '[[hosts]]\ncount = 1\npreset = "reference"\ncores = 8\ndownstream = 1e6\nupstream = 1e6'
    )
    plan = Plan(hosts_from_file(tmp_path, table), 40, 50, scheduler=scheduler)
    days = simulate_metrics(plan.with_value(files, 600e6))["days"]
    assert 1 <= days * 86400 / (40 * 600) < 1.25


@pytest.mark.parametrize("scheduler", ["served", "lab", "project"])
def test_slow_hosts_do_not_delay_a_fast_one(scheduler, tmp_path):
    table = '[[hosts]]\npreset = "reference"\ncount = {}\ncores = {}\nspeed_gflops = {}\n'
    hosts = hosts_from_file(tmp_path, table.format(1, 32, 8) + table.format(10, 2, 1))
    assert simulate_metrics(Plan(hosts, 60, 14_400, scheduler=scheduler))["days"] * 24 < 1.2


@pytest.mark.parametrize("scheduler", ["served", "lab"])
def test_slow_hosts_take_waiting_jobs_before_backups(scheduler, tmp_path):
    """Each job needs one instance of ten hours on a slow host, which makes four rounds."""
    table = '[[hosts]]\npreset = "reference"\ncount = {}\ncores = {}\nspeed_gflops = {}\n'
    hosts = hosts_from_file(tmp_path, table.format(1, 16, 5) + table.format(10, 1, 0.5))
    plan = Plan(hosts, 32, 18_000, quorum=2, scheduler=scheduler)
    assert simulate_metrics(plan)["days"] * 24 < 45


def test_client_does_at_most_one_job_a_second(tmp_path):
    hosts = hosts_from_file(tmp_path, '[[hosts]]\npreset = "reference"\ncount = 1\ncores = 32')
    assert 900 < simulate_metrics(Plan(hosts, 900, 5))["days"] * 86400 < 950


def test_instance_that_is_cut_short_wastes_only_what_it_has_computed():
    metrics = simulate_metrics(Plan(("reference:5",), 100, 3000, days=(600 + 70) / 86400))
    assert metrics["wasted"] == pytest.approx(0.07, abs=0.01)


def test_throughput_of_an_unfinished_batch_is_over_the_whole_time(tmp_path):
    table = '[[hosts]]\ncount = 1\npreset = "reference"\nlifetime_days = 1'
    metrics = simulate_metrics(Plan(hosts_from_file(tmp_path, table), 100, 18_000, days=100))
    assert metrics["jobs_per_day"] == metrics["done"] / 100 > 0
    assert metrics["results_per_day"] == metrics["results"] / 100


def test_job_sizes_are_repeated_evenly_in_an_order_that_depends_on_the_seed():
    plan = Plan(("1",), jobs=30, job_sizes=(3.0, 1.0, 2.0))
    assert sorted(plan.draw_job_sizes(1)) == [1.0] * 10 + [2.0] * 10 + [3.0] * 10
    assert plan.draw_job_sizes(1) == plan.draw_job_sizes(1) != plan.draw_job_sizes(2)


def test_policy_that_only_stock_boinc_has_selects_that_scheduler():
    assert VOLUNTEERS.scheduler_name == "project"
    assert VOLUNTEERS.with_value("buffer_min", 60).scheduler_name == "stock"


@pytest.mark.parametrize(
    ("scheduler", "policy"), [("served", "buffer_min"), ("stock", "max_backups"), ("x", "servers")]
)
def test_policy_without_effect_is_refused(scheduler, policy):
    with pytest.raises(ConfigurationError):
        VOLUNTEERS.with_value("scheduler", scheduler).with_value(policy, 1)


@pytest.mark.parametrize(
    ("hosts", "scheduler"),
    [
        ("count = 1", "project"),
        ('count = 1\npreset = "lhc-2024"\nspeed_gflops = 3', "project"),
        ('count = 1\npreset = "reference"', "served"),
        ("count = 1\ncores = 4", "served"),
        ("count = 1\ncores = 4\n[[hosts]]\ncount = 1", "project"),
        ("count = 1\ncores = 4\n[[hosts]]\ncount = 0", "served"),
    ],
)
def test_volunteers_get_a_boinc_project_and_own_computers_a_served_one(hosts, scheduler, tmp_path):
    assert Plan(hosts_from_file(tmp_path, f"[[hosts]]\n{hosts}")).scheduler_name == scheduler


def test_file_that_gives_only_a_speed_describes_unshared_hosts_of_one_core(tmp_path):
    hosts = hosts_from_file(tmp_path, "[[hosts]]\ncount = 100\nspeed_gflops = 4")
    population = Plan(hosts).draw_population(1)
    assert {*population.cores} == {*population.resource_share} == {1}


@pytest.mark.parametrize(
    ("scheduler", "hosts", "cores", "jobs", "seconds", "measured"),
    [
        ("served", 2, 2, 16, 40, 230.9),
        ("lab", 2, 2, 16, 40, 226.7),
        ("project", 2, 2, 16, 40, 258.6),
        ("served", 1, 4, 80, 8, 232.5),
    ],
)
def test_plan_is_near_a_batch_that_was_measured_on_real_clients(
    scheduler, hosts, cores, jobs, seconds, measured, tmp_path
):
    """The clients' delays come from these runs of ``benchmarks/real_batches.py``."""
    table = f'[[hosts]]\ncount = {hosts}\npreset = "reference"\ncores = {cores}'
    plan = Plan(hosts_from_file(tmp_path, table), jobs, 5 * seconds, scheduler=scheduler)
    assert simulate_metrics(plan)["days"] * 86400 == pytest.approx(measured, rel=0.15)


@pytest.mark.parametrize(
    ("start", "hours"), [("Mon 9:00", 0.85), ("tuesday 3:00", 6.4), ("Fri 18:00", 63.4)]
)
def test_office_works_from_monday_to_friday(start, hours):
    plan = Plan(("reference/office:20",), jobs=100, job_gflop=3000).with_value("start", start)
    assert simulate_metrics(plan)["days"] * 24 == pytest.approx(hours, abs=0.3)


@pytest.mark.parametrize("start", ["", "9:00", "Friday", "Fri 24:00", "Fri 5:30 pm", "Frei 9:00"])
def test_start_that_is_no_day_and_time_is_refused(start):
    with pytest.raises(ConfigurationError, match="is not a day of the week and a time"):
        VOLUNTEERS.with_value("start", start)


def test_start_now_is_fixed_when_the_plan_is_made(monkeypatch):
    monkeypatch.setattr(
        time, "localtime", lambda: time.strptime("2026-12-29 07:05", "%Y-%m-%d %H:%M")
    )
    assert VOLUNTEERS.with_value("start", "now").start == "Tuesday 7:05"


@pytest.mark.parametrize("faults", ["error_rate = 0.2", "wrong_rate = 0.2"])
def test_project_abandons_a_job_that_every_host_has_tried(tmp_path, faults):
    run = simulate_two_hosts(tmp_path, faults, "project")
    assert run.lacks_hosts
    assert run.metrics["results"] == 60
    assert 0 < run.metrics["failed"] == 30 - run.metrics["done"]


@pytest.mark.parametrize("scheduler", ["served", "lab"])
def test_own_server_lets_a_host_retry_after_an_error(tmp_path, scheduler):
    run = simulate_two_hosts(tmp_path, "error_rate = 0.2", scheduler)
    assert not run.lacks_hosts
    assert run.metrics["results"] > 60
    assert run.metrics["done"] == 30


@pytest.mark.parametrize(
    ("third_host", "is_awaited"),
    [("daily_hours = 8\nopening_hour = 15", True), ("joining_days = 0.25", False)],
)
def test_project_waits_for_a_host_that_is_off_but_not_for_one_to_join(
    tmp_path, third_host, is_awaited
):
    more_hosts = f'[[hosts]]\ncount = 1\npreset = "reference"\n{third_host}'
    run = simulate_two_hosts(tmp_path, "error_rate = 0.1", "project", more_hosts)
    assert (run.metrics["days"] > 0.25) == is_awaited


def test_bandwidth_of_the_server_may_have_a_unit():
    assert VOLUNTEERS.with_value("bandwidth", "8 Mbit/s").server_policies().bandwidth == 1e6
