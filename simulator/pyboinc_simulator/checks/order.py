"""The check *order*: the answer does not depend on the order in which results arrive."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress

from pyboinc.backends.simulated import JOBS_OF_A_POOL
from pyboinc.formatting import pluralize
from pyboinc_simulator.answers.lines import ChangeKind
from pyboinc_simulator.campaign.scenario import Event, Kind, Scenario
from pyboinc_simulator.campaign.simulated_run import Run
from pyboinc_simulator.checks.experiments import Experiments, OutOfTime, Trial
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.shrink import shrink

NAME = "order"

_SHIFT = Scenario.of(Event(Kind.LAST, 0))
"""Moves every result by one place, and keeps the order among all but one."""

_SHUFFLES_IF_ADAPTIVE = 8

_OTHER_JOBS_FIX = (
    "Derive new inputs from the result that causes them, not from shared state such as one random "
    "generator or the best result so far"
)

_FIXES = {
    ChangeKind.POSITION: (
        "If a value's place says what it belongs to, sort by the input, or write it too"
    ),
    ChangeKind.ROUNDING: "Add floats with math.fsum, or in the order of their jobs",
    ChangeKind.LAYOUT: "Check that the data is the same; if so, write it in the order of the jobs",
}


def run(experiments: Experiments, result: CheckResult) -> None:
    if len(experiments.baseline.calls) < 2:
        result.not_checked.append("there is only one job")
        return
    # What handlers submit may depend on a few particular results, which one shuffle rarely moves.
    baseline, seed = experiments.baseline, experiments.options.seed
    submissions = sum(one.times for one in baseline.last_exit.steps if one.step == "make jobs")
    shuffles = _SHUFFLES_IF_ADAPTIVE if submissions > 1 and not baseline.uses_executor else 1
    events = [Event(Kind.SHUFFLED, number=seed + number) for number in range(shuffles)]
    for count, event in enumerate([Event(Kind.REVERSED), *events]):
        finding = examine(experiments, Scenario.of(event))
        shuffled = f" and in {pluralize(count, 'shuffled order')}" if count else ""
        result.exercised[:] = [f"results in reverse order{shuffled}"]
        if result.add(finding):
            return


def examine(experiments: Experiments, scenario: Scenario) -> Finding | None:
    trial = experiments.attempt(scenario)
    if not trial.change:
        return _other_jobs_only(experiments, scenario, trial)
    cause, fix = "", ""
    with suppress(OutOfTime):
        simplest = _simplest(experiments, scenario, trial)
        scenario, trial = simplest, experiments.attempt(simplest)
        cause, fix = _explain(experiments, trial)
    title = f"{trial.effect} with the order of the results"
    return Finding(
        NAME, trial.severity, title, scenario, trial.evidence, trial.location, cause, fix
    )


def _simplest(experiments: Experiments, scenario: Scenario, trial: Trial) -> Scenario:
    """Return a scenario in which few jobs are out of order, or else *scenario* itself."""
    is_whole_order = scenario.find(Kind.REVERSED, Kind.SHUFFLED) == list(scenario)
    if not is_whole_order or trial.run is None or scenario == experiments.options.scenario:
        return scenario

    def fails(events: list[Event]) -> bool:
        return experiments.still_shows(Scenario.of(*events), trial.change)

    if experiments.still_shows(_SHIFT, trial.change):
        return _SHIFT
    events = shrink([Event(Kind.FIRST, job) for job in trial.run.arrivals], fails)
    return Scenario.of(*events) if events and fails(events) else scenario


def _explain(experiments: Experiments, trial: Trial) -> tuple[str, str]:
    """Return the cause and the fix."""
    if not trial.breakage and (cause := _describe_other_jobs(experiments, trial.run)):
        return cause, _OTHER_JOBS_FIX
    if trial.change is ChangeKind.ROUNDING:
        return (
            "the same floats are added in another order, so they are rounded differently",
            _FIXES[trial.change],
        )
    if trial.change in _FIXES:
        return "the results are written in the order of their arrival", _FIXES[trial.change]
    if experiments.still_shows(_SHIFT, ChangeKind.VALUE):
        return (
            (
                "it happens as soon as every result moves by one place. So the program assumes "
                "that the n-th result belongs to the n-th job, or relies on the first or the last "
                "result"
            ),
            "Tie each result to its job by job.index, job.input or its future",
        )
    return (
        (
            "it happens only if particular results swap places. That points to a tie that the "
            "first result wins, or to a decision that is made before all results are there"
        ),
        "Break ties by the job's input, and decide only when all relevant results have arrived",
    )


def _describe_other_jobs(experiments: Experiments, run: Run | None) -> str:
    """Say so if *run* has submitted other jobs than the baseline because of its order."""
    baseline = experiments.baseline
    # How a large pool groups its calls depends on when they are submitted.
    if run is None or (baseline.uses_executor and len(baseline.calls) >= JOBS_OF_A_POOL):
        return ""
    new = _inputs(run) - _inputs(baseline)
    if not new or _inputs(experiments.run(Scenario())) != _inputs(baseline):
        return ""  # or the inputs differ in every run, as times do
    return (
        f"in this order {new.total()} of the program's {len(run.calls)} jobs have other inputs, so "
        "what it submits for a result depends on the results before it"
    )


def _inputs(run: Run) -> Counter[bytes]:
    return Counter(call.job.input for call in run.calls)


def _other_jobs_only(experiments: Experiments, scenario: Scenario, trial: Trial) -> Finding | None:
    """Report a program that has come to the same answer by other jobs."""
    if not (cause := _describe_other_jobs(experiments, trial.run)):
        return None
    title = "the jobs change with the order of the results, so the answer may too"
    return Finding(
        NAME, Severity.WARNING, title, scenario, (), trial.location, cause, _OTHER_JOBS_FIX
    )
