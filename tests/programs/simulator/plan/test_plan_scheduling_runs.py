"""In a simulated batch, PyBOINC's server waits for a new host if outputs disagree.

The quick tests are in ``test_plan_scheduling.py``.
"""

import math

import pytest
from simulations.plans import simulate_two_hosts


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
