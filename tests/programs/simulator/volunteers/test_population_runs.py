"""In a large population, the share of hosts that are on is the same from the start.

The quick tests are in ``test_population.py``.
"""

from __future__ import annotations

import pytest
from pyboinc_simulator.volunteers.hosts_flag import read_hosts
from pyboinc_simulator.volunteers.population import Population


@pytest.mark.parametrize(
    ("availability", "share"),
    [("seti-all-iid", 0.246), ("seti-all-iid@7d", 0.5), ("seti-cluster-x", 0.567), ("0.7", 0.7)],
)
def test_share_of_hosts_that_are_on_is_the_same_from_the_start(availability, share):
    population = Population(read_hosts([f"reference/{availability}:4000"]), seed=1)
    hosts = [computer.availability for computer in population.computers()]
    for hours in (0, 1, 10, 100):
        for host in hosts:
            host.advance_to(hours * 3600.0)
        assert sum(host.is_up for host in hosts) / 4000 == pytest.approx(share, abs=0.025)
