"""Runs a user's *master* (the program that submits jobs) in virtual time, with and without faults.

A :class:`Campaign` is a series of runs of one program.  :meth:`Campaign.fault_free_run` uses a
single computer that never fails.  :meth:`Campaign.run` uses simulated volunteers with seeded
faults, and kills and restarts the master at given points.  A correct program produces the same
output in both.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType
from typing import Any

from pyboinc.errors import ConfigurationError
from pyboinc.faults import FaultKind, FaultPlan, format_faults
from pyboinc.worker.worker import Isolation
from pyboinc_simulator.campaign.crashes import KillPoint, StepCount, downtime
from pyboinc_simulator.campaign.files_written import WrittenFile, files_written, read_stamps
from pyboinc_simulator.campaign.master_process import Master, Starter
from pyboinc_simulator.campaign.program_copy import Program, copy_program_files, link_if_large
from pyboinc_simulator.campaign.scratch import ScratchDirectory
from pyboinc_simulator.campaign.simulated_project import Project
from pyboinc_simulator.campaign.slaves import Slaves
from pyboinc_simulator.campaign.volunteers import OneFastComputer, Volunteers

MAX_KILLS = 1_000
"""The most times that the fault ``master_killed`` may occur in one run."""


@dataclass(frozen=True)
class Call:
    """One job submission: the *slave* (the script to run), its limits and its encoded input."""

    slave: str
    limits: Mapping[str, Any]
    input: bytes


@dataclass(frozen=True)
class MasterExit:
    """How one master process ended: its exit code (-N for signal N) and its output.

    ``steps`` counts the points it passed at which it could have been killed, and ``killed_before``
    names the one at which it was, if any.  ``files_outside`` lists the files it opened for writing
    outside its directory.
    """

    exit_code: int
    stdout: str
    stderr: str
    killed_before: str = ""
    steps: tuple[StepCount, ...] = ()
    files_outside: tuple[str, ...] = ()


@dataclass(frozen=True)
class Run:
    """The result of one run.  All master processes except the last were killed.

    ``time`` is in virtual seconds.  ``wrong`` counts the jobs whose accepted output is wrong.
    ``has_asked_project`` is true if the master ever contacted the project.  ``changed_call``
    describes the first call that differs from the fault-free run.  ``trace`` logs one line per
    event.  ``files`` holds the files that the program wrote.
    """

    master_exits: tuple[MasterExit, ...]
    time: float
    calls: tuple[Call, ...]
    retries: int
    failed: int
    wrong: int = 0
    has_asked_project: bool = True
    changed_call: str | None = None
    trace: tuple[str, ...] = ()
    files: Mapping[str, WrittenFile] = field(default_factory=dict)

    @property
    def last_exit(self) -> MasterExit:
        """The exit of the final master process."""
        return self.master_exits[-1]

    @property
    def killed_before(self) -> list[str]:
        """The step at which each earlier master process was killed."""
        return [master_exit.killed_before for master_exit in self.master_exits[:-1]]


class Campaign:
    """Runs one program many times.  A job that several runs have in common is computed once."""

    def __init__(
        self, program: Program, workers: int, isolation: Isolation, max_output: int
    ) -> None:
        self._program = program
        self._max_output = max_output
        self._run_count = 0
        self._fault_free: Run | None = None
        self._scratch_directory = ScratchDirectory(program.size())
        self._directory = self._scratch_directory.path  # each fork gets its own
        self._pristine_copy = self._directory / "program"
        preload = program.preload() if isolation == "fork" else ()
        self._starters = [Starter(number, preload) for number in range(2)]
        self._slaves = Slaves(self._directory / "slaves", workers, isolation, max_output)
        try:
            for starter in self._starters:
                starter.boot()
            self._program_in_copy = program.copy_with_dependencies(self._pristine_copy)
        except BaseException:  # also ^C: a large copy takes a while
            self.close()
            raise

    def fault_free_run(self, seed: int) -> Run:
        """Return the fault-free run, performing it on first use."""
        if self._fault_free is None:
            self._fault_free = self.run(OneFastComputer(), FaultPlan(seed=seed), first_starter=0)
        return self._fault_free

    def repeat_fault_free_run(self, seed: int) -> Run:
        """Repeat the fault-free run with a different hash seed."""
        return self.run(OneFastComputer(), FaultPlan(seed=seed), first_starter=1)

    def run(
        self,
        volunteers: Volunteers,
        faults: FaultPlan,
        kill_points: Sequence[KillPoint] = (),
        first_starter: int = 1,
        on_start: Callable[[int], object] = lambda starts: None,
    ) -> Run:
        """Run the program against *volunteers*, killing the master once at each of *kill_points*.

        Masters are forked alternately from two :class:`Starter` processes with different hash
        seeds, beginning with *first_starter*.  *on_start* receives each master's number as it
        starts.
        """
        project = Project(self._slaves, faults, volunteers, self._max_output)
        with self._copied_program() as directory:
            stamps_before = read_stamps(directory)
            master_exits: list[MasterExit] = []
            while not master_exits or _was_killed(master_exits[-1], faults):
                kills = len(master_exits)
                if kills:
                    project.pass_time(downtime(faults.seed, kills - 1))
                if kills > len(kill_points) + MAX_KILLS:
                    raise ConfigurationError(
                        f"the master was killed {kills} times and has not come to an end; "
                        "give master_killed a lower probability"
                    )
                on_start(kills + 1)
                kill_point = kill_points[kills] if kills < len(kill_points) else None
                starter = self._starters[(first_starter + kills) % 2]
                master = Master(
                    self._program, starter, directory, _master_flags(faults), kill_point
                )
                master_exits.append(_run_master(master, project))
            if project.refusal is not None:
                raise project.refusal
            return self._summarise(project, master_exits, files_written(directory, stamps_before))

    def _summarise(
        self, project: Project, master_exits: Sequence[MasterExit], files: Mapping[str, WrittenFile]
    ) -> Run:
        """Collect the results of a finished run."""
        calls = tuple(
            Call(job.call.slave, job.call.limits, job.distinct_job.input) for job in project.jobs
        )
        return Run(
            master_exits=tuple(master_exits),
            time=project.world.now,
            calls=calls,
            retries=project.retries,
            failed=project.failed,
            wrong=project.wrong,
            has_asked_project=project.has_been_asked,
            changed_call=_describe_changed_call(project, self._fault_free, calls),
            trace=tuple(project.trace),
            files=files,
        )

    @contextmanager
    def _copied_program(self) -> Iterator[Path]:
        """Yield a fresh, temporary copy of the program's directory."""
        self._run_count += 1
        new_copy = self._directory / f"run-{self._run_count}"
        try:
            copy_program_files(self._pristine_copy, new_copy, link_if_large)
            program_directory = new_copy / self._program_in_copy
            with _temporary_modules(program_directory):
                yield program_directory
        finally:
            shutil.rmtree(new_copy, ignore_errors=True)

    @contextmanager
    def in_a_fork(self) -> Iterator[None]:
        """Give a forked child its own directory and helper processes within the context."""
        self._directory = self._directory / str(os.getpid())
        self._directory.mkdir()
        self._slaves.after_fork(self._directory)
        for starter in self._starters:
            starter.after_fork()
        try:
            yield
        finally:
            self._end_processes()

    def _end_processes(self) -> None:
        """Stop the starters and workers that this process started."""
        for starter in self._starters:
            starter.close()
        self._slaves.close()

    def close(self) -> None:
        """End all processes, and remove all files."""
        self._end_processes()
        self._scratch_directory.close()


