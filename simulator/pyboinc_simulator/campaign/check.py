"""``pyboinc simulate app_master.py``: chooses runs and compares each with a fault-free run.

The *master* is the user's program.  A :class:`Case` specifies one run: a seed, and the steps at
which the master is killed.  A :class:`Verdict` holds its result and a command to reproduce it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from pyboinc import config
from pyboinc.backends.local import choose_isolation
from pyboinc.config import Settings
from pyboinc.config.limits import LIMIT_READERS
from pyboinc.config.readers import format_value
from pyboinc.errors import ConfigurationError, PyboincError
from pyboinc.faults import FaultKind, FaultPlan
from pyboinc.master.program_runner import read_source
from pyboinc.printed import excerpt, pluralize, shell_quote
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.campaign.compare_runs import (
    REPLAY_ADVICE,
    Comparison,
    compare,
    end_of_stderr,
)
from pyboinc_simulator.campaign.copied_program import Program
from pyboinc_simulator.campaign.kill_points import KillPoint, choose_kill_points
from pyboinc_simulator.campaign.simulated_run import Run
from pyboinc_simulator.campaign.volunteers import Volunteers
from pyboinc_simulator.fork_pool import OnProgress, run_in_forks
from pyboinc_simulator.volunteers.availability import DAY

MASTER_SETTINGS = (*LIMIT_READERS, "max_output", "include")
"""The settings that are passed on to the master."""

SIMULATION_SETTINGS = (*MASTER_SETTINGS, "failure_rate", "fault", "workers", "isolation")
"""The settings that have an effect in a simulation."""

_ORDER_ADVICE = (
    "results arrive in a different order in each run: does the answer depend on which come first, "
    "or last? (A sum of fractions does, in its last digits.)"
)

_MISSING_FILE_ADVICE = (
    "A simulation runs the program in a copy of its directory. Put the files that it reads "
    "there, and open them by a relative path or with Path(__file__).with_name(...); other "
    "files are copied only if its source or its arguments name them"
)

PYBOINC_EXIT_CODES = range(1, 5)
"""PyBOINC's exit codes for a master that has failed.  Others are the program's own."""


@dataclass(frozen=True)
class Case:
    """A run: its seed, the number of random kills, and the step numbers of deliberate ones."""

    seed: int
    master_crashes: int = 0
    crash_at: tuple[int, ...] = ()

    def flags(self) -> list[str]:
        flags = ["--seed", str(self.seed)]
        if self.master_crashes:
            flags += ["--master-crashes", str(self.master_crashes)]
        for step in self.crash_at:
            flags += ["--crash-at", str(step)]
        return flags

    @property
    def master_starts(self) -> int:
        return 1 + self.master_crashes + len(self.crash_at)


@dataclass(frozen=True)
class Verdict:
    """A finished run and its comparison with the fault-free run."""

    case: Case
    run: Run
    comparison: Comparison
    repeat_command: str

    def __str__(self) -> str:
        kills = [
            "at its end" if step == "end" else f"at step {number}"  # the run may be shorter
            for number, step in zip(self.case.crash_at, self.run.kill_steps, strict=False)
        ]
        killed = f", killed {', '.join(kills)}" if kills else ""
        return f"seed {self.case.seed}{killed}"

    @property
    def differences(self) -> list[str]:
        return self.comparison.differences

    def explain(self) -> list[str]:
        """Return lines that say what differs, where the master was killed, and how to repeat it."""
        kills = [f"the master was killed before {step}" for step in self.run.kill_steps]
        return [*self.differences, *kills, f"repeat:  {self.repeat_command}"]

    def as_dict(self) -> dict[str, Any]:
        """Return the entry for this run in the ``--json`` output."""
        run = self.run
        return {
            "seed": self.case.seed,
            "same": not self.differences,
            "exit_code": run.last_exit.exit_code,
            "days": round(run.time / DAY, 6),
            "jobs": len(run.calls),
            "failed": run.failed,
            "retries": run.retries,
            "wrong_accepted": run.wrong,
            "killed_before": run.kill_steps,
            "differences": self.differences,
            "compared": self.comparison.compared,
            "not_compared": self.comparison.not_compared,
            "repeat": self.repeat_command,
        }


@dataclass(frozen=True)
class Options:
    """The program to check, its volunteers and settings, and the requested runs.

    ``hosts`` holds the ``--hosts`` values, ``flags`` the command-line form of ``settings``.
    """

    program: Path
    settings: Settings
    hosts: Sequence[str]
    flags: Sequence[str] = ()
    arguments: tuple[str, ...] = ()
    seed: int = 0
    seeds: int = 1
    master_crashes: int = 0
    crash_at: tuple[int, ...] = ()
    every_crash_point: bool = False
    processes: int = 1

    def __post_init__(self) -> None:
        read_source(self.program)  # raises if the program can't be read
        faults = self.settings.fault_plan(self.seed)
        if FaultKind.DISK_FULL in faults.kinds:
            raise ConfigurationError(
                "disk_full has no meaning in virtual time: a master whose disk is full ends with "
                "exit code 2 until someone frees space; try that on the local emulator: python "
                f"{self.program.name} --fault disk_full=..."
            )

    @property
    def master_program(self) -> Program:
        # A default that was passed as a flag would look to the master like the user's choice.
        flags = tuple(config.as_argv(self.settings.given(MASTER_SETTINGS)))
        return Program(self.program.absolute(), self.arguments, flags)

    def repeat_command(self, case: Case) -> str:
        words = ["pyboinc", "simulate", str(self.program)]
        for hosts in self.hosts:
            words += ["--hosts", hosts]
        words += [*self.flags, *case.flags()]
        if self.arguments:
            words += ["--", *self.arguments]
        return shell_quote(*words)


def make_campaign(options: Options) -> Campaign:
    """Return a new campaign for a program; the caller has to close it."""
    settings = options.settings
    isolation = choose_isolation(settings.isolation)
    return Campaign(options.master_program, settings.workers, isolation, settings.max_output)


class Check:
    """Performs the runs that *options* request, using *campaign*, and judges each of them."""

    def __init__(self, options: Options, campaign: Campaign) -> None:
        """Perform the fault-free run; raise if the program fails or submits no jobs."""
        self._options = options
        self._campaign = campaign
        self._volunteers = Volunteers(options.hosts)
        self.host_count = self._volunteers.number
        self.fault_free = campaign.fault_free_run(options.seed)
        _require_success(options.program, self.fault_free)

    def job_sizes(self) -> list[float]:
        """Return the size (FLOP) of each job; nothing unless the user has given all sizes."""
        default = self._options.settings.given(["fpops"]).get("fpops")
        sizes = [call.limits.get("fpops", default) for call in self.fault_free.calls]
        return [] if None in sizes else sizes

    def cases(self) -> list[Case]:
        options = self._options
        seeds = range(options.seed, options.seed + options.seeds)
        cases = [Case(seed, options.master_crashes, options.crash_at) for seed in seeds]
        if not options.every_crash_point:
            return cases
        killed_cases = []
        for case in cases:
            steps = sum(step.times for step in self._run(case).last_exit.steps)
            killed_cases += [replace(case, crash_at=(number,)) for number in range(1, steps + 1)]
        return killed_cases

    def verdicts(
        self,
        cases: Sequence[Case],
        on_start: Callable[[int, int], object] = lambda case, starts: None,
    ) -> Iterator[Verdict]:
        """Run *cases* in parallel and yield each verdict as soon as it is ready.

        Each time a master starts, *on_start* receives the index of the case and the number of
        masters started for it so far.
        """
        tasks = [partial(self._verdict, case) for case in cases]
        processes = self._options.processes
        for _, verdict in run_in_forks(tasks, processes, self._campaign.in_a_fork, on_start):
            yield verdict

    def _verdict(self, case: Case, on_start: OnProgress) -> Verdict:
        run = self._run(case, on_start)
        comparison = self._compare(run)
        if advice := self._find_advice(case, run, comparison):
            comparison.differences.append(advice)
        return Verdict(case, replace(run, files={}), comparison, self._options.repeat_command(case))

    def _find_advice(self, case: Case, run: Run, comparison: Comparison) -> str | None:
        """Return a likely cause of the differences that the comparison alone cannot see."""
        settings = self._options.settings
        quorums = [call.limits.get("quorum", settings.quorum) for call in run.calls]
        if comparison.differences and FaultKind.WRONG in settings.fault and 1 in quorums:
            return (
                "with a quorum of 1, wrong outputs (--fault wrong) are accepted as right; use "
                "--quorum 2 or more, and do not lower it for single calls"
            )
        if not comparison.is_unexplained:
            return None
        kills_matter = run.kill_steps and self._is_same_without_kills(case)
        return REPLAY_ADVICE if kills_matter else _ORDER_ADVICE

    def _compare(self, run: Run) -> Comparison:
        repeat_fault_free = partial(self._campaign.repeat_fault_free_run, self._options.seed)
        return compare(self.fault_free, run, repeat_fault_free)

    def _is_same_without_kills(self, case: Case) -> bool:
        """Rerun *case* without killing the master; return whether it matches the fault-free run."""
        settings = self._options.settings
        kinds = {**settings.fault, FaultKind.MASTER_KILLED: 0.0}
        faults = FaultPlan(settings.failure_rate, kinds, case.seed)
        return not self._compare(self._campaign.run(self._volunteers, faults)).differences

    def _run(self, case: Case, on_start: OnProgress = lambda starts: None) -> Run:
        faults: FaultPlan = self._options.settings.fault_plan(case.seed)
        kill_points = [KillPoint(number) for number in case.crash_at]
        kill_points += choose_kill_points(
            case.seed, case.master_crashes, self.fault_free.last_exit.steps
        )
        return self._campaign.run(self._volunteers, faults, kill_points, on_start=on_start)


def _require_success(program: Path, fault_free: Run) -> None:
    """Raise unless the *fault_free* run is something to compare other runs with."""
    exit_code, stderr = fault_free.last_exit.exit_code, fault_free.last_exit.stderr
    stderr_text = f"it said:\n{excerpt(end_of_stderr(stderr)) or 'nothing'}"
    if re.search("^FileNotFoundError:", stderr, re.MULTILINE):  # the program's error, not a slave's
        stderr_text += f"\n{_MISSING_FILE_ADVICE}"
    if not fault_free.contacted_project:
        how = "before it called pyboinc_master"
        if exit_code not in PYBOINC_EXIT_CODES:
            how = "and never called pyboinc_master (or asks for another backend itself)"
        raise ConfigurationError(
            f"{program} ended with exit code {exit_code} {how}, so there is nothing to simulate; "
            f"{stderr_text}"
        )
    if exit_code in PYBOINC_EXIT_CODES or exit_code < 0:
        raise PyboincError(
            f"without faults it ends with exit code {exit_code}: fix that first; {stderr_text}"
        )
    if not fault_free.calls:
        raise ConfigurationError(
            f"{program} made no job, so there is nothing to simulate. If it skips work whose "
            f"results are in its directory, simulate it in a copy without them; {stderr_text}"
        )


def settings_for(program: Path, flags: Sequence[str]) -> Settings:
    """Load a program's settings from *flags*, the environment and its ``pyboinc.toml``."""
    return config.load(program.absolute().parent, argv=flags)


def summarise_run(run: Run) -> str:
    """Describe a run in a few words: jobs, retries, days and kills."""
    phrases = [pluralize(len(run.calls), "job")]
    if run.failed:
        phrases.append(f"{run.failed} failed")
    phrases.append(pluralize(run.retries, "retry", "retries"))
    days = format_value(round(run.time / DAY, 1))
    phrases.append("1 day" if days == "1" else f"{days} days")
    kills = len(run.kill_steps)
    if kills:
        phrases.append("killed once" if kills == 1 else f"killed {kills} times")
    return ", ".join(phrases)
