"""The check *portability*: a job returns the same output on a host that is unlike this computer.

A *trait* is one way in which a host can differ, such as having no network (``probes/probe.py``).
Each sampled job is first run with all traits together.  Only if that changes its output are the
traits tried one by one.

A *contact* is an observation that the job has used something that a trait affects, such as opening
a socket.  Contacts give a finding its location and its cause.

``FOREIGN_TRAITS`` are those that must never change an output.  Two more are tried only where they
matter.  ``LAST_BITS`` (math functions round differently) is for jobs with a quorum.  ``ALL_FILES``
(the host has all of the user's files) is for jobs that make a *lookup*: they look for a file that
the user has, but that is not sent.  A *suspect* is a trait that gets a scenario of its own, which
`examine` runs.  `NotObserved` means that an experiment did not go as planned, and so proves
nothing.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from pyboinc.messages.formatting import pluralize, shorten_list
from pyboinc_simulator.answers.as_lines import lines_of_output
from pyboinc_simulator.answers.lines import ChangeKind, Tolerance, compare_lines
from pyboinc_simulator.campaign.scenario import Event, Kind, Scenario
from pyboinc_simulator.checks.experiments import Experiments, NotObserved
from pyboinc_simulator.checks.findings import CheckResult, Finding, Severity
from pyboinc_simulator.checks.job_experiments import (
    JobExperiments,
    line_at_fault,
    names_of_differing_files,
)
from pyboinc_simulator.checks.varying_outputs import ComparedProbe, compare_probe, effect_on_answer
from pyboinc_simulator.probes.probe import FOREIGN_TRAITS, Observation, Probe, SlaveStep, Trait

NAME = "portability"


class _TraitAdvice(NamedTuple):
    """What to report if a trait changes a job.  ``{}`` in *cause* stands for what the job used."""

    cause: str
    fix: str
    severity: Severity = Severity.WARNING


_ADVICE: dict[str, _TraitAdvice] = {
    Trait.NO_FILES: _TraitAdvice(
        "it uses {}, which is on your computer only",
        "Put the data into the input, or name the file in include and open it by a relative path",
        Severity.ERROR,  # no volunteer has such a file
    ),
    Trait.NO_NETWORK: _TraitAdvice(
        "it connects to {}, which a volunteer's computer may be unable to reach",
        "Fetch the data in the master, and put it into the input",
    ),
    Trait.NO_PROGRAMS: _TraitAdvice(
        "it starts {}, which a volunteer's computer may be unable to run",
        "Do that step in Python, or send the program with include",
    ),
    Trait.ENCODING: _TraitAdvice(
        "it opens {} without an encoding, so the host's default is used; here that was cp1252",
        'Give encoding="utf-8" to open() and read_text()',
    ),
    Trait.WINDOWS: _TraitAdvice("{}", ""),  # each contact has its own cause and fix
    Trait.HASH_SEED: _TraitAdvice(
        "it depends on hash() of a string or on the order of a set, which differ between hosts",
        "Use zlib.crc32 or hashlib in place of hash(), and sort sets",
    ),
    Trait.TIME_ZONE: _TraitAdvice(
        "it converts times with the host's own time zone",
        "Give every datetime a time zone, such as datetime.UTC",
    ),
    Trait.FILE_ORDER: _TraitAdvice(
        "it uses the files in {} in the order in which the file system lists them",
        "Sort the result of os.listdir, glob or iterdir",
    ),
    Trait.LAST_BITS: _TraitAdvice(
        "it calls {}, whose last bit differs between systems, and compare does not allow for that",
        "Write `compare = pyboinc.close_to(relative=1e-9)` in app_types.py",
    ),
    Trait.ALL_FILES: _TraitAdvice(
        "it looks for {}, which exists here but is not sent, and continues without it; given the "
        "file, it returns another output",
        "Name the file, or its directory, in include=[...]",
    ),
}

TRAITS = tuple(_ADVICE)

_TRAITS_WITHOUT_CONTACTS = Trait.TIME_ZONE, Trait.HASH_SEED
"""The traits whose use by a job can't be observed."""

_USUAL_TOLERANCE = Tolerance(1e-9)
_MAX_JOBS_RECOMPUTED = 100
_MAX_SECONDS_RECOMPUTED = 300.0
_MAX_SUBJECTS_SHOWN = 3


