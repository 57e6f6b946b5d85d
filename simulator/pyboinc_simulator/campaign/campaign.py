"""Runs a user's program many times in virtual time, so that the checks can compare the runs.

A :class:`Campaign` is a series of runs of one program.  :meth:`Campaign.run_scenario` uses a
computer that never fails, so only the faults in the scenario occur.  :meth:`Campaign.run` uses
simulated volunteers with random faults that depend on a seed.

Every run gets a fresh copy of the program, always at the same path.  Any paths in the inputs of
jobs are therefore equal in all runs, and the jobs' outputs can be reused.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from types import ModuleType

from pyboinc.config.faults import FaultKind, FaultPlan, format_faults
from pyboinc.errors import ConfigurationError
from pyboinc.shipping.validation.user_classes import UserClasses
from pyboinc.slave.job_environment import MAX_TEMPORARY_PATH_BYTES
from pyboinc.system.short_paths import ShortPath
from pyboinc.utils.filesystem import rmtree
from pyboinc.worker.isolated_validator import IsolatedValidator
from pyboinc.worker.worker import Isolation
from pyboinc_simulator.answers.compare import Answer
from pyboinc_simulator.answers.files_written import Stamps, WrittenFile, files_written, read_stamps
from pyboinc_simulator.campaign.copied_program import MasterProgram, WorkingCopy, copy_tree
from pyboinc_simulator.campaign.copied_project import copy_project
from pyboinc_simulator.campaign.masters.kill_points import KillPoint, downtime, kill_points_of
from pyboinc_simulator.campaign.masters.local_workers import LocalWorkers
from pyboinc_simulator.campaign.masters.master_leftovers import Leftover, find_leftovers, undo
from pyboinc_simulator.campaign.masters.master_process import HASH_SEEDS, ForkServer, MasterProcess
from pyboinc_simulator.campaign.masters.master_report import FileUse
from pyboinc_simulator.campaign.masters.simulated_master import MasterStart
from pyboinc_simulator.campaign.restarted_answer import comparable_answer
from pyboinc_simulator.campaign.scenario import TIME_KINDS, Kind, Scenario
from pyboinc_simulator.campaign.scratch import ScratchDirectory
from pyboinc_simulator.campaign.simulated_project import SimulatedProject
from pyboinc_simulator.campaign.simulated_run import MasterExit, ObservedCall, SimulatedRun
from pyboinc_simulator.campaign.slaves import Slaves
from pyboinc_simulator.campaign.volunteers import OneFastComputer, Volunteers
from pyboinc_simulator.campaign.watchdog import Watchdog
from pyboinc_simulator.probes.write_guard import link_if_large, shared_identity

MAX_KILLS = 1_000
"""How often the fault ``master_killed`` may occur in one run."""

TEMPORARY_PREFIX = "$TMPDIR"
"""The prefix under which a file in the run's temporary directory is reported."""


