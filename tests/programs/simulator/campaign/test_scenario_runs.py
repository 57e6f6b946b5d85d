"""Generated scenarios are read back from their text, and shrink to the events that matter.

To *shrink* a failing scenario is to find the few events that are needed for the failure.

The quick tests are in ``test_scenario.py``.
"""

from __future__ import annotations

from unittest.mock import Mock

from hypothesis import given, settings
from hypothesis import strategies as st
from pyboinc_simulator.campaign.scenario import Event, Scenario
from pyboinc_simulator.checks.running.shrink import MAX_EVENTS, shrink
from simulations.scenario_strategies import events

few_examples = settings(max_examples=50)


# ---------------------------------------------------------------- scenarios


@few_examples
@given(st.lists(events(), min_size=1, max_size=4))
def test_scenario_is_read_back_from_its_text(chosen: list[Event]) -> None:
    scenario = Scenario.of(*chosen)
    assert Scenario.parse(str(scenario)) == scenario


@few_examples
@given(st.sets(st.integers(0, 255), min_size=1, max_size=MAX_EVENTS + 2))
def test_shrink_finds_the_needed_events_in_few_runs(needed: set[int]) -> None:
    fails = Mock(side_effect=needed.issubset)
    assert shrink(range(256), fails) == (sorted(needed) if len(needed) <= MAX_EVENTS else None)
    # For each needed event: a binary search among 256 events, and one run to see if that is enough.
    assert fails.call_count <= len(needed) * (8 + 1)
