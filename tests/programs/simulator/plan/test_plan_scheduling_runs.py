"""Simulated batches under PyBOINC's schedulers, compared with the optimum and with BOINC's own.

The quick tests are in ``test_plan_scheduling.py``.
"""

import math

import pytest
from pyboinc_simulator.plan.plan import Plan
from pyboinc_simulator.plan.simulation import simulate


def write_hosts_file(tmp_path, text):
    """Write *text* to a TOML file, and return it as the ``hosts`` of a plan."""
    (tmp_path / "hosts.toml").write_text(text)
    return (str(tmp_path / "hosts.toml"),)


def simulate_two_hosts(tmp_path, faults, scheduler, more_hosts=""):
    text = f'[[hosts]]\ncount = 2\npreset = "reference"\n{faults}\n{more_hosts}'
    plan = Plan(write_hosts_file(tmp_path, text), 30, 300, quorum=2, scheduler=scheduler)
    return simulate(plan, 1)


@pytest.mark.parametrize("scheduler", ["served", "lab"])
def test_own_server_waits_for_a_new_host_when_outputs_disagree(tmp_path, scheduler):
    run = simulate_two_hosts(tmp_path, "wrong_rate = 0.2", scheduler)
    assert run.lacks_hosts
    assert (run.metrics["results"], run.metrics["days"]) == (60, math.inf)
    assert 0 < run.metrics["unfinished"] == 30 - run.metrics["done"]

    late_hosts = '[[hosts]]\ncount = 2\npreset = "reference"\njoining_days = 1'
    run = simulate_two_hosts(tmp_path, "wrong_rate = 0.2", scheduler, late_hosts)
    assert not run.lacks_hosts
    assert run.metrics["done"] == 30
    assert 1 < run.metrics["days"] < 1.1
