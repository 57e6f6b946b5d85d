"""The check *validation*: ``validate`` and ``compare`` keep wrong outputs from the master.

Without either, the quorum alone decides, and there is nothing of the user's to test.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Any

from pyboinc.analysis.job_files import TYPES_FILE
from pyboinc.errors import EncodeError, RejectedResult
from pyboinc.formatting import pluralize
from pyboinc.worker.isolated_validator import Validator
from pyboinc_simulator.answers.lines import ChangeKind
from pyboinc_simulator.campaign.altered_outputs import (
    Alteration,
    alter,
    far_off,
    is_float,
    not_a_number,
    numbers_in,
)
from pyboinc_simulator.campaign.scenario import Event, Kind, Scenario
from pyboinc_simulator.checks.experiments import Experiments
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.job_experiments import JobExperiments

NAME = "validation"

_MAX_NUMBERS = 8  # of each output
_HUGE = 1e30


def run(experiments: Experiments, result: CheckResult) -> None:
    jobs = JobExperiments(experiments)
    with experiments.campaign.after_baseline() as validator:
        has_rules = validator.rules.validate or validator.rules.compare
    if not has_rules:
        exact = "a quorum compares outputs exactly"
        unchecked = "with a quorum of 1 and no validate, any wrong output is accepted"
        result.not_checked.append(exact if jobs.with_quorum() else unchecked)
        return
    tried = 0
    accepted: dict[tuple[Kind, str], list[Event]] = {}
    for job in jobs.sample():
        output, has_quorum = jobs.output_of(job), jobs.calls[job].limits.quorum > 1
        with experiments.campaign.after_baseline() as validator:
            for event, slips_through in _try_wrong_outputs(validator, job, output, has_quorum):
                tried += 1
                if slips_through:
                    accepted.setdefault((event.kind, event.name), []).append(event)
    if tried:
        result.exercised.append(f"{pluralize(tried, 'wrong output')}, with NaN or 50 % off")
    else:
        result.not_checked.append("the outputs have no numbers that these rules check")
    for events in accepted.values():
        findings = (examine(experiments, Scenario.of(event)) for event in events)
        result.add(next(filter(None, findings), None))


def _try_wrong_outputs(
    validator: Validator, job: int, output: bytes, has_quorum: bool
) -> Iterator[tuple[Event, bool]]:
    """Yield each wrong output that the rules should stop, and whether they let it through."""
    classes = validator.classes

    def altered(name: str, alteration: Alteration) -> bytes:
        return classes.encode(alter(classes.decode(output), alteration, name), "output")

    def is_accepted(wrong: bytes) -> bool:
        agrees = not has_quorum or validator.same(wrong, output) or validator.same(output, wrong)
        return wrong != output and validator.refusal(wrong) is None and agrees

    try:
        for name, number in islice(numbers_in(classes.decode(output)), _MAX_NUMBERS):
            if has_quorum:
                yield Event(Kind.FAR_OFF, job, name=name), is_accepted(altered(name, far_off))
            if not is_float(number):
                continue
            # Without a quorum, only a number that validate has bounds for is meant to be checked.
            extremes = (altered(name, partial(_fill, huge)) for huge in (_HUGE, -_HUGE))
            if has_quorum or any(map(validator.refusal, extremes)):
                yield Event(Kind.NAN, job, name=name), is_accepted(altered(name, not_a_number))
    except (EncodeError, RejectedResult):
        return  # a pool's results may have classes that only the program knows


def _fill(new: float, number: Any) -> Any:
    return number * 0 + new


def examine(experiments: Experiments, scenario: Scenario) -> Finding | None:
    trial = experiments.attempt(scenario)
    if trial.change is not ChangeKind.VALUE:
        return None
    job = JobExperiments(experiments).job_of(scenario)
    rule = "compare" if experiments.baseline.calls[job].limits.quorum > 1 else "validate"
    with experiments.campaign.after_baseline() as validator:
        code = getattr(getattr(validator.rules, rule), "__code__", None)
    location = f"{TYPES_FILE}:{code.co_firstlineno}" if code else TYPES_FILE
    if scenario.find(Kind.NAN):
        title = f"{rule} accepts NaN"
        cause = "every comparison with NaN is false, so a test for a bad value never rejects it"
        fix = "Test for what is right, as in `return low <= x <= high`, or call math.isfinite"
    else:
        title = f"{rule} accepts an output that is far off"
        cause = (
            "compare says that the wrong output agrees with a right one: either its absolute "
            "tolerance is as large as the value, or it ignores this number"
        )
        fix = (
            "Compare every number that the answer uses, by a relative tolerance: "
            "close_to(relative=1e-9)"
        )
    title += f", and {trial.effect}"
    return Finding(NAME, Severity.WARNING, title, scenario, trial.evidence, location, cause, fix)