def run(experiments: Experiments, result: CheckResult) -> None:
    jobs = JobExperiments(experiments)
    reported: set[str] = set()
    for count, job in enumerate(jobs.jobs_to_test(result), 1):
        remaining = tuple(trait for trait in FOREIGN_TRAITS if trait not in reported)
        has_quorum = jobs.calls[job].limits.quorum > 1
        compared, suspects = _try_together(jobs, job, remaining, result)
        lookups = compared.result.observed(SlaveStep.LOOKUP)
        if compared.result.observed(SlaveStep.PROCESS):
            result.note_not_checked("the processes that jobs start, on a host unlike this one")
            # With the trait Windows, multiprocessing spawns its workers, and they inherit no
            # traits.  Try again without it, so that they are forked.
            without_windows = tuple(trait for trait in remaining if trait != Trait.WINDOWS)
            compared, more_suspects = _try_together(jobs, job, without_windows, result)
            suspects += [trait for trait in more_suspects if trait not in suspects]
            lookups = lookups or compared.result.observed(SlaveStep.LOOKUP)
        if has_quorum:  # with a quorum, the check determinism covers the hash seed
            suspects = [*(trait for trait in suspects if trait != Trait.HASH_SEED), Trait.LAST_BITS]
        if lookups:
            suspects.append(Trait.ALL_FILES)
        for trait in suspects:
            finding = None if trait in reported else examine(experiments, _scenario(job, trait))
            if finding is not None:
                reported.add(trait)
                result.add(finding)
        result.exercised[:] = [f"{pluralize(count, 'job')} on a host unlike this one"]
    if packages := sorted(experiments.campaign.slaves.packages):
        flags = " ".join(f"--with {name}" for name in packages)
        result.not_checked.append(f"whether hosts have what jobs import: pyboinc build {flags}")


def _try_together(
    jobs: JobExperiments, job: int, traits: tuple[Trait, ...], result: CheckResult
) -> tuple[ComparedProbe, list[Trait]]:
    """Probe *job* with all *traits*.  Return the result, and the traits that change it alone."""
    compared = compare_probe(jobs, job, Probe(traits))
    suspects = _suspects(jobs, job, traits, compared) if compared.evidence else []
    reason = f"job {job} differs on another host, but no one trait does it"
    if compared.evidence and not suspects and reason not in result.incomplete:
        result.incomplete.append(reason)
    return compared, suspects


def _suspects(
    jobs: JobExperiments, job: int, traits: tuple[Trait, ...], compared: ComparedProbe
) -> list[Trait]:
    """Return the *traits* that each change *job*.  *compared* is the result with all of them."""
    # If the job has failed because of one trait, it may not have reached the others.
    candidates = (
        trait
        for trait in traits
        if compared.has_failed
        or trait in _TRAITS_WITHOUT_CONTACTS
        or compared.result.observed(trait)
    )
    suspects = []
    for trait in candidates:
        # NotObserved is raised for a job that fails in every probe, whatever its traits, such as a
        # job that connects to its master.
        with suppress(NotObserved):
            if compare_probe(jobs, job, Probe((trait,))).evidence:
                suspects.append(trait)
    return suspects


def _scenario(job: int, trait: str) -> Scenario:
    return Scenario.of(Event(Kind.HOST, job, name=trait))


def find_missed_file(experiments: Experiments, job: int) -> Finding | None:
    """Return a finding if *job* has another output when it gets the files that it looks for."""
    return examine(experiments, _scenario(job, Trait.ALL_FILES))


def examine(experiments: Experiments, scenario: Scenario) -> Finding | None:
    """Run the job of *scenario* with its trait; return a finding if that changes the job."""
    jobs = JobExperiments(experiments)
    job = jobs.job_of(scenario)
    probe = scenario.probe_of(job) or Probe()
    trait = next((trait for trait in probe.traits if trait in _ADVICE), Trait.NO_FILES)
    compared = (
        _disagreement(jobs, job, probe)
        if trait == Trait.LAST_BITS
        else compare_probe(jobs, job, probe)
    )
    contacts = compared.result.observed(SlaveStep.LOOKUP if trait == Trait.ALL_FILES else trait)
    if compared.has_failed and not contacts and trait not in _TRAITS_WITHOUT_CONTACTS:
        raise NotObserved(f"job {job} fails in the imitation of {trait}, for an unknown reason")
    # If the job had no contact with the trait, any difference is due to chance.
    if not compared.evidence or not (contacts or trait in _TRAITS_WITHOUT_CONTACTS):
        return None
    severity = _ADVICE[trait].severity
    evidence = compared.evidence
    if not compared.has_failed and (compared.is_random or trait == Trait.HASH_SEED):
        # A different output may be equally valid here, so the program's answer decides.
        answer = effect_on_answer(jobs, scenario, compared)
        if not experiments.check_values_differ(answer):
            scenario = jobs.extend_to_many_jobs(scenario)
            answer = effect_on_answer(jobs, scenario, compared)
            if not experiments.check_values_differ(answer):
                return None
        # The event ALIKE gives many jobs the trait.  If it took that to change the answer, the
        # effect of a single job is within the user's tolerance.
        if scenario.find(Kind.ALIKE):
            severity = Severity.WARNING
        elif trait == Trait.HASH_SEED:
            is_wrong = _needs_one_hash_seed(experiments, scenario, job)
            severity = Severity.ERROR if is_wrong else Severity.WARNING
        evidence += answer.evidence
    elif not compared.has_failed and severity is Severity.ERROR:
        answer = effect_on_answer(jobs, scenario, compared)
        if answer.change is not ChangeKind.VALUE:
            severity = Severity.WARNING
    effect = "fails" if compared.has_failed else "returns another output"
    if trait == Trait.LAST_BITS:
        effect = "misses its quorum"
    title = f"a job {effect} on a host with {trait}"
    finding = Finding(
        NAME, severity, title, scenario, evidence, line_at_fault(compared.result.stderr)
    )
    with experiments.explaining():  # this suppresses errors; the finding then has no cause
        return _explain(experiments, finding, trait, compared, contacts)
    return finding


