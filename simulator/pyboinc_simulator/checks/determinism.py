"""The check *determinism*: under a quorum, a job's outputs from two interpreters agree."""

from __future__ import annotations

from contextlib import suppress

from pyboinc.formatting import pluralize
from pyboinc_simulator.campaign.scenario import Event, Kind, Scenario
from pyboinc_simulator.checks.experiments import Experiments, OutOfTime
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.job_experiments import JobExperiments, exact_difference
from pyboinc_simulator.probes.probe import Probe, Trait

NAME = "determinism"

_HASH_SEEDS_TRIED = 2  # a small set has the same order under some seeds

_CAUSES: dict[tuple[str, ...], tuple[str, str]] = {
    (): (
        (
            "they agree if Python's hash seed is fixed, so the job depends on hash() of a string, "
            "or on the order of a set"
        ),
        "Sort the set; seed a generator with the string itself, or with hashlib",
    ),
    (Trait.FIXED_RANDOM,): (
        (
            "they agree if the system's randomness is fixed, so the job draws from a generator "
            "that has no seed"
        ),
        "Seed the generator from the job's input",
    ),
    (Trait.FAST_CLOCK,): (
        "they agree if the clock is fixed, so the output depends on a time or a duration",
        "Keep times out of seeds and outputs, or let compare in app_types.py ignore that field",
    ),
}
"""What makes two runs agree, and the cause and the fix that follow from it."""

_OTHER_CAUSE = (
    (
        "it is not the hash seed, the system's randomness or the time module; it may be a process "
        "ID, a path, datetime.now() or the order in which threads end"
    ),
    "Make the output depend on the input alone, or let compare in app_types.py ignore that part",
)


def run(experiments: Experiments, result: CheckResult) -> None:
    jobs = JobExperiments(experiments)
    sample = jobs.sample(jobs.with_quorum())
    if not sample:
        result.not_checked.append("there is no quorum, so outputs need not agree")
        return
    for count, job in enumerate(sample, 1):
        finding = examine(experiments, Scenario.of(Event(Kind.HOST, job, name=Trait.HASH_SEED)))
        result.exercised[:] = [f"{pluralize(count, 'job')} again in other interpreters"]
        if result.add(finding):
            return


def examine(experiments: Experiments, scenario: Scenario) -> Finding | None:
    jobs = JobExperiments(experiments)
    job = jobs.job_of(scenario)
    probe, first = scenario.probe_of(job) or Probe(), jobs.output_of(job)
    for repetition in range(_HASH_SEEDS_TRIED):
        second = jobs.probe(job, probe._replace(repetition=repetition)).output
        if second is not None and not jobs.agree(first, second):
            break
    else:
        return None
    location, cause, fix = "", "", ""
    with suppress(OutOfTime):
        location, cause, fix = _explain(jobs, job)
    title = (
        f"two hosts do not agree on a job, so its quorum of {jobs.calls[job].limits.quorum} is not "
        "reached"
    )
    evidence = jobs.show(job, exact_difference(first, second))
    return Finding(NAME, Severity.ERROR, title, scenario, evidence, location, cause, fix)


def _explain(jobs: JobExperiments, job: int) -> tuple[str, str, str]:
    """Return the location, the cause and the fix: fix one thing at a time, until two runs agree."""
    for traits, (cause, fix) in _CAUSES.items():
        one, other = (jobs.probe(job, Probe(traits, repetition=number)) for number in range(2))
        if one.output and other.output and jobs.agree(one.output, other.output):
            contacts = [contact for trait in traits for contact in one.observed(trait)]
            return contacts[0].location if contacts else "", cause, fix
    return "", *_OTHER_CAUSE
