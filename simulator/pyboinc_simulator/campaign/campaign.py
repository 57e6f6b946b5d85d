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
from pathlib import Path
from types import ModuleType

from pyboinc.errors import ConfigurationError
from pyboinc.faults import FaultKind, FaultPlan, format_faults
from pyboinc.worker.worker import Isolation
from pyboinc_simulator.campaign.copied_program import Program, copy_tree
from pyboinc_simulator.campaign.files_written import WrittenFile, files_written, read_stamps
from pyboinc_simulator.campaign.kill_points import KillPoint, StepCount, downtime
from pyboinc_simulator.campaign.master_process import HASH_SEEDS, ForkServer, Master
from pyboinc_simulator.campaign.program_job import JobState
from pyboinc_simulator.campaign.scratch import ScratchDirectory
from pyboinc_simulator.campaign.simulated_project import Project
from pyboinc_simulator.campaign.simulated_run import Call, MasterExit, Run, describe_changed_call
from pyboinc_simulator.campaign.slaves import Slaves
from pyboinc_simulator.campaign.volunteers import OneFastComputer, Volunteers
from pyboinc_simulator.campaign.write_guard import link_if_large

MAX_KILLS = 1_000
"""The most times that the fault ``master_killed`` may occur in one run."""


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
        preload = program.modules_to_preload() if isolation == "fork" else ()
        self._fork_servers = [ForkServer(hash_seed, preload) for hash_seed in HASH_SEEDS]
        self._slaves = Slaves(self._directory / "slaves", workers, isolation, max_output)
        try:
            for server in self._fork_servers:
                server.connect()
            self._program_in_copy = program.copy_with_dependencies(self._pristine_copy)
        except BaseException:  # also ^C: a large copy takes a while
            self.close()
            raise

    def fault_free_run(self, seed: int) -> Run:
        """Return the fault-free run.  It is performed once, with the first *seed* given."""
        if self._fault_free is None:
            self._fault_free = self.run(OneFastComputer(), FaultPlan(seed=seed), first_server=0)
        return self._fault_free

    def repeat_fault_free_run(self, seed: int) -> Run:
        """Repeat the fault-free run with a different hash seed."""
        return self.run(OneFastComputer(), FaultPlan(seed=seed))

    def run(
        self,
        volunteers: Volunteers,
        faults: FaultPlan,
        kill_points: Sequence[KillPoint] = (),
        first_server: int = 1,
        on_start: Callable[[int], object] = lambda starts: None,
    ) -> Run:
        """Run the program against *volunteers*, killing the master once at each of *kill_points*.

        Masters are forked alternately from two servers with different hash seeds.  The fault-free
        run begins with server 0, so other runs begin with server 1 unless *first_server* is given.
        *on_start* receives each master's number as it starts.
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
                        f"the master was killed {kills} times and has still not finished; "
                        "give master_killed a lower probability"
                    )
                on_start(kills + 1)
                kill_point = kill_points[kills] if kills < len(kill_points) else None
                server = self._fork_servers[(first_server + kills) % 2]
                master = Master(self._program, server, directory, _master_flags(faults), kill_point)
                master_exits.append(_run_master(master, project))
            if project.last_error is not None:
                raise project.last_error
            return self._summarise(project, master_exits, files_written(directory, stamps_before))

    def _summarise(
        self, project: Project, master_exits: Sequence[MasterExit], files: Mapping[str, WrittenFile]
    ) -> Run:
        calls = tuple(
            Call(job.call.slave, job.call.limits, job.distinct_job.input) for job in project.jobs
        )
        changed_call = None
        # The order of an executor's calls, and their grouping into jobs, may vary.
        if self._fault_free is not None and calls and not project.uses_executor:
            changed_call = describe_changed_call(
                self._fault_free.calls, calls, project.jobs_at_first_wait, project.classes
            )
        return Run(
            master_exits=tuple(master_exits),
            time=project.world.now,
            calls=calls,
            retries=sum(batch.retries for batch in project.batches.values()),
            failed=project.count_jobs(JobState.FAILED),
            wrong=sum(job.is_wrong and job.state is JobState.DONE for job in project.jobs),
            contacted_project=project.was_contacted,
            changed_call=changed_call,
            trace=tuple(project.trace),
            files=files,
        )

    @contextmanager
    def _copied_program(self) -> Iterator[Path]:
        self._run_count += 1
        new_copy = self._directory / f"run-{self._run_count}"
        try:
            copy_tree(self._pristine_copy, new_copy, link_if_large)
            program_directory = new_copy / self._program_in_copy
            with _temporary_modules(program_directory):
                yield program_directory
        finally:
            shutil.rmtree(new_copy, ignore_errors=True)

    @contextmanager
    def in_a_fork(self) -> Iterator[None]:
        """Give a forked child its own directory for good, and helper processes until exit."""
        self._directory = self._directory / str(os.getpid())
        self._directory.mkdir()
        self._slaves.after_fork(self._directory)
        for server in self._fork_servers:
            server.after_fork()
        try:
            yield
        finally:
            self._end_processes()

    def _end_processes(self) -> None:
        """Stop the fork servers and workers that this process started."""
        for server in self._fork_servers:
            server.close()
        self._slaves.close()

    def close(self) -> None:
        self._end_processes()
        self._scratch_directory.close()


def _run_master(master: Master, project: Project) -> MasterExit:
    project.add_to_trace("master started")
    try:
        last_message = project.serve(master.channel)
        code, stdout, stderr = master.wait()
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
    kinds = faults.probabilities.keys() & {FaultKind.MASTER_KILLED}
    master_faults = {kind: faults.probabilities[kind] for kind in kinds}
    return [
        "--backend=simulated",
        f"--seed={faults.seed}",
        "--failure-rate=0",
        f"--fault={format_faults(master_faults)}",
    ]


@contextmanager
def _temporary_modules(directory: Path) -> Iterator[None]:
    """Hide loaded modules that are named like those in *directory*, and restore them on exit.

    The program's modules are needed to decode its outputs.  They must not stay loaded, because
    another program or test in this process may use the same module names.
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
        if name.partition(".")[0] not in names:
            continue
        spec = module.__spec__  # a namespace package has no origin
        location = str(spec and (spec.origin or spec.submodule_search_locations))
        if "site-packages" not in location and "dist-packages" not in location:
            removed[name] = sys.modules.pop(name)
    return removed