def _run_master(master: Master, project: Project) -> MasterExit:
    """Serve a master's requests to *project* until the master exits or is killed."""
    project.add_to_trace("master started")
    try:
        last_message = project.serve(master.channel)
        code, stdout, stderr = master.end()
    except BaseException:
        master.kill()
        raise
    killed_before = last_message.killed_before
    end = f"killed before {killed_before}" if killed_before else f"ended: {code}"
    project.add_to_trace(f"master {end}")
    steps = tuple(StepCount(*step) for step in last_message.steps)
    return MasterExit(code, stdout, stderr, killed_before, steps, tuple(last_message.files_outside))


def _was_killed(master_exit: MasterExit, faults: FaultPlan) -> bool:
    """Whether the master was killed by the simulation, or by the fault ``master_killed``."""
    may_be_killed = bool(master_exit.killed_before) or FaultKind.MASTER_KILLED in faults.kinds
    return master_exit.exit_code == -signal.SIGKILL and may_be_killed


def _master_flags(faults: FaultPlan) -> list[str]:
    """Return the master's flags.  ``master_killed`` is the only fault that it injects itself."""
    master_faults: dict[FaultKind, float] = {}
    if FaultKind.MASTER_KILLED in faults.probabilities:
        master_faults[FaultKind.MASTER_KILLED] = faults.probabilities[FaultKind.MASTER_KILLED]
    return [
        "--backend=simulated",
        f"--seed={faults.seed}",
        "--failure-rate=0",
        f"--fault={format_faults(master_faults)}",
    ]


def _describe_changed_call(
    project: Project, fault_free: Run | None, calls: Sequence[Call]
) -> str | None:
    """Describe the first call that differs from the fault-free run; None if none does.

    Executor calls are not compared: their order and their grouping into jobs may vary.
    """
    if fault_free is None or project.has_functions:
        return None
    for number, (expected, call) in enumerate(zip(fault_free.calls, calls, strict=False)):
        difference = _describe_difference(project, expected, call)
        if difference is None:
            continue
        if number < project.jobs_at_first_wait:
            advice = (
                "make_calls must make the same calls in every run: does it read the clock, random "
                "numbers or the order of a set?"
            )
        else:
            advice = "calls that handle_result makes may depend on results, not on their order"
        return f"call {number} is another than without faults: {difference}. {advice}"
    return None


def _describe_difference(project: Project, expected: Call, call: Call) -> str | None:
    """Describe how a call differs from that of the fault-free run, if it does."""
    if (expected.slave, expected.limits) != (call.slave, call.limits):
        return f"it called {expected.slave} {dict(expected.limits) or ''} there"
    if expected.input == call.input:
        return None
    difference = project.difference(expected.input, call.input)
    if difference is None:
        return None
    return difference.replace(" then, and is ", " there, and is ").replace(" now", " here")


@contextmanager
def _temporary_modules(directory: Path) -> Iterator[None]:
    """Isolate imports of the modules in *directory*, which are needed to decode outputs.

    They are unloaded on exit, because another program or test in this process may use the same
    module names.
    """
    names = {path.stem for path in directory.iterdir() if path.suffix == ".py" or path.is_dir()}
    names -= {"pyboinc", "pyboinc_simulator", *sys.stdlib_module_names}
    original_path = list(sys.path)
    original_modules = _remove_modules(names)
    try:
        yield
    finally:
        _remove_modules(names)
        sys.modules.update(original_modules)
        sys.path[:] = original_path


def _remove_modules(names: Set[str]) -> dict[str, ModuleType]:
    """Remove and return these modules from ``sys.modules``, except for installed packages."""
    removed = {}
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in names and not _is_installed(module):
            removed[name] = sys.modules.pop(name)
    return removed


def _is_installed(module: ModuleType) -> bool:
    return "-packages" in str(module.__spec__)  # site-packages or dist-packages
