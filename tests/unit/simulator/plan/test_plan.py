"""Simulating a *plan*: a batch of jobs on given hosts, without a user's program.

The tests cover the metrics of one run, parallel runs, percentiles over seeds, *sweeps* (one plan
for each value of a parameter), and invalid plans.

Hosts are written ``PRESET/AVAILABILITY:COUNT``.  The preset "reference" is an ideal host with one
core of 5 GFLOPS; the others model real projects.  The metric "results" counts instances, and a
*sample* holds the number of jobs in each state at one time.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest
from pyboinc_simulator.plan.metrics import (
    HOST_ON,
    METRICS,
    WASTE_CAUSES,
    Condition,
    PlanRun,
    Summary,
    SweepValues,
    find_failures,
)
from pyboinc_simulator.plan.plan import (
    Plan,
    check_hosts,
    describe_plan,
    plans_of_sweeps,
    read_sweep,
)
from pyboinc_simulator.plan.simulation import MAX_RECORDED_HOSTS, MAX_SAMPLES, Progress, simulate
from simulations.plans import write_hosts_file

from pyboinc.errors import ConfigurationError

SMALL_PLAN = Plan(("seti-2016-all:30",), jobs=100, quorum=2, days=60)


@pytest.fixture(scope="module")
def run() -> PlanRun:
    """A run of the small plan that records the activity of some hosts."""
    return simulate(SMALL_PLAN, 7, record_hosts=True)


# ---------------------------------------------------------------- one run


def test_every_job_ends_and_the_figures_agree(run: PlanRun) -> None:
    metrics = run.metrics
    assert set(metrics) == set(METRICS)
    assert set(run.waste) == set(WASTE_CAUSES)
    assert metrics["done"] + metrics["failed"] == SMALL_PLAN.jobs and metrics["unfinished"] == 0
    assert metrics["results"] >= 2 * metrics["done"]
    assert metrics["results_per_job"] == metrics["results"] / metrics["done"]
    assert metrics["jobs_per_day"] == pytest.approx(metrics["done"] / metrics["days"])
    assert 0 < metrics["tail_days"] < metrics["days"]
    assert metrics["wasted"] == pytest.approx(sum(run.waste.values()))
    assert 0.5 < metrics["wasted"] < 1, "a quorum of 2 wastes a half at least"
    assert run.events > metrics["results"]


def test_samples_count_every_job_once(run: PlanRun) -> None:
    samples = run.samples
    assert len(samples) <= MAX_SAMPLES + 1
    assert samples[0].unsent == SMALL_PLAN.jobs
    assert samples[-1].done + samples[-1].failed == SMALL_PLAN.jobs
    for sample in samples:
        assert sample.unsent + sample.running + sample.done + sample.failed == SMALL_PLAN.jobs
    for before, after in pairwise(samples):
        assert before.time < after.time
        assert before.unsent >= after.unsent and before.done <= after.done


def test_host_timeline_matches_availability_and_work(run: PlanRun) -> None:
    population = SMALL_PLAN.draw_population(7)
    assert 1 < len(run.host_activities) <= MAX_RECORDED_HOSTS
    assert {HOST_ON, "success"} <= {
        span.kind for spans in run.host_activities.values() for span in spans
    }
    for number, spans in run.host_activities.items():
        for span in spans:
            assert 0 <= span.start <= span.end <= run.metrics["days"] * 86_400
            if span.kind == HOST_ON:
                assert (
                    span.description == f"on ({population.flops[number] / 1e9:.3g} GFLOPS a core)"
                )
                host = population.availability(number)
                host.advance_to((span.start + span.end) / 2)
                assert host.is_up


def test_recording_does_not_change_figures(run: PlanRun, monkeypatch: pytest.MonkeyPatch) -> None:
    progress: list[Progress] = []
    monkeypatch.setattr("pyboinc_simulator.plan.simulation.PROGRESS_SECONDS", 0.0)
    plain = simulate(SMALL_PLAN, 7, progress.append)
    assert (plain.metrics, plain.samples, plain.events) == (run.metrics, run.samples, run.events)
    assert progress == sorted(progress) and len(progress) > 100
    assert progress[-1].share == 1 and progress[-1].events == run.events


def test_unfinished_batch_has_no_finish_time() -> None:
    run = simulate(replace(SMALL_PLAN, jobs=1000, days=0.5), 7)
    assert run.metrics["unfinished"] > 0
    assert run.metrics["days"] == run.metrics["tail_days"] == math.inf
    assert run.samples[-1].time == 43_200


def test_run_ends_when_all_hosts_have_left(tmp_path: Path) -> None:
    hosts = "[[hosts]]\ncount = 3\npreset = 'reference'\nlifetime_days = 0.2\n"
    plan = Plan((write_hosts_file(tmp_path, hosts),), jobs=500, days=3000)
    run = simulate(plan, 1)
    assert 0 < run.metrics["done"] < 500
    assert run.metrics["unfinished"] == 500 - run.metrics["done"] - run.metrics["failed"]


def test_a_late_result_replaces_the_failure_of_its_job() -> None:
    plan = Plan(("seti-2016-all:40",), jobs=300, delay_bound_days=0.5, max_errors=1, days=60)
    metrics = simulate(plan, 2).metrics
    assert metrics["done"] + metrics["failed"] == 300 and metrics["unfinished"] == 0
    assert metrics["days"] < 60


# ---------------------------------------------------------------- seeds


def make_summary(**metrics: Sequence[float]) -> Summary:
    """Return a summary of fake runs.  Each keyword gives one metric's value in each run."""
    run_count = max(map(len, metrics.values()))
    runs = [
        PlanRun(
            seed=seed,
            hosts=1,
            metrics={
                **dict.fromkeys(METRICS, 0.0),
                **{name: values[seed] for name, values in metrics.items()},
            },
            waste=dict.fromkeys(WASTE_CAUSES, 0.0),
            samples=(),
        )
        for seed in range(run_count)
    ]
    return Summary(tuple(runs))


