"""The check *portability*: a job returns the same output on a host that is unlike this computer."""

from __future__ import annotations

from typing import NamedTuple

from pyboinc.formatting import pluralize
from pyboinc_simulator.answers.lines import ChangeKind
from pyboinc_simulator.campaign.scenario import Event, Kind, Scenario
from pyboinc_simulator.checks.experiments import Experiments
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.job_experiments import (
    JobExperiments,
    JobTrial,
    exact_difference,
    line_at_fault,
)
from pyboinc_simulator.probes.probe import Probe, Step, Trait

NAME = "portability"


class _Meaning(NamedTuple):
    """What it means if a trait matters.  ``{}`` in the *cause* is what the job was using."""

    cause: str
    fix: str
    severity: Severity = Severity.WARNING


_MEANINGS: dict[str, _Meaning] = {
    Trait.NO_FILES: _Meaning(
        "it uses {}, which is on your computer only",
        "Put the data into the input, or name the file in include and open it by a relative path",
        Severity.ERROR,  # no volunteer has it
    ),
    Trait.NO_NETWORK: _Meaning(
        "it connects to {}, which a volunteer's computer may be unable to reach",
        "Fetch the data in the master, and put it into the input",
    ),
    Trait.NO_PROGRAMS: _Meaning(
        "it starts the program {}, which is not sent with it",
        "Do that step in Python, or send the program with include",
    ),
    Trait.ENCODING: _Meaning(
        "it opens {} without an encoding, so the host's default is used; here that was cp1252",
        'Give encoding="utf-8" to open() and read_text()',
    ),
    Trait.WINDOWS: _Meaning(
        "it uses {}, which Windows lacks or forbids",
        'Keep <>:"|?* out of file names, and avoid what only Unix has, such as /tmp',
    ),
    Trait.TIME_ZONE: _Meaning(
        "it converts times with the host's own time zone",
        "Give every datetime a time zone, such as datetime.UTC",
    ),
    Trait.FILE_ORDER: _Meaning(
        "it uses the files in {} in the order in which the file system lists them",
        "Sort the result of os.listdir, glob or iterdir",
    ),
    Trait.LAST_BITS: _Meaning(
        "it calls {}, whose last bit differs between systems, and compare does not allow for that",
        "Write `compare = pyboinc.close_to(relative=1e-9)` in app_types.py",
    ),
    Trait.ALL_FILES: _Meaning(
        "it looks for {}, which exists here but is not sent, and continues without it; given the "
        "file, it returns another output",
        "Name the file, or its directory, in include=[...]",
    ),
}

_FOREIGN = tuple(trait for trait in _MEANINGS if trait not in (Trait.LAST_BITS, Trait.ALL_FILES))


def run(experiments: Experiments, result: CheckResult) -> None:
    jobs = JobExperiments(experiments)
    found: set[str] = set()
    for count, job in enumerate(jobs.sample(), 1):
        # One probe has all traits; only if that fails are they tried one by one.
        remaining = tuple(trait for trait in _FOREIGN if trait not in found)
        suspects = list(remaining) if jobs.attempt(job, Probe(remaining)).evidence else []
        if jobs.calls[job].limits.quorum > 1:
            suspects.append(Trait.LAST_BITS)
        if jobs.probe(job, Probe(remaining)).observed(Step.LOOKUP):
            suspects.append(Trait.ALL_FILES)
        for trait in suspects:
            finding = None if trait in found else examine(experiments, _scenario(job, trait))
            if finding is not None:
                found.add(trait)
                result.add(finding)
        result.exercised[:] = [f"{pluralize(count, 'job')} on a host unlike this one"]
    if packages := sorted(experiments.campaign.slaves.packages):
        flags = " ".join(f"--with {name}" for name in packages)
        result.not_checked.append(f"whether hosts have what jobs import: pyboinc build {flags}")


def _scenario(job: int, trait: str) -> Scenario:
    return Scenario.of(Event(Kind.HOST, job, name=trait))


def find_missed_file(experiments: Experiments, job: int) -> Finding | None:
    """Report it if *job* returns something else once it gets the files that it looks for."""
    return examine(experiments, _scenario(job, Trait.ALL_FILES))


def examine(experiments: Experiments, scenario: Scenario) -> Finding | None:
    jobs = JobExperiments(experiments)
    job = jobs.job_of(scenario)
    probe = scenario.probe_of(job) or Probe()
    trait = next((trait for trait in probe.traits if trait in _MEANINGS), Trait.NO_FILES)
    trial = (
        _disagreement(jobs, job, probe) if trait == Trait.LAST_BITS else jobs.attempt(job, probe)
    )
    contacts = trial.result.observed(Step.LOOKUP if trait == Trait.ALL_FILES else trait)
    # A job that has not met the trait differs by chance; it meets the time zone unobserved.
    has_met_trait = contacts or (trait == Trait.TIME_ZONE and not trial.needs_master)
    if not trial.evidence or not has_met_trait:
        return None
    meaning, contact = (
        _MEANINGS[trait],
        next(iter(contacts[-1:] if trial.has_failed else contacts), None),
    )
    subject = experiments.campaign.as_original(contact.subject) if contact else ""
    severity = meaning.severity
    is_error = severity is Severity.ERROR and not trial.has_failed
    if is_error and experiments.attempt(scenario).change is not ChangeKind.VALUE:
        severity = Severity.WARNING
    effect = "fails" if trial.has_failed else "returns another output"
    if trait == Trait.LAST_BITS:
        effect = "misses its quorum"
    return Finding(
        NAME,
        severity,
        f"a job {effect} on a host with {trait}",
        scenario,
        trial.evidence,
        location=contact.location if contact else line_at_fault(trial.result.stderr),
        cause=meaning.cause.format(subject),
        fix=meaning.fix,
    )


def _disagreement(jobs: JobExperiments, job: int, probe: Probe) -> JobTrial:
    """Judge *probe* as a quorum would, unless the job disagrees even with itself."""
    expected, result = jobs.output_of(job), jobs.probe(job, probe)
    if result.output is None or jobs.agree(expected, result.output):
        return JobTrial(result)
    plain = jobs.probe(job, Probe()).output
    if plain is None or not jobs.agree(expected, plain):
        return JobTrial(result)
    return JobTrial(result, jobs.show(job, exact_difference(expected, result.output)))
