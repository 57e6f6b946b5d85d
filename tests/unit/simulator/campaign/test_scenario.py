"""The parts of ``pyboinc simulate`` that run no program.

A scenario is a list of *events*, each of which is written as a phrase such as "job 3 fails".  The
tests also cover the outputs that the simulator falsifies on purpose, the watchdog that ends a stuck
simulation, and the options.
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyboinc_simulator.campaign.altered_outputs import alter, far_off, not_a_number, numbers_in
from pyboinc_simulator.campaign.delivery_order import DeliveryOrder
from pyboinc_simulator.campaign.scenario import Event, Kind, Scenario
from pyboinc_simulator.campaign.watchdog import DEFAULT_TIMEOUT, NOTICE_SECONDS, NoEnd, Watchdog
from pyboinc_simulator.checks.registry import NAMES
from pyboinc_simulator.checks.running.options import Options
from pyboinc_simulator.checks.running.read_options import read_options
from pyboinc_simulator.checks.session import selected_checks
from pyboinc_simulator.probes.probe import Interruption, Probe, Trait
from simulations.scenario_strategies import events

from pyboinc.errors import ConfigurationError

few_examples = settings(max_examples=50)


# ---------------------------------------------------------------- scenarios


@few_examples
@given(st.lists(events(), min_size=1, max_size=4))
def test_probe_is_read_back_from_its_scenario(chosen: list[Event]) -> None:
    probe = Scenario.of(*(replace(event, job=1) for event in chosen)).probe_of(1) or Probe()
    assert Scenario.of_probe(1, probe).probe_of(1) == probe


@pytest.mark.parametrize("separator", [", then ", "; ", ", ", " then ", ",\n  "])
def test_scenario_may_be_written_informally(separator: str) -> None:
    scenario = Scenario.parse(f"job 3 is wrong{separator}the master dies after 5 results")
    assert scenario == Scenario.of(Event(Kind.WRONG, 3), Event(Kind.KILLED, number=5))


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("", "empty"),
        (" ; ", "empty"),
        ("job 3 fials", "job N fails"),
        ("job -1 fails", "job N fails"),
        ("job 3 meets the fault crahs", "crash"),
        ("job 3 is resumed after chekpoint 1", "checkpoint"),
        ("job 3 is resumed after checkpoint 0", "from 1"),
        ("job 3 runs on a host with Widows", "Windows"),
    ],
)
def test_bad_scenario_is_refused_with_a_hint(text: str, hint: str) -> None:
    with pytest.raises(ConfigurationError, match=hint):
        Scenario.parse(text)


def test_probe_has_the_events_of_its_job() -> None:
    text = "job 1 runs on a host with Windows; job 2 fails; job 1 is resumed before write 2"
    scenario = Scenario.parse(text)
    assert scenario.probe_of(1) == Probe((Trait.WINDOWS,), (Interruption("write", 2, False),))
    assert (scenario.jobs, scenario.probe_of(2)) == ([1, 2], None)


def delivery_order(scenario: Scenario, jobs: int) -> list[int]:
    """Return the order in which *scenario* delivers the outcomes of this many *jobs*."""
    order = DeliveryOrder[int](scenario)
    for job in range(jobs):
        order.hold(job, job)
    released = []
    while order:
        released += order.release()
    return released


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("job 1 fails", [0, 1, 2, 3]),
        ("results arrive in reverse order", [3, 2, 1, 0]),
        ("job 2 arrives first, job 1 arrives first", [2, 1, 0, 3]),
        ("job 1 arrives last, job 0 arrives last", [2, 3, 1, 0]),
        ("results arrive in reverse order, job 1 arrives first", [1, 3, 2, 0]),
    ],
)
def test_results_are_delivered_in_the_scenarios_order(text: str, expected: list[int]) -> None:
    assert delivery_order(Scenario.parse(text), 4) == expected


def test_shuffle_depends_only_on_its_number(seed: int) -> None:
    first, same, other = (
        delivery_order(Scenario.of(Event(Kind.SHUFFLED, number=number)), 500)
        for number in (seed, seed, seed + 1)
    )
    assert first == same != other
    assert sorted(first) == list(range(500))


# ---------------------------------------------------------------- altered outputs


class Point(NamedTuple):
    x: float
    label: str


@dataclass(frozen=True)
class Fit:
    point: Point
    counts: dict[str, list[int]]
    is_good: bool = True


def make_fit(x: float = 2.0, second: int = 4) -> Fit:
    return Fit(Point(x, "a"), {"n": [0, second]})


def test_numbers_are_named_by_their_path() -> None:
    paths = {"output.point.x": 2.0, "output.counts['n'][0]": 0, "output.counts['n'][1]": 4}
    assert dict(numbers_in(make_fit())) == paths


def test_only_the_named_number_is_altered() -> None:
    assert alter(make_fit(), far_off, "output.point.x") == make_fit(x=3.0)
    assert alter(make_fit(), far_off, "output.counts['n'][1]") == make_fit(second=7)
    assert math.isnan(alter(make_fit(), not_a_number, "output.point.x").point.x)


def test_array_counts_as_one_number() -> None:
    assert [path for path, _ in numbers_in([np.ones(3), np.ones(0)])] == ["output[0]"]
    assert alter(np.ones(2), far_off).tolist() == [1.5, 1.5]


@pytest.mark.parametrize("number", [0, 1, -1, -2, -3, 10**30, -2.5, np.int64(-1)])
def test_far_off_number_differs_and_keeps_its_type(number: Any) -> None:
    assert far_off(number) != number
    assert type(far_off(number)) is type(number)


def test_cyclic_output_can_be_altered() -> None:
    output: list[Any] = [2.0]
    output.append(output)
    assert alter(output, far_off, "output[0]")[0] == 3.0


# ---------------------------------------------------------------- the watchdog


class RecordingWatchdog(Watchdog):
    """A watchdog that collects its notices, and whose run began *elapsed* seconds ago."""

    def __init__(self, timeout: float | None = 60, elapsed: float = 0) -> None:
        super().__init__(timeout)
        self.notices: list[str] = []
        self.notify = self.notices.append
        self._run_began = time.monotonic() - elapsed


def test_silent_master_gets_one_notice_and_then_times_out() -> None:
    watchdog = RecordingWatchdog()
    for seconds, notices in (NOTICE_SECONDS / 2, 0), (NOTICE_SECONDS, 1), (59, 1):
        watchdog.master_is_silent(seconds, lambda _: "app_master.py:7")
        assert len(watchdog.notices) == notices
    with pytest.raises(NoEnd, match=r"app_master\.py:7.*--timeout"):
        watchdog.master_is_silent(60, lambda _: "app_master.py:7")


def test_only_a_master_that_is_given_up_is_located_in_the_way_that_may_crash_it() -> None:
    watchdog = RecordingWatchdog()
    will_be_killed = []
    watchdog.master_is_silent(NOTICE_SECONDS, will_be_killed.append)
    with pytest.raises(NoEnd):
        watchdog.master_is_silent(60, will_be_killed.append)
    assert will_be_killed == [False, True]


def test_default_timeout_ends_only_a_job_without_progress() -> None:
    watchdog = RecordingWatchdog(DEFAULT_TIMEOUT)
    watchdog.master_is_silent(1800, lambda _: "")
    watchdog.job_is_running("app_slave.py", 1800, 0.0)
    # An early, tiny fraction done must not end the job.
    watchdog.job_is_running("app_slave.py", NOTICE_SECONDS, 1e-6)
    watchdog.job_is_running("app_slave.py", 7200, 0.9, progressed_after=7000)
    assert len(watchdog.notices) == 1
    with pytest.raises(NoEnd, match=r"app_slave\.py.*--timeout"):
        watchdog.job_is_running("app_slave.py", 7000 + DEFAULT_TIMEOUT, 0.9, progressed_after=7000)


def test_job_whose_progress_predicts_ten_times_the_timeout_is_given_up_at_once() -> None:
    watchdog = RecordingWatchdog()
    watchdog.limits_whole_job = True
    watchdog.job_is_running("app_slave.py", NOTICE_SECONDS, 0.5)
    with pytest.raises(NoEnd, match=r"app_slave\.py"):
        watchdog.job_is_running("app_slave.py", NOTICE_SECONDS, NOTICE_SECONDS / 7200)


def test_nothing_times_out_in_a_debugger() -> None:
    watchdog = RecordingWatchdog(None, elapsed=1e6)
    watchdog.master_is_silent(1e6, lambda _: "")
    watchdog.job_is_running("app_slave.py", 1e6, 0.001)
    watchdog.jobs_were_submitted(10**6, is_late=True)
    assert watchdog.notices == []


def test_endless_submitting_is_given_up() -> None:
    """``is_late`` means that the program submits these jobs after it has received results."""
    watchdog = RecordingWatchdog(elapsed=3600)
    watchdog.jobs_were_submitted(100, is_late=False)
    with pytest.raises(NoEnd):
        watchdog.jobs_were_submitted(100, is_late=True)
    watchdog.max_jobs = 99
    with pytest.raises(NoEnd):
        watchdog.jobs_were_submitted(100, is_late=False)


# ---------------------------------------------------------------- options


def read_options_in(directory: Path, table: str = "", **flags: Any) -> Options:
    """Return the options for an empty program, with *table* as its ``[simulate]`` settings."""
    (directory / "app_master.py").touch()
    (directory / "pyboinc.toml").write_text(f"[simulate]\n{table}")
    return read_options(directory / "app_master.py", (), (), **flags)


def test_all_checks_run_by_default(tmp_path: Path) -> None:
    options = read_options_in(tmp_path)
    assert (selected_checks(options), options.strict) == (list(NAMES), False)


def test_flags_override_pyboinc_toml(tmp_path: Path) -> None:
    table = 'ignore = ["order", "failed_job"]\nstrict = true\ntime_budget = "2min"\ntimeout = 9'
    options = read_options_in(tmp_path, table)
    assert set(NAMES) - set(selected_checks(options)) == {"order", "failed-job"}
    assert (options.strict, options.time_budget, options.timeout) == (True, 120, 9)
    options = read_options_in(tmp_path, table, select=("Master Restart,order",), strict=False)
    assert (selected_checks(options), options.strict) == (["order", "master-restart"], False)


def test_scenario_flag_ignores_the_checks_selected_in_pyboinc_toml(tmp_path: Path) -> None:
    options = read_options_in(tmp_path, 'select = "order"', scenario=("job 1 fails", "job 2 fails"))
    assert options.select == ()
    assert options.scenario == Scenario.of(Event(Kind.FAILS, 1), Event(Kind.FAILS, 2))


@pytest.mark.parametrize(
    ("table", "flags", "hint"),
    [
        ('select = ["oder"]', {}, r"pyboinc\.toml.*order"),
        ("strikt = true", {}, "strict"),
        ('strict = "maybe"', {}, r"strict.*pyboinc\.toml"),
        ("", {"ignore": ("oder",)}, "--ignore.*order"),
        ("", {"time_budget": "-1"}, "--time-budget"),
        ("", {"timeout": "soon"}, "--timeout"),
        ("", {"keep": "/dev/null/runs"}, "--keep"),
    ],
)
def test_bad_option_is_named(tmp_path: Path, table: str, flags: dict[str, Any], hint: str) -> None:
    with pytest.raises(ConfigurationError, match=hint):
        read_options_in(tmp_path, table, **flags)
