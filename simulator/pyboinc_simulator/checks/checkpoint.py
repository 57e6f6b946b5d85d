"""The check *checkpoint*: a job that is killed and resumed in its slot returns the same output."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from pyboinc.formatting import pluralize, shorten_list
from pyboinc_simulator.answers.lines import ChangeKind
from pyboinc_simulator.campaign.scenario import Event, Kind, Scenario
from pyboinc_simulator.checks.experiments import Experiments, OutOfTime
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.job_experiments import JobExperiments, JobTrial, line_at_fault
from pyboinc_simulator.probes.launcher import ProbeResult
from pyboinc_simulator.probes.probe import Observation, Probe, Step, Trait

NAME = "checkpoint"

_MAX_VARIABLES_SHOWN = 3


def run(experiments: Experiments, result: CheckResult) -> None:
    jobs = JobExperiments(experiments)
    resumes, resumed_jobs, varies = 0, set(), False
    try:
        for job in jobs.sample():
            # The first job that saves anything is resumed at many points, and the others at few.
            for scenario in _scenarios(jobs, job, is_thorough=not resumes):
                finding = examine(experiments, scenario)
                resumes += len(scenario.find(Kind.RESUMED_BEFORE, Kind.RESUMED_AFTER))
                resumed_jobs.add(job)
                varies |= jobs.attempt(job, scenario.probe_of(job) or Probe()).varies
                if finding is not None:
                    if result.add(finding):
                        return
                    break
    finally:
        if resumes:
            count = pluralize(len(resumed_jobs), "job")
            result.exercised.append(
                f"{count} killed and resumed, {pluralize(resumes, 'time')} in all"
            )
    if not resumes:
        result.not_checked.append("the jobs that were tried save no checkpoint and write no file")
    if varies:
        result.not_checked.append("a part of the jobs' output differs in every run")


def _scenarios(jobs: JobExperiments, job: int, is_thorough: bool) -> Iterator[Scenario]:
    """Yield the points at which to interrupt *job*, the simplest first."""
    host: tuple[Event, ...] = ()
    plain = jobs.probe(job, Probe())
    if not plain.observed(Step.CHECKPOINT) and plain.observed(Step.LOAD):
        # It may save a checkpoint every few minutes.
        host = (Event(Kind.HOST, job, name=Trait.FAST_CLOCK),)
        plain = jobs.probe(job, Probe((Trait.FAST_CLOCK,)))
    for step in (Step.CHECKPOINT, Step.WRITE):
        count = len(plain.observed(step))
        if not count:
            continue
        middle = (count + 1) // 2
        points = [(Kind.RESUMED_AFTER, middle)]
        if is_thorough:
            after = [(Kind.RESUMED_AFTER, number) for number in (1, 2, 3, middle, count)]
            points = after + [(Kind.RESUMED_BEFORE, number) for number in (1, 2, middle, count)]
        for kind, number in dict.fromkeys(points):
            if number <= count:
                yield Scenario.of(*host, Event(kind, job, number, step))
        if is_thorough and count > 2:  # a resumed job saves a checkpoint of its own
            again = Event(
                Kind.RESUMED_AFTER if step is Step.CHECKPOINT else Kind.RESUMED_BEFORE, job, 2, step
            )
            yield Scenario.of(*host, again, again)


def examine(experiments: Experiments, scenario: Scenario) -> Finding | None:
    jobs = JobExperiments(experiments)
    job = jobs.job_of(scenario)
    probe = scenario.probe_of(job) or Probe()
    trial = jobs.attempt(job, probe)
    if not trial.evidence or trial.needs_master:
        return None
    kill = next(iter(trial.result.observed(Step.KILLED)), None)
    location = line_at_fault(trial.result.stderr) or (kill.location if kill else "")
    cause, fix = _explain(trial, jobs.probe(job, Probe(probe.traits)), probe)
    severity, title, evidence = Severity.ERROR, "a job fails when it is resumed", trial.evidence
    if not trial.has_failed:
        title = "a job returns another output when it is resumed"
        with suppress(OutOfTime):
            answer = experiments.attempt(scenario)
            evidence += answer.evidence or ("the program's answer is the same this time",)
            severity = Severity.ERROR if answer.change is ChangeKind.VALUE else Severity.WARNING
    return Finding(NAME, severity, title, scenario, evidence, location, cause, fix)


def _explain(trial: JobTrial, plain: ProbeResult, probe: Probe) -> tuple[str, str]:
    """Return the cause and the fix, from what the job did with and without the interruption."""
    result = trial.result
    kills = result.observed(Step.KILLED)
    point = probe.interruptions[-1] if probe.interruptions else None
    if point and kills and point.is_after and kills[-1].details.get("mode") == "open":
        return (
            (
                f"it was killed just after it had opened {kills[-1].subject} for writing "
                f"({kills[-1].location}), which empties the file; the resumed job takes it for "
                "complete"
            ),
            "Use pyboinc_save_checkpoint, or write to another name and then call os.replace",
        )
    if trial.has_failed:
        return (
            "the code that resumes the job fails; a job that is never interrupted does not run it",
            "Load the same fields that are saved, and allow for files that the killed job has left",
        )
    appended = [one for one in result.observed(Step.WRITE) if one.details["mode"] == "append"]
    if appended:
        return (
            (
                f"it appends to {appended[0].subject} ({appended[0].location}), which stays in the "
                "slot, so what it wrote since its last checkpoint is there twice"
            ),
            "Keep that data in the checkpoint, or save the file's length there and truncate it",
        )
    saved, expected = (len(one.observed(Step.CHECKPOINT)) for one in (result, plain))
    variables = _changed_variables(result, plain)
    if saved != expected:
        effect = "repeats work that it had finished" if saved > expected else "skips work"
        return (
            (
                f"the resumed job {effect}: it saves {saved} checkpoints in all, not "
                f"{expected}{variables}"
            ),
            "Save the position of the next step, together with the state after the last one",
        )
    return (
        f"the job resumes at the right step, but with another state{variables}",
        (
            "Save and restore every variable that the loop changes, also the state of random "
            "generators"
        ),
    )


def _changed_variables(result: ProbeResult, plain: ProbeResult) -> str:
    """Name the variables that are off at the first checkpoint after the last resume."""
    *killed, last = (_checkpoints(process) for process in result.processes)
    position, reference = sum(map(len, killed)), _checkpoints(plain.processes[0])
    if not last or not 0 < position < len(reference):
        return ""
    before, expected, actual = reference[position - 1], reference[position], last[0]
    names = [
        name
        for name, value in expected.items()
        # Only what the loop changes is state; the rest may say where the job has begun.
        if before.get(name) != value and actual.get(name, value) != value
    ]
    texts = [
        f"`{name}` differs"
        if expected[name][0] == "#"
        else f"`{name}` is {actual[name]} and should be {expected[name]}"
        for name in names
    ]
    return f"; at its next checkpoint {shorten_list(texts, _MAX_VARIABLES_SHOWN)}" if texts else ""


def _checkpoints(process: tuple[Observation, ...]) -> list[dict[str, str]]:
    return [one.details for one in process if one.kind == Step.CHECKPOINT]
