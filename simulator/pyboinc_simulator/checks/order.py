"""The check *order*: the answer does not depend on the order in which results arrive."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress

from pyboinc_simulator.answers.lines import Change
from pyboinc_simulator.campaign.scenario import ORDER_KINDS, Event, Kind, Scenario
from pyboinc_simulator.checks.experiments import Experiments, OutOfTime, Trial
from pyboinc_simulator.checks.findings import CheckResult, Finding
from pyboinc_simulator.checks.job_experiments import JobExperiments
from pyboinc_simulator.checks.shrink import shrink

NAME = "order"

_KEY_FIX = (
    "Tie each result to its job by job.index, job.input or its future, not by its place among the "
    "arrivals; break ties by the input"
)
_FIXES = {
    Change.POSITION: (
        "If a value's place says what it belongs to, sort by the input, or write it too"
    ),
    Change.ROUNDING: "Add floats with math.fsum, or in the order of their jobs",
    Change.LAYOUT: "Check that the data is the same; if so, write it in the order of the jobs",
}


def run(experiments: Experiments, result: CheckResult) -> None:
    if len(experiments.baseline.calls) < 2:
        result.not_checked.append("there is only one job")
        return
    orders = {
        "in reverse order": Event(Kind.REVERSED),
        "in shuffled order": Event(Kind.SHUFFLED, number=experiments.options.seed),
    }
    for name, event in orders.items():
        finding = examine(experiments, Scenario.of(event))
        result.exercised.append(f"results {name}")
        if result.add(finding):
            return


def examine(experiments: Experiments, scenario: Scenario) -> Finding | None:
    trial = experiments.attempt(scenario)
    if not trial.change:
        return None
    with suppress(OutOfTime):
        scenario = _simplest(experiments, scenario, trial)
        trial = experiments.attempt(scenario)
    cause, fix = _explain(experiments, scenario, trial)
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

    if fails(late := [Event(Kind.LAST, 0)]):
        return Scenario.of(*late)
    events = shrink([Event(Kind.FIRST, job) for job in trial.run.arrivals], fails)
    return Scenario.of(*events) if events and fails(events) else scenario


def _explain(experiments: Experiments, scenario: Scenario, trial: Trial) -> tuple[str, str]:
    """Return the cause and the fix."""
    jobs = JobExperiments(experiments)
    moved = [event.job for event in scenario.find(*ORDER_KINDS) if event.job is not None]
    named = [jobs.describe(job) for job in moved[:1] if job < len(jobs.calls)]
    which = f" ({named[0]})" if named else ""
    if trial.run is not None and not trial.breakage:
        before, now = (
            Counter(call.job.input for call in one.calls)
            for one in (experiments.baseline, trial.run)
        )
        if before != now:
            return (
                (
                    f"in this order the program submits other jobs ({(now - before).total()} of "
                    f"{now.total()} are new), so their inputs depend on what arrived before{which}"
                ),
                (
                    "Derive new inputs from the result that causes them, not from shared "
                    "state such as "
                    "one random generator or the best result so far"
                ),
            )
    if trial.change is Change.ROUNDING:
        return "the same floats are combined in another order, and rounded otherwise", _FIXES[
            trial.change
        ]
    cause = (
        "every job returns the same output as before, so the program uses the order of "
        f"arrival{which}: "
        "as a result's position, or to choose among equal results"
    )
    return cause, _FIXES.get(trial.change, _KEY_FIX)