@pytest.mark.parametrize(
    ("percent", "value"),
    [(1, 1), (10, 1), (11, 2), (50, 5), (90, 9), (91, 10), (99, 10), (100, 10)],
)
def test_percentiles_use_nearest_rank(percent: float, value: float) -> None:
    assert make_summary(days=[3, 1, 2, 10, 9, 8, 7, 6, 5, 4]).percentile("days", percent) == value


@pytest.mark.parametrize(
    ("runs", "names"),
    [
        (1, ["only run"]),
        (2, ["median", "slowest of 2 runs"]),
        (4, ["median", "slowest of 4 runs"]),
        (10, ["median", "P90", "slowest of 10 runs"]),
        (100, ["median", "P90", "P99"]),
    ],
)
def test_top_percentile_of_few_runs_is_labelled_slowest(runs: int, names: list[str]) -> None:
    assert list(make_summary(days=[1.0 * n for n in range(runs)]).percentiles("days")) == names


def test_unfinished_run_counts_as_infinite() -> None:
    summary = make_summary(days=[1, math.inf, 2])
    assert summary.percentile("days", 50) == 2
    assert summary.percentile("days", 90) == summary.mean("days") == math.inf


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ("p50_days>4.9", True),
        ("p50_days>5", False),
        ("p50_days >= 5", True),
        ("days<5", False),
        ("days<=5.5", True),
        ("p99.5_days<1e1", False),
        ("p100_days>9", True),
    ],
)
def test_conditions_are_parsed(text: str, holds: bool) -> None:
    summary = make_summary(days=[1, 2, 3, 4, 5, 6, 7, 8, 9, 10])
    assert Condition.parse(text).holds(summary) == holds


