"""Changes to the simulation engine, such as optimizations, must not change what it simulates.

``scenarios.py`` generates small random simulations, and logs their events in a *trace*.  These
numbered simulations are the *scenarios* here.  The digests of their traces are recorded in
tests/data/simulator_traces.txt.
"""

from __future__ import annotations

import pytest
from pyboinc_simulator.world.policies import Policies
from simulations import scenarios

from pyboinc.errors import ConfigurationError

SCENARIOS_PER_TEST = 16


@pytest.mark.parametrize("first", range(0, scenarios.SCENARIO_COUNT, SCENARIOS_PER_TEST))
def test_trace_matches_recording(first: int) -> None:
    numbers = range(first, first + SCENARIOS_PER_TEST)
    assert (
        list(map(scenarios.digest, numbers))
        == scenarios.recorded_digests()[first : first + SCENARIOS_PER_TEST]
    )


def test_policies_have_correct_types() -> None:
    """The value of a policy, a setting of the simulated server, is converted to its type."""
    policies = Policies().with_values(daily_result_quota=3.0, deadline_check=0)
    assert (type(policies.daily_result_quota), policies.deadline_check) == (int, False)
    for value in (2.5, float("inf"), float("nan")):
        with pytest.raises(ConfigurationError, match="feeder_slots: .* is not a whole number"):
            Policies().with_values(feeder_slots=value)
