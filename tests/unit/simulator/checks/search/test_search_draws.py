"""The scenarios that a search draws depend only on the seed, and combine every kind of event."""

from __future__ import annotations

from random import Random

import pytest
from pyboinc_simulator.campaign.scenario import KILL_KINDS, ORDER_KINDS, Event, Kind, Scenario
from pyboinc_simulator.checks.registry import check_for
from pyboinc_simulator.checks.search.draws import ProgramShape, draw_scenario, draw_shared_worker
from pyboinc_simulator.probes.probe import MASTER_TRAITS

from pyboinc.errors import ConfigurationError

SHAPE = ProgramShape(results=10_001, stages=[range(10_000), [10_000]])
SCENARIOS = [draw_scenario(Random(number), SHAPE) for number in range(300)]


def test_seed_gives_the_same_scenario_everywhere() -> None:
    failure, order, *_ = draw_scenario(Random("1 0 master"), SHAPE)
    assert (failure.job, order.number) == (6664, 640201)


def test_every_kind_of_event_is_drawn_and_has_a_check() -> None:
    events = [event for scenario in SCENARIOS for event in scenario]
    assert {event.name for event in events} == {"", *MASTER_TRAITS}
    checks = {"order", "master-restart", "failed-job", "portability", "timing"}
    assert {check_for([event]) for event in events} == checks


def test_events_are_combined_but_few() -> None:
    kinds = ORDER_KINDS, KILL_KINDS, [Kind.FAILS]
    assert any(all(scenario.find(*each) for each in kinds) for scenario in SCENARIOS)
    assert any(len(scenario.find(*KILL_KINDS)) == 2 for scenario in SCENARIOS)
    assert max(len(scenario.events) for scenario in SCENARIOS) <= 10


def test_stage_of_one_job_fails_as_often_as_a_large_one() -> None:
    jobs = [event.job for scenario in SCENARIOS for event in scenario.find(Kind.FAILS)]
    assert 0.3 < jobs.count(10_000) / len(jobs) < 0.7


def test_any_call_may_follow_any_other_in_a_shared_worker() -> None:
    scenarios = [Scenario.of(draw_shared_worker(Random(number), 4)) for number in range(100)]
    assert len({tuple(scenario.shared_calls[:2]) for scenario in scenarios}) == 4 * 3
    assert [Scenario.parse(str(scenario)) for scenario in scenarios] == scenarios
    assert {check_for(scenario) for scenario in scenarios} == {"baseline"}


@pytest.mark.parametrize(
    ("calls", "text"), [([1, 0], "1, 0"), ([3, 2, 1], "3 to 1"), ([0, 1, 3], "0, 1, 3")]
)
def test_calls_of_a_shared_worker_are_named_in_their_order(calls: list[int], text: str) -> None:
    scenario = Scenario.parse(f"calls {text} share a worker")
    assert scenario == Scenario.of(Event.of_shared_worker(calls))
    assert list(scenario.shared_calls) == calls


def test_calls_that_are_no_numbers_are_refused() -> None:
    with pytest.raises(ConfigurationError, match="name the calls as in"):
        Scenario.parse("calls one and two share a worker")


def test_drawn_scenario_can_be_given_as_text() -> None:
    assert [Scenario.parse(str(scenario)) for scenario in SCENARIOS] == SCENARIOS
