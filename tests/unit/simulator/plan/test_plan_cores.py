"""Plans for jobs that need several cores or large files.

The metric "least_days" is a lower bound for the duration of a batch, and "data_load" is the share
of the time in which the data server was busy.
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any

import pytest
from pyboinc_simulator.plan.metrics import Summary
from pyboinc_simulator.plan.plan import Plan
from pyboinc_simulator.plan.simulation import simulate
from pyboinc_simulator.volunteers.availability import DAY
from pyboinc_simulator.volunteers.population import HostGroup
from pyboinc_simulator.world.policy_server import PolicyServer
from pyboinc_simulator.world.schedulers import SCHEDULERS
from runs.cli_apps import run_cli

from pyboinc.config.faults.distributions import constant

for_all_schedulers = pytest.mark.parametrize("scheduler", SCHEDULERS)


def plan_on(*host_cores: int, **fields: Any) -> Plan:
    """Return a plan for hosts that never fail, and whose cores do 1 GFLOPS each."""
    groups = (HostGroup(1, constant(1.0), constant(cores)) for cores in host_cores)
    return Plan((), host_groups=tuple(groups), **fields)


@for_all_schedulers
def test_job_runs_on_its_cores_and_only_on_hosts_that_have_them(scheduler: str) -> None:
    """The host with seven cores runs two jobs at once, each for 1,000 s, and the other one none."""
    plan = plan_on(2, 7, jobs=8, job_gflop=3_000, cores=3, scheduler=scheduler)
    metrics = simulate(plan.with_value("report_delay", 0), 1).metrics
    assert metrics["least_days"] * DAY == pytest.approx(4_000)
    assert 4_000 < metrics["days"] * DAY < 5_000
    assert (metrics["done"], metrics["wasted"]) == (8, 0)


@pytest.mark.parametrize("scheduler", ["served", "lab", "project"])
@pytest.mark.parametrize(("host_cores", "has_queue"), [(4, True), (5, False)])
def test_host_queues_jobs_with_several_cores_only_if_they_fill_it(
    scheduler: str, host_cores: int, has_queue: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    held = []
    assign = PolicyServer.assign

    def assign_and_count(server: PolicyServer, client: Any, *arguments: Any) -> Any:
        tasks = assign(server, client, *arguments)
        held.append(client.held)
        return tasks

    monkeypatch.setattr(PolicyServer, "assign", assign_and_count)
    simulate(plan_on(host_cores, jobs=60, job_gflop=10, cores=2, scheduler=scheduler), 1)
    assert (max(held) > 2) == has_queue


def test_plan_is_refused_if_no_host_has_the_cores() -> None:
    result = run_cli("plan", "--hosts=reference:3", "--cores=4")
    assert result.exit_code == 2
    assert "none of 3 hosts can run a job with 4 cores" in result.stderr


@for_all_schedulers
def test_run_whose_hosts_happen_to_be_too_small_ends_and_says_so(scheduler: str) -> None:
    run = simulate(plan_on(1, 2, jobs=3, cores=4, scheduler=scheduler), 1)
    assert (run.metrics["days"], run.metrics["unfinished"]) == (math.inf, 3)
    assert "no host has enough cores" in str(Summary((run,)).describe_lack_of_hosts())


def test_cores_can_be_swept() -> None:
    flags = "--jobs=20", "--hosts=einstein-2016:10", "--seeds=1", "--processes=1"
    result = run_cli("plan", *flags, "--sweep=cores=1,2")
    assert result.exit_code == 0
    assert "\ncores=2 " in result.stdout


def test_minutes_of_a_job_count_the_cores_that_it_has_here(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyboinc.cli.plan.planning.count_cores", lambda: 2)
    monkeypatch.setattr("pyboinc.cli.plan.planning.measure_gflops", lambda: 5.0)
    flags = "--jobs=2", "--hosts=lhc-2024:5", "--seeds=1", "--processes=1"
    result = run_cli("plan", *flags, "--job-minutes=1", "--cores=4")
    assert result.stdout.startswith("2 jobs of 600 GFLOP with 4 cores each")
    assert "use 4 cores fully" in result.stdout


@for_all_schedulers
def test_each_host_downloads_large_files_once_before_its_first_job(scheduler: str) -> None:
    plan = plan_on(2, jobs=6, job_gflop=100, scheduler=scheduler)
    plan = plan.with_value("bandwidth", 1e6).with_value("report_delay", 0)
    without, with_files = (
        simulate(replace(plan, large_file_bytes=size), 1).metrics["days"] * DAY for size in (0, 5e8)
    )
    assert with_files - without == pytest.approx(500, abs=30)