def test_met_condition_is_reported_with_its_value() -> None:
    conditions = [Condition.parse("p90_days>3"), Condition.parse("wrong>5")]
    runs = {"1": make_summary(days=[1, 5]), "2": make_summary(days=[1, 2])}
    swept = [
        replace(summary, sweep_values=(("quorum", number),)) for number, summary in runs.items()
    ]
    assert find_failures(conditions, swept) == ["p90_days>3: it is 5 with quorum=1"]
    assert find_failures(conditions[:1], [make_summary(days=[math.inf])]) == [
        "p90_days>3: it is inf"
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("days", "cannot be read; write for example"),
        ("days>soon", "cannot be read"),
        ("days=3", "cannot be read"),
        ("p95_dys>7", "no metric 'dys'; did you mean days"),
        ("p0_days>7", "above p0 and at most p100"),
        ("p101_days>7", "above p0 and at most p100"),
        ("days>nan", "cannot be read"),
    ],
)
def test_invalid_condition_is_rejected(text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        Condition.parse(text)


# ---------------------------------------------------------------- plans


def test_sweep_covers_all_combinations() -> None:
    points = plans_of_sweeps(SMALL_PLAN, ["quorum=1,2", "delay-bound-days=1,3"])
    names: list[SweepValues] = [values for values, _ in points]
    assert names[1] == (("quorum", "1"), ("delay_bound_days", "3"))
    assert [(plan.quorum, plan.delay_bound_days) for _, plan in points] == [
        (1, 1),
        (1, 3),
        (2, 1),
        (2, 3),
    ]
    assert plans_of_sweeps(SMALL_PLAN, []) == [((), SMALL_PLAN)]


def test_policies_and_hosts_can_be_swept() -> None:
    points = plans_of_sweeps(
        SMALL_PLAN, ["adaptive_target=0,2", "hosts=5,lhc-2016:3", "buffer_min=60"]
    )
    assert [plan.hosts for _, plan in points[:2]] == [("5",), ("lhc-2016:3",)]
    policies = points[-1][1].server_policies()
    assert (policies.adaptive_target, policies.buffer_min) == (2, 60.0)
    assert type(policies.adaptive_target) is int
    assert SMALL_PLAN.with_value("deadline_check", "0").server_policies().deadline_check is False


SIXTY_VALUES = "{}=" + ",".join(map(str, range(1, 61)))


@pytest.mark.parametrize(
    ("texts", "message"),
    [
        (["quorum"], "write NAME=V1,V2"),
        (["quorum=1,,2"], "write NAME=V1,V2"),
        (["jobs=1.000,2.000"], "jobs: '1.000' can be 1 or 1000; write the one that is meant"),
        (["jobs=1,000,2,000"], "write thousands without them, as in jobs=1000,2000"),
        (["quorum=1,1"], "different values"),
        (["quorum=1", "quorum=2"], "quorum is given twice"),
        (["quorm=1,2"], "no plan field or policy 'quorm'; did you mean quorum"),
        (["quorum=0"], "quorum: 0 is not allowed; give a whole number from 1"),
        (["quorum=1.5"], "quorum: 1.5 is not allowed"),
        (["quorum=two"], "quorum: 'two' is not a number"),
        (["days=nan"], "'nan' is not a number"),
        (["jobs=5e8"], "jobs: 500000000 is not allowed; give a whole number from 1 to 10000000"),
        (["jobs=1e99"], "jobs: 1e\\+99 is not allowed"),
        (["feeder_slots=0"], "no job is ever sent"),
        (["feeder_slots=1.5"], "1.5 is not a whole number"),
        (["buffer_min=-1"], "below 0"),
        (["backoff_min=0"], "backoff_min: hosts without work would ask for it all the time"),
        (["backoff_max=0.1"], "backoff_max: hosts without work would ask for it all the time"),
        (
            [SIXTY_VALUES.format("quorum"), SIXTY_VALUES.format("max_errors")],
            "3600 combinations are too many",
        ),
    ],
)
def test_invalid_sweep_is_rejected(texts: list[str], message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        plans_of_sweeps(SMALL_PLAN, texts)


def test_values_of_a_plan_may_have_units() -> None:
    plan = SMALL_PLAN.with_value("days", "2 weeks").with_value("job_gflop", "3,6 TFLOP")
    assert (plan.days, plan.job_gflop) == (14, 3600)
    swept = plans_of_sweeps(SMALL_PLAN, ["delay_bound_days=12h;1,5"])
    assert [plan.delay_bound_days for _, plan in swept] == [0.5, 1.5]
    assert Condition.parse("wasted > 20 %").threshold == 0.2
    assert Condition.parse("p95_days>36h").threshold == 1.5


def test_sweep_ignores_whitespace() -> None:
    assert read_sweep("quorum = 1, 2 ,3") == ("quorum", ("1", "2", "3"))


def check_plan(plan: Plan) -> str | None:
    return check_hosts(plan, plan.draw_population(1))


def test_unfinishable_plan_is_rejected() -> None:
    """Either there are too few hosts for the quorum, or too few can meet the delay bound."""
    assert check_plan(SMALL_PLAN) is None
    with pytest.raises(ConfigurationError, match="needs as many hosts.* the plan has 30; use more"):
        check_plan(replace(SMALL_PLAN, quorum=31))
    with pytest.raises(ConfigurationError, match="a quorum of 2 .* the plan has 1; use more"):
        check_plan(replace(SMALL_PLAN, hosts=("1",)))
    with pytest.raises(ConfigurationError, match="none of 30 hosts can do a job .* The fastest"):
        check_plan(replace(SMALL_PLAN, job_gflop=1e9))
    with pytest.raises(ConfigurationError, match="within 1 min 0 s and .* needs 12 min 0 s if it"):
        check_plan(replace(SMALL_PLAN, hosts=("reference:5",), delay_bound_days=1 / 1440))
    one_fast_host = replace(
        SMALL_PLAN, hosts=("reference:20", "rakesearch:1"), job_gflop=5 * 86400 * 8
    )
    with pytest.raises(ConfigurationError, match="1 of 21 hosts can do a job"):
        check_plan(one_fast_host)


def test_only_quorum_needs_distinct_hosts() -> None:
    assert check_plan(replace(SMALL_PLAN, redundancy=40)) is None
    assert (
        check_plan(replace(SMALL_PLAN, hosts=("1",)).with_value("one_result_per_host", 0)) is None
    )


def test_hosts_that_leave_too_soon_can_not_do_a_job(tmp_path: Path) -> None:
    hosts = "[[hosts]]\ncount = 3\npreset = 'reference'\nlifetime_days = 0.001\n"
    with pytest.raises(ConfigurationError, match="before leaving"):
        check_plan(Plan((write_hosts_file(tmp_path, hosts),)))


def test_slow_hosts_trigger_warning() -> None:
    """The warning is given if at least one host in twenty is too slow."""
    slow = replace(SMALL_PLAN, hosts=("seti-2016-all:200",), job_gflop=1_000_000)
    assert "of 200 hosts cannot do a job of 1,000,000 GFLOP within 7 days" in check_plan(slow)


def test_a_plan_is_described_in_one_line() -> None:
    line = describe_plan(SMALL_PLAN, [30])
    assert line == (
        "100 jobs of 3,600 GFLOP on 30 hosts (seti-2016-all:30), quorum 2, delay bound 7 days, a "
        "BOINC project after pyboinc setup"
    )
    swept = ["hosts", "jobs", "quorum", "job_gflop", "scheduler"]
    assert (
        describe_plan(SMALL_PLAN, [30, 1000], swept)
        == "jobs on 30 to 1,000 hosts, delay bound 7 days"
    )
