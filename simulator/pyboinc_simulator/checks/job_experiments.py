"""Runs single jobs of the baseline as probes, and says whether their output is still the same."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace

from pyboinc.errors import ConfigurationError
from pyboinc.formatting import excerpt_line
from pyboinc.validation.shown_values import texts_of_job, tracebacks_in
from pyboinc_simulator.answers.as_lines import lines_of_output
from pyboinc_simulator.answers.compare import show_difference
from pyboinc_simulator.answers.lines import ChangeKind, LineDifference, compare_lines
from pyboinc_simulator.campaign.scenario import Scenario
from pyboinc_simulator.campaign.slaves import SlaveExit
from pyboinc_simulator.checks.experiments import Experiments, OutOfTime, end_of_stderr, exit_text
from pyboinc_simulator.probes.launcher import ProbeResult
from pyboinc_simulator.probes.probe import Probe, Trait

JOBS_PER_SLAVE = 3
_CONFIRMATIONS = 3

_FRAME_PATTERN = re.compile(r'^ *File "([^"<]+)", line (\d+)', re.MULTILINE)


@dataclass(frozen=True)
class JobTrial:
    """The *result* of a probe, and the *evidence* if its output is missing or has changed.

    *varies* is whether a part of the output differs in every run, and so was not compared.
    *needs_master* is whether the job fails in any probe, since the master has ended by then.
    """

    result: ProbeResult
    evidence: tuple[str, ...] = ()
    varies: bool = False
    needs_master: bool = False

    @property
    def has_failed(self) -> bool:
        return self.result.output is None


class JobExperiments:
    """Experiments on the jobs of the baseline, which are named by their numbers."""

    def __init__(self, experiments: Experiments) -> None:
        self._experiments = experiments
        self._campaign = experiments.campaign
        self.calls = experiments.baseline.calls

    def succeeded(self, candidates: Sequence[int] | None = None) -> list[int]:
        """Return the jobs that have an output, of all or among the *candidates*."""
        jobs = range(len(self.calls)) if candidates is None else candidates
        return [job for job in jobs if self.exit_of(job).output_file is not None]

    def sample(self, candidates: Sequence[int] | None = None) -> list[int]:
        """Return the first, a middle and the last job of each slave, among those that succeeded."""
        by_slave: dict[str, list[int]] = defaultdict(list)
        for job in self.succeeded(candidates):
            by_slave[self.calls[job].job.slave].append(job)
        steps = range(JOBS_PER_SLAVE)
        return sorted(
            {
                jobs[(len(jobs) - 1) * step // (JOBS_PER_SLAVE - 1)]
                for jobs in by_slave.values()
                for step in steps
            }
        )

    def with_quorum(self) -> list[int]:
        return [job for job, call in enumerate(self.calls) if call.limits.quorum > 1]

    def job_of(self, scenario: Scenario) -> int:
        if len(scenario.jobs) != 1:
            raise ConfigurationError(f'this check takes a scenario of one job, not "{scenario}"')
        return scenario.jobs[0]

    def exit_of(self, job: int) -> SlaveExit:
        return self._campaign.slaves.exit_of(self.calls[job].job)

    def output_of(self, job: int) -> bytes:
        return self._campaign.slaves.read_output(self.exit_of(job))

    def describe(self, job: int) -> str:
        """Return the job with its input, as in ``job 3, Input(number=5)``."""
        call = self.calls[job].job
        texts = texts_of_job(call.slave, call.input, None)
        text = self._campaign.as_original(texts.input or texts.first_call[0])
        return f"job {job}, {excerpt_line(text)}"

    def probe(self, job: int, probe: Probe) -> ProbeResult:
        experiments, asked = self._experiments, self._experiments.options.scenario
        experiments.require_time(self.exit_of(job).seconds * (1 + bool(probe.interruptions)))
        is_asked = asked is not None and asked.probe_of(job) == probe
        with experiments.debugging(is_asked), self._campaign.after_baseline():
            return self._campaign.slaves.probe(self.calls[job].job, probe)

    def attempt(self, job: int, probe: Probe) -> JobTrial:
        """Run *probe*, and compare its output with that of the job when it is left alone."""
        result = self.probe(job, probe)
        # With a fast clock a job may compute something else, so it is compared with its like.
        base = Probe(tuple(trait for trait in probe.traits if trait == Trait.FAST_CLOCK))
        if result.output is None:
            code = result.exit_code
            ending = "does not end" if code is None else f"fails with {exit_text(code)}"
            stderr = end_of_stderr(self._campaign.as_original(result.stderr))
            evidence = (f"{self.describe(job)}, {ending}:", *stderr)
            return JobTrial(result, evidence, needs_master=self.probe(job, base).output is None)
        expected = self.probe(job, base).output if base.traits else self.output_of(job)
        if expected is None or result.output == expected:
            return JobTrial(result)
        slave = self.calls[job].job.slave
        if (raised := tracebacks_in(slave, result.output)) and not tracebacks_in(slave, expected):
            stderr = end_of_stderr(self._campaign.as_original(next(iter(raised.values()))))
            failed = replace(result, output=None)
            needs_master = bool(tracebacks_in(slave, self.probe(job, base).output or b""))
            return JobTrial(
                failed, (f"{self.describe(job)}, raises:", *stderr), False, needs_master
            )
        return self._confirm(job, probe, base, expected)

    def _confirm(self, job: int, probe: Probe, base: Probe, expected: bytes) -> JobTrial:
        """Repeat both probes: an output with few values may be random, and recur by chance."""
        result = self.probe(job, probe)
        repeats, trial = [Probe((Trait.FAST_CLOCK,))], JobTrial(result)
        for repetition in range(_CONFIRMATIONS):
            repeats += [base._replace(repetition=2 * repetition + number) for number in (1, 2)]
            try:
                actual = self.probe(job, probe._replace(repetition=repetition)).output or b""
                outputs = [self.probe(job, repeat).output or expected for repeat in repeats]
            except OutOfTime:
                if not repetition:
                    raise
                break
            difference = compare_outputs(expected, actual, outputs)
            varies = difference.masked is not None
            if difference.change in (ChangeKind.NONE, ChangeKind.ROUNDING):
                return JobTrial(result, varies=varies)
            trial = JobTrial(result, trial.evidence or self.show(job, difference), varies)
        return trial

    def show(self, job: int, difference: LineDifference) -> tuple[str, ...]:
        heading = f"{self.describe(job)} (- expected, + actual):"
        return heading, *(f"  {line}" for line in show_difference(difference))

    def agree(self, first: bytes, second: bytes) -> bool:
        """Whether the project would count two outputs as the same, by the user's ``compare``."""
        with self._campaign.after_baseline() as validator:
            return validator.same(first, second)


def compare_outputs(
    expected: bytes, actual: bytes, repeats: Sequence[bytes] = ()
) -> LineDifference:
    old, new, *others = map(lines_of_output, (expected, actual, *repeats))
    return compare_lines(old, new, others)


def exact_difference(expected: bytes, actual: bytes) -> LineDifference:
    """Return the lines in which two outputs differ, if only in the last digit."""
    old, new = lines_of_output(expected), lines_of_output(actual)
    missing, added = set(old) - set(new), set(new) - set(old)
    return LineDifference(ChangeKind.VALUE, sorted(missing), sorted(added))


def line_at_fault(stderr: str) -> str:
    """Return the user's innermost line in a job's traceback, which gives it by a relative path."""
    frames = [f"{file}:{line}" for file, line in _FRAME_PATTERN.findall(stderr) if file[0] != "/"]
    return frames[-1] if frames else ""