class Campaign:
    """Runs one *program* many times.  A job that several runs have in common is computed once.

    Jobs run in up to *workers* processes, and *isolation* says how their slaves are started.
    *max_output* is the size limit of an output in bytes.  If the attribute ``keep`` is set to a
    directory, the files of each run are copied there when the run ends.  The attribute ``slaves``
    computes and caches the outputs of jobs.  For example::

        with closing(Campaign(MasterProgram(path), 2, "fork", max_output=10**6)) as campaign:
            run = campaign.run_scenario(Scenario.parse("the master is killed after 2 results"))
            print(run.answer == campaign.baseline().answer)
    """

    def __init__(
        self, program: MasterProgram, workers: int, isolation: Isolation, max_output: int
    ) -> None:
        self.program = program
        self.keep: Path | None = None
        self.watchdog = Watchdog()
        self._max_output = max_output
        self._baseline: SimulatedRun | None = None
        # Both are for the large files that runs share, and are keyed by `shared_identity`.
        self._digests: dict[str, str] = {}
        self._kept_copies: dict[str, str] = {}
        self._scratch_directory = ScratchDirectory(program.size())
        self.scratch = self._scratch_directory.path
        self._directory = self.scratch  # in_a_fork() gives each fork its own.
        self._short_path = ShortPath(MAX_TEMPORARY_PATH_BYTES)
        preload = program.modules_to_preload() if isolation == "fork" else ()
        # These fork the masters, not the slaves.  There is one for each value of PYTHONHASHSEED.
        self._fork_servers = [ForkServer(hash_seed, preload) for hash_seed in HASH_SEEDS]
        self.slaves = Slaves(self._directory / "slaves", workers, isolation, max_output)
        self.slaves.protect(program.path.parent, self._directory)
        self.slaves.watchdog = self.watchdog
        self.slaves.on_probe = lambda directory: self._keep_copy(directory / "slot", "job")
        try:
            for server in self._fork_servers:
                server.connect()
            self.pristine_copy = program.copy_with_dependencies(self.scratch / "program")
        # This includes Ctrl-C, which is likely while a large program is being copied.
        except BaseException:
            self.close()
            raise

    def baseline(self) -> SimulatedRun:
        """Return the run without any faults.

        It is performed on the first call, and then cached.
        """
        if self._baseline is None:
            self._baseline = self._run_in_sufficient_copy()
            self.slaves.baseline_jobs = [call.job for call in self._baseline.calls]
        return self._baseline

    def _run_in_sufficient_copy(self) -> SimulatedRun:
        """If the program fails, try it in its project, and keep the copy where it gets further."""
        run = self._run_baseline()
        if run.calls and run.has_worked:
            return run
        project = copy_project(self.program.path, self.scratch / "project")
        if project is None or self._fails_only_on_hosts(run):
            return run
        first_copy = self.pristine_copy
        self.pristine_copy = project
        in_project = self._run_baseline()
        if _progress_of(in_project) > _progress_of(run):
            return in_project
        self.pristine_copy = first_copy
        return run

    def _fails_only_on_hosts(self, run: SimulatedRun) -> bool:
        """Such a pool has all its files, and another working directory could only hide its bug."""
        is_failed_pool = run.uses_executor and not run.has_worked
        return is_failed_pool and self.run_locally(LocalWorkers.AS_REQUESTED).has_worked

    def _run_baseline(self) -> SimulatedRun:
        return self._run(
            OneFastComputer(), FaultPlan(), Scenario(), title="baseline", is_baseline=True
        )

    def run_scenario(self, scenario: Scenario, undone: Collection[str] = ()) -> SimulatedRun:
        """Run the program as *scenario* says.

        *undone* names files and directories that are restored to their original state before each
        restart of the master.  Checks use that to find out which ones make a restart go wrong.
        """
        title = str(scenario) or "baseline repeated"
        kill_points = kill_points_of(scenario)
        return self._run(
            OneFastComputer(), FaultPlan(), scenario, kill_points, title, undone=undone
        )

    def run_locally(self, workers: LocalWorkers) -> SimulatedRun:
        """Run the program on the emulator instead of a simulated project.

        A pool's calls then see the user's files, unlike on a volunteer's computer.
        """
        return self._run(
            OneFastComputer(), FaultPlan(), Scenario(), (), "locally", local_workers=workers.value
        )

    def run_with_files(self, files: Mapping[str, bytes]) -> SimulatedRun:
        """Repeat the baseline with additional *files*, given as contents by relative name."""
        return self._run(OneFastComputer(), FaultPlan(), Scenario(), (), "with files", files=files)

    def run(
        self,
        volunteers: Volunteers,
        faults: FaultPlan,
        kill_points: Sequence[KillPoint] = (),
        on_start: Callable[[int], object] = lambda starts: None,
    ) -> SimulatedRun:
        """Run the program on *volunteers*, killing the master once at each of *kill_points*.

        Whenever the master starts, *on_start* receives the number of starts so far.
        """
        return self._run(volunteers, faults, None, kill_points, f"seed {faults.seed}", on_start)

    def _run(
        self,
        volunteers: Volunteers,
        faults: FaultPlan,
        scenario: Scenario | None,
        kill_points: Sequence[KillPoint] = (),
        title: str = "",
        on_start: Callable[[int], object] = lambda starts: None,
        *,
        undone: Collection[str] = (),
        files: Mapping[str, bytes] | None = None,
        local_workers: str = "",
        is_baseline: bool = False,
    ) -> SimulatedRun:
        """Perform one run: start the master, and restart it after each kill until it ends.

        *title* names the directory in which the run's files are kept, if ``keep`` is set.
        """
        began = time.monotonic()
        self.watchdog.begin_run()
        project = SimulatedProject(self.slaves, faults, volunteers, self._max_output, scenario)
        first_entropy = 1 if scenario and scenario.find(Kind.OTHER_SEEDS) else 0
        is_slow = bool(scenario and scenario.find(Kind.SLOW))
        time_changes = scenario.find(*TIME_KINDS) if scenario else []
        with self._copied_program(title, is_baseline) as copy:
            directory = copy.directory
            for name, content in (files or {}).items():
                (directory / name).parent.mkdir(parents=True, exist_ok=True)
                (directory / name).unlink(missing_ok=True)  # it may be a shared hard link
                (directory / name).write_bytes(content)
            stamps_before = read_stamps(directory, copy.top)
            exits: list[MasterExit] = []
            leftovers: dict[str, Leftover] = {}
            while not exits or _was_killed(exits[-1], faults):
                kills = len(exits)
                if kills:
                    project.pass_downtime(downtime(faults.seed, kills - 1))
                    leftovers |= self._prepare_restart(stamps_before, undone)
                if kills > len(kill_points) + MAX_KILLS:
                    raise ConfigurationError(
                        f"the master was killed {kills} times and has still not finished; give "
                        "master_killed a lower probability"
                    )
                on_start(kills + 1)
                # As in a real restart, each start gets other random numbers and another hash seed
                # than the one before.  There are only two variants of these, and `entropy` (0 or 1)
                # selects one.  So a check can repeat the baseline with variant 1 (the scenario
                # OTHER_SEEDS), to tell the effect of the seeds from that of a restart.
                entropy = (first_entropy + kills) % 2
                start = MasterStart(
                    flags=_master_flags(faults, "local" if local_workers else "simulated"),
                    kill_point=tuple(kill_points[kills]) if kills < len(kill_points) else None,
                    entropy=entropy,
                    temporary_directory=str(self._directory / "tmp"),
                    socket_directory=self._short_path.to(str(self._directory / "tmp")),
                    local_workers=local_workers,
                    # A pool's results may be held back this long, so that timeouts expire.
                    hold_seconds=self.baseline().seconds if is_slow else None,
                    results_before_time_change=time_changes[0].number if time_changes else None,
                    time_change=time_changes[0].kind.value if time_changes else "",
                    large_files=str(self.slaves.large_files),
                    digests=self._digests,
                    is_sampling=self.slaves.is_sampling,
                )
                server = self._fork_servers[entropy]
                master = MasterProcess(self.program, server, copy, start, self.slaves.debugger)
                exits.append(_run_master(master, project))
                self._digests.update(exits[-1].report.digests)
            if project.last_error is not None:
                raise project.last_error
            answer = self._answer_of_run(project, exits, stamps_before)
            run = self._summarise(project, exits, answer, time.monotonic() - began)
            return self._made_comparable(replace(run, leftovers=leftovers), scenario or Scenario())

    def _made_comparable(self, run: SimulatedRun, scenario: Scenario) -> SimulatedRun:
        if self._baseline is None:
            return run
        return replace(run, answer=comparable_answer(run, scenario, self._baseline, self.slaves))

    def _answer_of_run(
        self, project: SimulatedProject, exits: Sequence[MasterExit], stamps_before: Stamps
    ) -> Answer:
        copy = self._copy_of_run
        # A pool does not rewrite a returned file if an earlier run has left the same one.  That
        # file is part of the answer all the same.
        returned = {
            os.path.relpath(path, copy.directory)
            for master_exit in exits
            for path in master_exit.report.files_returned
        }
        stamps = {name: stamp for name, stamp in stamps_before.items() if name not in returned}
        written = files_written(copy.directory, stamps, self.pristine_copy.directory, copy.top)
        return replace(
            _answer_of(exits, written),
            returned_names=frozenset(project.returned_names),
            changed_returns=project.changed_returns(),
        )

    def _summarise(
        self,
        project: SimulatedProject,
        exits: Sequence[MasterExit],
        answer: Answer,
        seconds: float,
    ) -> SimulatedRun:
        calls = (
            ObservedCall(job.distinct_job, job.limits, "fpops" in job.call.limits)
            for job in project.jobs
        )
        files_used: dict[str, FileUse] = {}
        for master_exit in reversed(exits):
            for path, fields in master_exit.report.files_used.items():
                name = self._reported_name(Path(path))
                use = FileUse(*fields)
                is_read = use.is_read or files_used.get(name, use).is_read
                files_used[name] = use._replace(is_read=is_read)
        return SimulatedRun(
            master_exits=tuple(exits),
            answer=answer,
            time=project.world.now,
            seconds=seconds,
            calls=tuple(calls),
            retries=sum(batch.retries for batch in project.batches.values()),
            arrivals=tuple(project.arrivals),
            failures=project.failures,
            late_successes=frozenset(project.late_successes),
            wrong=tuple(project.wrong_jobs()),
            faults=project.faults_struck,
            files_used=files_used,
            contacted_project=project.was_contacted,
            uses_executor=project.uses_executor,
            trace=tuple(project.trace),
            had_project=self.pristine_copy.has_project,
        )

    @property
    def _copy_of_run(self) -> WorkingCopy:
        return replace(self.pristine_copy, root=self._directory / "run")

    @property
    def _stored_baseline(self) -> Path:
        return self._directory / f"baseline-{self.pristine_copy.root.name}"

    def as_original(self, text: str) -> str:
        """Return *text* with paths into the copy of the program changed to the user's own."""
        return self._copy_of_run.as_original(text)

    def _reported_name(self, path: Path) -> str:
        if path.is_relative_to(self._directory / "tmp"):
            return f"{TEMPORARY_PREFIX}/{path.relative_to(self._directory / 'tmp')}"
        copy = self._copy_of_run
        is_in_copy = path.is_relative_to(copy.root)
        return os.path.relpath(path, copy.directory) if is_in_copy else str(path)

    def _prepare_restart(
        self, stamps_before: Stamps, undone: Collection[str]
    ) -> dict[str, Leftover]:
        """Return what killed masters have left, by name, and undo the part named in *undone*."""
        pristine = self.pristine_copy
        found = find_leftovers(self._copy_of_run, stamps_before, pristine, self._directory / "tmp")
        leftovers = {}
        for path, kind in found.items():
            name = self._reported_name(path)
            leftovers[name] = kind
            if name in undone:
                undo(path, kind, pristine.directory / name)
        return leftovers

    @contextmanager
    def _copied_program(self, title: str, is_baseline: bool) -> Iterator[WorkingCopy]:
        """Yield a fresh copy of the program, in which large files are hard links.

        The copy is deleted afterwards, except the baseline's, which :meth:`after_baseline` needs.
        """
        copy = self._copy_of_run
        temporary = self._directory / "tmp"
        try:
            temporary.mkdir()
            copy_tree(self.pristine_copy.root, copy.root, link_if_large)
            with _temporary_modules(copy.directory):
                yield copy
        finally:
            self._keep_copy(copy.root, title)
            if is_baseline and copy.root.exists():
                copy.root.rename(self._stored_baseline)
            for path in filter(Path.exists, (copy.root, temporary)):
                rmtree.remove(str(path))

    def _keep_copy(self, directory: Path, title: str) -> None:
        """Copy *directory* into a new one in ``keep``, if that is set."""
        if self.keep is not None and directory.exists():
            prefix = re.sub(r"\W+", "-", title)[:80]
            target = tempfile.mkdtemp(prefix=f"{prefix}.", dir=self.keep)
            shutil.copytree(
                directory,
                target,
                symlinks=True,
                ignore=_special_files,
                copy_function=self._keep_file,
                dirs_exist_ok=True,
            )

    def _keep_file(self, source: str, target: str) -> None:
        """Copy a file.  A large one that runs share is copied only once, and then linked."""
        identity = shared_identity(os.stat(source))
        if identity in self._kept_copies:
            with suppress(OSError):  # that copy is gone, or the file system has no hard links
                os.link(self._kept_copies[identity], target)
                return
        shutil.copy2(source, target)
        if identity:
            self._kept_copies[identity] = target

    @contextmanager
    def after_baseline(self) -> Iterator[IsolatedValidator]:
        """Temporarily put the baseline's files back at their paths; yield the program's validator.

        Probes, which run a job without its master, need this: its input may refer to those files.
        """
        copy = self._copy_of_run
        self._stored_baseline.rename(copy.root)
        try:
            directory = copy.directory
            with _temporary_modules(directory):
                validator = IsolatedValidator(
                    directory, UserClasses(directory), self.slaves.max_output
                )
                validator.add(self.slaves.modules)
                yield validator
        finally:
            copy.root.rename(self._stored_baseline)

    @contextmanager
    def in_a_fork(self) -> Iterator[None]:
        """Prepare a forked child to perform runs in parallel with other forks.

        The child gets its own directory, and starts its own helper processes.  These are stopped
        when the ``with`` block ends.
        """
        self._directory = self._directory / str(os.getpid())
        self._directory.mkdir()
        self._short_path = ShortPath(MAX_TEMPORARY_PATH_BYTES)
        self.watchdog.on_poll = lambda: None  # only the parent process shows progress
        self.slaves.after_fork(self._directory)
        for server in self._fork_servers:
            server.after_fork()
        try:
            yield
        finally:
            self._end_processes()

    def _end_processes(self) -> None:
        """Stop the fork servers and workers that this process started, and remove its link."""
        for server in self._fork_servers:
            server.close()
        self.slaves.close()
        self._short_path.close()

    def close(self) -> None:
        self._end_processes()
        self._scratch_directory.close()


