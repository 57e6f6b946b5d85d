"""Shortcuts for simulating plans: batches on given hosts, without a program."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from pyboinc_simulator.plan.plan import Plan
from pyboinc_simulator.plan.simulation import simulate
from pyboinc_simulator.volunteers.availability import DAY
from pyboinc_simulator.volunteers.population import HostGroup

from pyboinc import cli
from pyboinc.config.faults.distributions import constant


def write_hosts_file(directory: Path, text: str) -> str:
    """Write *text* to a TOML file, and return its path as a value for ``--hosts``."""
    path = directory / "hosts.toml"
    path.write_text(text)
    return str(path)


def hosts_from_file(directory: Path, text: str) -> tuple[str]:
    """Write *text* to a TOML file, and return it as the ``hosts`` of a plan."""
    return (write_hosts_file(directory, text),)


def simulate_two_hosts(tmp_path, faults, scheduler, more_hosts=""):
    text = f'[[hosts]]\ncount = 2\npreset = "reference"\n{faults}\n{more_hosts}'
    plan = Plan(hosts_from_file(tmp_path, text), 30, 300, quorum=2, scheduler=scheduler)
    return simulate(plan, 1)


SHARED = HostGroup(count=1, speed_gflops=constant(1.0), shared=constant(1.0))


for_all_schedulers = pytest.mark.parametrize("scheduler", ["served", "lab", "project", "stock"])


def durations(group, jobs, seconds, scheduler="served", seeds=40, **fields):
    """Return how many seconds the batch takes with each seed."""
    plan = Plan((), jobs, seconds, host_groups=(group,), scheduler=scheduler, **fields)
    plan = plan.with_value("report_delay", 0)
    if scheduler == "stock":  # its first request comes before the jobs exist
        plan = plan.with_value("backoff_min", 1)
    return [simulate(plan, seed).metrics["days"] * DAY for seed in range(seeds)]


def run_plan(*words: object) -> Result:
    return CliRunner().invoke(cli.main, ["plan", "--processes", "1", *map(str, words)])