def _needs_one_hash_seed(experiments: Experiments, scenario: Scenario, job: int) -> bool:
    """Whether the answer is right again if all jobs get the same other hash seed as *job*.

    The program then relies on all jobs having one seed.  That is an error, because volunteers never
    have the same seed.  If the answer differs even so, the hash may only seed random numbers, and
    each answer may be valid.  Return False without trying if recomputing all jobs would take too
    long.
    """
    count = len(experiments.baseline.calls)
    if count > _MAX_JOBS_RECOMPUTED or experiments.baseline.seconds > _MAX_SECONDS_RECOMPUTED:
        return False
    compared = experiments.attempt(Scenario.of(*scenario, Event(Kind.ALIKE, job, count)))
    return compared.change is not ChangeKind.VALUE


def _explain(
    experiments: Experiments,
    finding: Finding,
    trait: str,
    compared: ComparedProbe,
    contacts: list[Observation],
) -> Finding:
    """Return *finding* with the cause and the fix that go with the job's *contacts*."""
    advice = _ADVICE[trait]
    as_original = experiments.campaign.as_original
    if not contacts:
        return replace(finding, cause=advice.cause, fix=advice.fix)
    at_fault = [observation for observation in contacts if observation.location == finding.location]
    contacts = at_fault or contacts
    contact = contacts[-1 if compared.has_failed else 0]
    finding = replace(finding, location=contact.location)
    # Contacts with different fixes are different problems.  Any may be the cause, so list them all.
    if len({observation.details.get("fix") for observation in contacts}) > 1:
        lines = (
            f"{observation.location}: {as_original(observation.subject)}"
            for observation in contacts
        )
        return replace(finding, evidence=(*finding.evidence, *lines))
    subjects = (
        [contact.subject]
        if compared.has_failed
        else [observation.subject for observation in contacts]
    )
    names = as_original(shorten_list(list(dict.fromkeys(subjects)), _MAX_SUBJECTS_SHOWN))
    cause = advice.cause.format(names)
    fix = contact.details.get("fix", advice.fix)
    if trait == Trait.LAST_BITS and finding.scenario is not None:
        expected = JobExperiments(experiments).output_of(finding.scenario.jobs[0])
        lines_of_both = lines_of_output(expected), lines_of_output(compared.result.output or b"")
        if compare_lines(*lines_of_both, tolerance=_USUAL_TOLERANCE).change:
            cause = f"{cause}; the job amplifies the difference beyond nine digits"
            fix = ""
        elif files := names_of_differing_files(expected, compared.result.output or b""):
            cause = f"it calls {names}, whose last bit differs between systems, and changes {files}"
            fix = (
                "A quorum needs the same bytes in files, whatever compare says; round the numbers "
                "before you write them, or return them as values and let compare allow for that"
            )
    return replace(finding, cause=cause, fix=fix)


def _disagreement(jobs: JobExperiments, job: int, probe: Probe) -> ComparedProbe:
    """Compare the output of *probe* as a quorum would, with the user's ``compare``.

    No difference is reported for a job whose outputs also disagree without the probe's traits.
    """
    expected = jobs.output_of(job)
    result = jobs.probe(job, probe)
    if result.output is None:
        reason = jobs.failure_of(job, result)[-1].strip()
        raise NotObserved(f"job {job} has no output with {Trait.LAST_BITS}: {reason}")
    if jobs.agree(expected, result.output):
        return ComparedProbe(result)
    plain = jobs.probe(job, Probe()).output
    if plain is None or not jobs.agree(expected, plain):
        return ComparedProbe(result)
    return ComparedProbe(result, jobs.show_disagreement(job, expected, result.output))
