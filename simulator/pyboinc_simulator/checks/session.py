"""Runs the selected checks on a program, and collects their results in a :class:`Report`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from pyboinc.config.limits import format_duration
from pyboinc.errors import ConfigurationError
from pyboinc_simulator.answers.compare import final_lines
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.campaign.scenario import Scenario
from pyboinc_simulator.campaign.simulated_run import Run
from pyboinc_simulator.checks import baseline, faults
from pyboinc_simulator.checks.experiments import Experiments, OutOfTime
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.options import Options
from pyboinc_simulator.checks.registry import CHECKS, NAMES

SCENARIO = "scenario"
"""The name under which a scenario is reported if no check is selected to judge it."""

OnProgress = Callable[[float, str], object]
"""Receives how many checks are done, and the name of the one that is running."""


@dataclass
class Report:
    """All that one ``pyboinc simulate PROGRAM`` has found.

    ``verdicts`` are the runs with the requested faults, and ``scenario_run`` is that of the
    requested scenario, if it runs the whole program.
    """

    options: Options
    baseline: Run
    results: dict[str, CheckResult] = field(default_factory=dict)
    verdicts: list[faults.Verdict] = field(default_factory=list)
    scenario_run: Run | None = None

    @property
    def findings(self) -> list[Finding]:
        """The findings of all checks, errors first."""
        found = (finding for result in self.results.values() for finding in result.findings)
        return sorted(found, key=lambda finding: finding.severity is not Severity.ERROR)

    @property
    def failing(self) -> list[Finding]:
        """The findings that make the command fail."""
        strict = self.options.strict
        return [one for one in self.findings if strict or one.severity is Severity.ERROR]

    @property
    def answer(self) -> list[str]:
        """What the baseline has printed, without its reports of progress."""
        return final_lines(self.baseline.answer)

    def repeat_command(self, finding: Finding) -> str:
        strict = ("--strict",) if finding.severity is Severity.WARNING else ()
        return self.options.command([*finding.repeat_flags, *strict])

    def as_dict(self) -> dict[str, Any]:
        """Return the ``--json`` output.  ``same`` and ``runs`` are about the requested faults."""
        results = self.results.values()
        unsteady = (one.title for one in self.findings if one.title in baseline.UNSTEADY_TITLES)
        is_same = baseline.has_worked(self.baseline) and all(one.is_same for one in self.verdicts)
        return {
            "passed": not self.failing,
            "same": is_same,
            "unsteady": next(unsteady, ""),
            "seed": self.options.seed,
            "answer": self.answer,
            "checks": [
                {
                    "name": result.name,
                    "status": result.status,
                    "exercised": result.exercised,
                    "not_checked": result.not_checked,
                }
                for result in results
            ],
            "findings": [
                {
                    "check": finding.check,
                    "severity": finding.severity,
                    "title": finding.title,
                    "location": finding.location,
                    "scenario": str(finding.scenario or ""),
                    "evidence": list(finding.evidence),
                    "cause": finding.cause,
                    "fix": finding.fix,
                    "repeat": self.repeat_command(finding),
                }
                for finding in self.findings
            ],
            "runs": [one.as_dict(self.options) for one in self.verdicts if not one.is_extra],
        }


def selected_checks(options: Options) -> list[str]:
    if options.scenario is not None:
        return list(options.select) or [SCENARIO]
    return [
        name for name in NAMES if name in (options.select or NAMES) and name not in options.ignore
    ]


def run_checks(
    options: Options, campaign: Campaign, on_progress: OnProgress = lambda done, name: None
) -> Report:
    """Check the program of *campaign*.  Raises ``ConfigurationError`` if it can't be simulated."""
    names = selected_checks(options)
    campaign.watchdog.on_poll = lambda: on_progress(0, baseline.NAME)
    experiments = Experiments(options, campaign)
    baseline.require_jobs(experiments)
    report = Report(options, experiments.baseline)
    has_worked = baseline.has_worked(experiments.baseline)
    if not has_worked and (options.scenario is None or names != [baseline.NAME]):
        with _timed(report, baseline.NAME, experiments) as result:
            baseline.run(experiments, result)
        for name in names:
            reason = ["the program fails without faults"]
            report.results.setdefault(name, CheckResult(name, not_checked=reason))
        return report
    for done, name in enumerate(names):
        campaign.watchdog.on_poll = partial(on_progress, done, name)
        on_progress(done, name)
        with _timed(report, name, experiments) as result:
            if options.scenario is not None:
                _examine(experiments, options.scenario, result, report)
            elif name in CHECKS:
                CHECKS[name].run(experiments, result)
            else:
                _run_faults(experiments, result, report, partial(_on_share_done, on_progress, done))
    if baseline.NAME not in options.ignore and (experiments.not_compared or experiments.masked):
        result = report.results.setdefault(baseline.NAME, CheckResult(baseline.NAME))
        baseline.check_answer_was_compared(experiments, result)
    return report


@contextmanager
def _timed(report: Report, name: str, experiments: Experiments) -> Iterator[CheckResult]:
    result = report.results.setdefault(name, CheckResult(name))
    began = time.monotonic()
    experiments.begin_check()
    try:
        yield result
    except OutOfTime:
        budget = format_duration(experiments.budget)
        result.not_checked.append(f"the time budget of {budget} is used up; raise --time-budget")
        result.is_cut_short = True
    result.seconds += time.monotonic() - began


def _on_share_done(on_progress: OnProgress, checks_done: int, share: float) -> None:
    on_progress(checks_done + share, faults.NAME)


def _run_faults(
    experiments: Experiments, result: CheckResult, report: Report, on_share: Callable[[float], None]
) -> None:
    """Run the requested faults, and move each finding to the check that has explained it."""
    report.verdicts = faults.run_cases(experiments, on_share)
    faults.report(experiments, report.verdicts, result)
    for finding in [one for one in result.findings if one.check != result.name]:
        result.findings.remove(finding)
        result.exercised.append(f"the check {finding.check} explains the difference")
        if finding.check not in report.options.ignore:
            owner = report.results.setdefault(finding.check, CheckResult(finding.check))
            if owner.status != Severity.ERROR:
                owner.add(finding)


def _examine(
    experiments: Experiments, scenario: Scenario, result: CheckResult, report: Report
) -> None:
    count = len(experiments.baseline.calls)
    if unknown := [job for job in scenario.jobs if job >= count]:
        raise ConfigurationError(
            f"the scenario names job {unknown[0]}, but the program has {count}, numbered from 0"
        )
    if result.name == SCENARIO:
        trial = experiments.attempt(scenario)
        report.scenario_run = trial.run
        if trial.change:
            title = f"{trial.effect} in this scenario"
            finding = Finding(
                SCENARIO, trial.severity, title, scenario, trial.evidence, trial.location
            )
            result.add(replace(finding, flags=("--scenario", str(scenario))))
    elif result.name in CHECKS and (examine := CHECKS[result.name].examine) is not None:
        result.add(examine(experiments, scenario))
    else:
        raise ConfigurationError(f"the check {result.name} takes no scenario; leave --select out")
    result.exercised.append(str(scenario))
