"""The check *failed-job*: a job that fails permanently does not change the answer unnoticed.

A program may stop, compute the result in another way, or continue without it and report that.  All
of these pass, unless the answer shows that the program has handled the missing result wrongly
(``miscounted_failures.py``).
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import replace

from pyboinc.executor.simulation_hooks import JOBS_OF_A_POOL
from pyboinc_simulator.answers.as_lines import lines_of_file
from pyboinc_simulator.answers.lines import shape_of, words_of
from pyboinc_simulator.campaign.scenario import Event, Kind, Scenario
from pyboinc_simulator.campaign.simulated_run import SimulatedRun
from pyboinc_simulator.campaign.watchdog import NoEnd
from pyboinc_simulator.checks.causes.miscounted_failures import find_miscount, find_shifted_rows
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.running.experiments import Experiments, require_observed

NAME = "failed-job"


def run(experiments: Experiments, result: CheckResult) -> None:
    # A pool with many calls groups them into JOBS_OF_A_POOL jobs.  If such a job fails, the pool
    # splits it and retries the parts, so the program sees no failure.  But the last job has a
    # single call, so that one is chosen.
    count = len(experiments.baseline.calls)
    is_grouped = experiments.baseline.uses_executor and count >= JOBS_OF_A_POOL
    # The loss of a job that fails anyway, or that the program never waits for, changes nothing.
    jobs = sorted(set(experiments.baseline.arrivals) - experiments.baseline.failures.keys())
    if not jobs:
        result.not_checked.append("no job has succeeded")
        return
    # Without such groups, try a job in the middle, and then an early one.
    chosen = [jobs[-1]] if is_grouped else [jobs[len(jobs) // 2], *jobs[1:2]]
    # The program did not wait for all jobs, and may stop at its first result.
    if len(jobs) + len(experiments.baseline.failures) < count:
        chosen = jobs[:1]
    for job in dict.fromkeys(chosen):
        scenario = Scenario.of(Event(Kind.FAILS, job))
        finding = examine(experiments, scenario)
        result.exercised.append(f"job {job} fails for good")
        if finding is not None and finding.severity is Severity.WARNING and result.findings:
            return
        if result.add(finding):
            result.findings[:-1] = []  # a warning about the other job would add nothing
            return
        # The early job moves more results, so try it if the program continues after a failure.
        run = experiments.finished_run(scenario)
        if run is None or not experiments.has_baseline_exit_code(run):
            return


def examine(experiments: Experiments, scenario: Scenario) -> Finding | None:
    """Run *scenario*, in which jobs fail; return a finding if the program copes badly."""
    with suppress(NoEnd):  # if the run does not end, attempt() below reports that
        run = experiments.run(scenario)
        require_observed(scenario, run)
        crash = run.last_exit.crash
        if not experiments.has_baseline_exit_code(run):
            if crash is None or crash.is_deliberate:
                return None
        elif _mentions_failure(experiments.baseline, run):
            return find_miscount(NAME, experiments, scenario, run)
        elif shifted := find_shifted_rows(NAME, experiments, scenario, run):
            return replace(shifted, severity=Severity.ERROR)
    compared = experiments.attempt(scenario)
    if not experiments.check_values_differ(compared):
        return None
    if compared.breakage:
        return Finding(
            NAME,
            Severity.ERROR,
            "the run breaks when a job fails for good",
            scenario,
            compared.evidence,
            compared.location,
        )
    return Finding(
        NAME,
        Severity.ERROR,
        "a job that fails for good changes the answer silently",
        scenario,
        compared.evidence,
        compared.location,
        cause="the program ends normally without that job's result, and prints or writes neither a "
        "new message nor a count of failed jobs",
    )


def _mentions_failure(baseline: SimulatedRun, run: SimulatedRun) -> bool:
    """Whether *run* reports the failure, by a new kind of line or by a changed count of jobs.

    Lines are of the same kind if they have the same *shape*: the same words, apart from values such
    as numbers.  A changed count is the number of failed or of successful jobs, printed by both
    runs.
    """
    before = _all_lines(baseline)
    now = _all_lines(run)
    shapes_before = Counter(map(shape_of, before))
    shapes_now = Counter(map(shape_of, now))
    failed = len(baseline.failures)
    if shapes_now.keys() - shapes_before.keys():
        return True
    # The baseline has a failure too, and this run prints the same kind of line once more.
    if failed and shapes_now - shapes_before:
        return True
    old, new = (
        Counter(word for line in lines for word in words_of(line)) for lines in (before, now)
    )
    removed_words = old - new
    added_words = new - old
    succeeded = len(baseline.calls) - failed
    lost = len(run.failures) - failed
    counts = (failed, failed + lost), (succeeded, succeeded - lost)
    return any(
        str(earlier) in removed_words and str(later) in added_words for earlier, later in counts
    )


def _all_lines(run: SimulatedRun) -> list[str]:
    lines = [*run.answer.printed, *run.last_exit.stderr.splitlines()]
    for name, file in run.answer.files.items():
        lines += [name, *(lines_of_file(file.content or b"") or ())]
    return [line for line in lines if "\0" not in line]  # binary data can be valid UTF-8
