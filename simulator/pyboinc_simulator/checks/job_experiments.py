"""Runs single jobs of the baseline as probes, and says whether their output is still the same."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from pyboinc.app.shown_values import texts_of_job
from pyboinc.errors import ConfigurationError
from pyboinc.printed import excerpt_line
from pyboinc_simulator.answers.as_lines import lines_of_output
from pyboinc_simulator.answers.compare import show_difference
from pyboinc_simulator.answers.lines import Change, LineDifference, compare_lines
from pyboinc_simulator.campaign.scenario import Scenario
from pyboinc_simulator.campaign.slaves import SlaveExit
from pyboinc_simulator.checks.experiments import Experiments, end_of_stderr, exit_text
from pyboinc_simulator.probes.launcher import ProbeResult
from pyboinc_simulator.probes.probe import Probe, Trait

JOBS_PER_SLAVE = 3

_FRAME_PATTERN = re.compile(r'^ *File "([^"<]+)", line (\d+)', re.MULTILINE)


@dataclass(frozen=True)
class JobTrial:
    """The *result* of a probe, and the *evidence* if its output is missing or has changed.

    *varies* is whether a part of the output differs in every run, and so was not compared.
    """

    result: ProbeResult
    evidence: tuple[str, ...] = ()
    varies: bool = False

    @property
    def has_failed(self) -> bool:
        return self.result.output is None


class JobExperiments:
    """Experiments on the jobs of the baseline, which are named by their numbers."""

    def __init__(self, experiments: Experiments) -> None:
        self._experiments = experiments
        self._campaign = experiments.campaign
        self.calls = experiments.baseline.calls

    def sample(self, candidates: Sequence[int] | None = None) -> list[int]:
        """Return the first, a middle and the last job of each slave, among those that succeeded."""
        by_slave: dict[str, list[int]] = defaultdict(list)
        for job in range(len(self.calls)) if candidates is None else candidates:
            if self.exit_of(job).output_file is not None:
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
        return f"job {job}, {excerpt_line(texts.input or texts.first_call[0])}"

    def probe(self, job: int, probe: Probe) -> ProbeResult:
        experiments, asked = self._experiments, self._experiments.options.scenario
        experiments.require_time(self.exit_of(job).seconds * (1 + bool(probe.interruptions)))
        is_asked = asked is not None and asked.probe_of(job) == probe
        with experiments.debugging(is_asked), self._campaign.after_baseline():
            return self._campaign.slaves.probe(self.calls[job].job, probe)

    def attempt(self, job: int, probe: Probe) -> JobTrial:
        """Run *probe*, and compare its output with that of the job when it is left alone."""
        result = self.probe(job, probe)
        if result.output is None:
            code = result.exit_code
            ending = "does not end" if code is None else f"fails with {exit_text(code)}"
            return JobTrial(
                result, (f"{self.describe(job)}, {ending}:", *end_of_stderr(result.stderr))
            )
        # With a fast clock a job may compute something else, so it is compared with its like.
        base = Probe(tuple(trait for trait in probe.traits if trait == Trait.FAST_CLOCK))
        expected = self.probe(job, base).output if base.traits else self.output_of(job)
        if expected is None or result.output == expected:
            return JobTrial(result)
        repeats = (base._replace(repetition=1), Probe((Trait.FAST_CLOCK,)), Probe())
        outputs = filter(None, (self.probe(job, repeat).output for repeat in repeats))
        difference = compare_outputs(expected, result.output, list(outputs))
        varies = difference.masked is not None
        if difference.change in (Change.NONE, Change.ROUNDING):
            return JobTrial(result, varies=varies)
        return JobTrial(result, self.show(job, difference), varies)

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
    return LineDifference(Change.VALUE, sorted(missing), sorted(added))


def line_at_fault(stderr: str) -> str:
    """Return the user's innermost line in a job's traceback, which gives it by a relative path."""
    frames = [f"{file}:{line}" for file, line in _FRAME_PATTERN.findall(stderr) if file[0] != "/"]
    return frames[-1] if frames else ""