def _progress_of(run: SimulatedRun) -> tuple[bool, int, bool]:
    return bool(run.calls) and run.has_worked, len(run.calls), not run.has_lacked_file


def _special_files(directory: str, names: list[str]) -> list[str]:
    """Return the *names* of sockets and pipes, which can't be copied."""
    paths = {name: Path(directory, name) for name in names}
    return [name for name, path in paths.items() if path.is_socket() or path.is_fifo()]


def _run_master(master: MasterProcess, project: SimulatedProject) -> MasterExit:
    project.add_to_trace("master started")
    try:
        master_exit = master.wait(project.serve(master.channel, master.locate))
    except BaseException:
        master.kill()
        raise
    killed_before = master_exit.report.killed_before
    ending = (
        f"killed before {killed_before}" if killed_before else f"ended: {master_exit.exit_code}"
    )
    project.add_to_trace(f"master {ending}")
    return master_exit


def _answer_of(exits: Sequence[MasterExit], files: dict[str, WrittenFile]) -> Answer:
    *killed, last = exits
    earlier = tuple(killed[-1].stdout.splitlines()) if killed else None
    return Answer(tuple(last.stdout.splitlines()), files, last.progress_lines, earlier)


def _was_killed(master_exit: MasterExit, faults: FaultPlan) -> bool:
    """Whether the master was killed by the simulation, or by the fault ``master_killed``."""
    may_be_killed = (
        bool(master_exit.report.killed_before) or FaultKind.MASTER_KILLED in faults.kinds
    )
    return master_exit.exit_code == -signal.SIGKILL and may_be_killed


def _master_flags(faults: FaultPlan, backend: str) -> list[str]:
    """Return the master's flags.  ``master_killed`` is the only fault that it injects itself."""
    kinds = faults.probabilities.keys() & {FaultKind.MASTER_KILLED}
    master_faults = {kind: faults.probabilities[kind] for kind in kinds}
    return [
        f"--backend={backend}",
        f"--seed={faults.seed}",
        "--failure-rate=0",
        f"--fault={format_faults(master_faults)}",
        "--quiet",  # with this, stderr holds only errors and what the program itself prints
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
    """Remove the modules *names* from ``sys.modules`` and return them; installed packages stay."""
    removed = {}
    for name in list(sys.modules):
        if name.partition(".")[0] not in names:
            continue
        spec = sys.modules[name].__spec__  # a namespace package has no origin
        location = str(spec and (spec.origin or spec.submodule_search_locations))
        if "site-packages" not in location and "dist-packages" not in location:
            removed[name] = sys.modules.pop(name)
    return removed
