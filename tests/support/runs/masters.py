"""Runs real masters in temporary job directories, so tests can crash and inspect them.

A :class:`Workdir` is a job directory with a program in it, and :meth:`Workdir.run` runs the program
as a user would. :func:`crash` makes the run fail at a named step, such as a write to disk (see
``tests/steps.md`` and ``crash_hook/sitecustomize.py``). :meth:`Workdir.check` asserts the
invariants of ``invariants.py``, which must hold after every successful run.
"""

from __future__ import annotations

import json
import os
import re
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from launching import starter
from launching.forks import HOOKS

from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.paths import JobPaths
from pyboinc.reuse.runs.history import RunHistory
from runs import invariants, other_processes

TIMEOUT = 120.0
"""Seconds after which a run counts as hanging; nothing is asserted about shorter times.

A test with a run that needs more than ten seconds of CPU time sets its own ``Workdir.timeout``.
"""

PROGRAM = (sys.executable, "app_master.py", "--workers=1")
"""The command that starts a master; with one worker, to share the machine."""

TYPES = """
from dataclasses import dataclass

@dataclass(frozen=True)
class Input:
    number: int

@dataclass(frozen=True)
class Output:
    value: int
"""

SLAVE = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(Output(pyboinc_get_input().number ** 2))
"""

MASTER = """
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

total = 0

def make_calls():
    for number in range({calls}):
        pyboinc_call("app_slave.py", Input(number))

def handle_result(output):
    global total
    total += output.value

pyboinc_master(make_calls, handle_result)
print("The answer is", total)
"""
"""The simplest program: the sum of the squares of some numbers."""


def crash(
    step: str,
    about: str = "*",
    number: int = 1,
    *,
    who: str = "master",
    what: str = "kill",
    together: bool = False,
    then: Mapping[str, str] | None = None,
) -> Mapping[str, str]:
    """Return environment variables that make a process fail just before a step.

    The failure strikes at occurrence *number* of *step* whose subject, such as a file name, matches
    the glob *about*.  *who* names the process, such as "master" or "server". *what* names the
    failure, such as "kill", "interrupt" or "ENOSPC".

    Occurrences are counted per process or, with *together*, across all processes of that kind.
    *then* is the result of another call of this function; that failure strikes a later process.
    """
    chosen = {"who": who, "step": step, "about": about, "number": number, "what": what}
    later = {"then": json.loads(then["PYBOINC_TEST_CRASH"])} if then else {}
    return {"PYBOINC_TEST_CRASH": json.dumps({**chosen, "together": together, **later})}


@dataclass(frozen=True)
class Run:
    """The output and exit code of a run.  A negative *code* is the signal that killed it."""

    stdout: str
    stderr: str
    code: int

    @property
    def killed(self) -> bool:
        """Whether SIGKILL ended it."""
        return self.code == -signal.SIGKILL


class Workdir:
    """A job directory with a program that sums the squares of ``range(calls)``.

    *files* maps file names to texts, which replace or add to the program's files.
    """

    def __init__(self, path: Path, files: Mapping[str, str] | None = None, calls: int = 4) -> None:
        self.path = path
        self.sighted: dict[str, str] = {}
        """The SHA-256 of each outcome that :meth:`check_at_rest` has seen, by its name."""
        self.timeout = TIMEOUT
        """Seconds after which :meth:`run` fails."""
        path.mkdir(parents=True, exist_ok=True)
        standard = {
            "app_types.py": TYPES,
            "app_slave.py": SLAVE,
            "app_master.py": MASTER.format(calls=calls),
        }
        for name, text in {**standard, **(files or {})}.items():
            (path / name).write_text(text)

    def __truediv__(self, name: str) -> Path:
        return self.path / name

    def mkfifo(self, name: str) -> None:
        """Make a named pipe: opening it waits until the other side opens it, too."""
        os.mkfifo(self / name)

    # Running the program.

    def start(
        self,
        *flags: str,
        environ: Mapping[str, str] | None = None,
        command: Sequence[str] = PROGRAM,
    ) -> starter.Process:
        """Start the program, or another command, in a process group of its own."""
        path = os.pathsep.join(filter(None, [str(HOOKS), os.environ.get("PYTHONPATH")]))
        environment = {
            **os.environ,
            "PYTHONPATH": path,
            "PYTHONDONTWRITEBYTECODE": "1",
            # Many tests run on a copy of a prepared directory.  Tests of copy detection override
            # this variable.
            "PYBOINC_ACCEPT_COPY": "1",
            "PYBOINC_TEST_DIRECTORY": str(self.path),
            **(environ or {}),
        }
        return starter.start([*command, *flags], self.path, environment)

    def run(
        self,
        *flags: str,
        environ: Mapping[str, str] | None = None,
        command: Sequence[str] = PROGRAM,
    ) -> Run:
        """Run the program, or another command, and return how it ended."""
        return finish(self.start(*flags, environ=environ, command=command), self.timeout)

    def resume(self, *flags: str, environ: Mapping[str, str] | None = None) -> Run:
        """Run the program as if its last run had been killed just before its end."""
        mark_as_interrupted(self.path)
        return self.run(*flags, environ=environ)

    def crashed(self) -> bool:
        """Return whether a :func:`crash` has struck since this method was last called."""
        try:
            (self / "crashed").unlink()
        except FileNotFoundError:
            return False
        return True

    # Inspecting the directory.

    def directory(self) -> JobDirectory:
        """Open the job directory read-only."""
        directory = JobDirectory(self.path, read_only=True)
        directory.load()
        return directory

    def handled(self) -> list[int]:
        """Return the jobs' numbers in the order in which the journal says they were handled."""
        directory = self.directory()
        order = [record.sequence for record in directory.journal.handled]
        directory.close()
        return order

    def recorded(self) -> list[int]:
        """Return the order that the next run must replay; it is empty for an abandoned batch."""
        run_json = self / ".pyboinc/run.json"
        journal = self / ".pyboinc/journal"
        if not run_json.exists() or not journal.exists():
            return []
        return [] if '"abandoned": true' in run_json.read_text() else self.handled()

    def calls(self) -> int:
        """The number of calls that are committed."""
        directory = self.directory()
        number = len(directory.spool)
        directory.close()
        return number

    def select(self, query: str) -> list[tuple[object, ...]]:
        """Run an SQL query on the emulator's database."""
        path = self / ".pyboinc/local/project.sqlite"
        database = sqlite3.connect(f"file:{path}?mode=ro", uri=True)
        try:
            return database.execute(query).fetchall()
        finally:
            database.close()

    def workunits(self, batch: str) -> list[str]:
        """The names of all jobs that the project ever made for *batch*, in order."""
        query = f"select name from workunit where batch = {batch} order by id"
        return [str(name) for (name,) in self.select(query)]

    def names(self, directory: str) -> set[str]:
        """The names in *directory*."""
        return set(os.listdir(self / directory))

    def uploads(self) -> set[str]:
        """Return the names of uploaded outputs that have not been delivered yet."""
        return self.names(".pyboinc/local/upload")

    def quarantined(self) -> dict[str, str]:
        """Return the reason for each file that the master rejected, by file name."""
        directory = self / ".pyboinc/quarantine"
        reasons = directory.glob("*.reason") if directory.exists() else ()
        return {path.stem: path.read_text().strip() for path in reasons}

    def temporaries(self) -> list[str]:
        """Return the temporary files in the directory.  A successful run leaves none."""
        matches = (path for path in self.path.rglob("*") if re.search(r"\.tmp$", path.name))
        return [str(path.relative_to(self.path)) for path in matches]

    def processes(self) -> list[int]:
        """Return the IDs of the processes that run in this directory or name it as an argument."""
        return list(processes_of(str(self.path)))

    def wait_for_processes(self) -> None:
        """Wait until no process is left; fails after :data:`TIMEOUT`."""
        while matches := self.processes():
            for number in matches:
                wait_for_end(number)

    def log(self) -> list[tuple[str, int]]:
        """Return the (process ID, job number) pairs that a handler wrote to ``handled.log``.

        The list is empty if the program does not write that file.
        """
        log = self / "handled.log"
        lines = log.read_text().splitlines() if log.exists() else []
        return [(process, int(job)) for process, job in (line.split() for line in lines)]

    def logged(self) -> list[list[int]]:
        """The jobs that each run of the program handled, in their order, run by run."""
        runs: dict[str, list[int]] = {}
        for process, job in self.log():
            runs.setdefault(process, []).append(job)
        return list(runs.values())

    def check(self, run: Run | None = None, expected: str | None = None) -> None:
        """Check the invariants after a successful *run* that should have printed *expected*."""
        invariants.check(self, run, expected)

    def check_again(self, expected: str) -> None:
        """Run the finished program twice more, and check that it prints *expected* again."""
        invariants.check_again(self, expected)

    def check_at_rest(self) -> None:
        """Check the invariants that hold at any instant, also just after a crash."""
        invariants.check_at_rest(self)


def mark_as_interrupted(job_directory: Path) -> None:
    """Give the last run the record that a kill just before its end would have left."""
    history = RunHistory(JobPaths(job_directory).state)
    assert history.latest is not None, "there is no run"
    history.latest.has_finished = False
    history.save(history.latest)


def finish(process: starter.Process, timeout: float = TIMEOUT) -> Run:
    """Wait for the end of a program; kill its process group and fail if it hangs."""
    try:
        stdout, stderr = process.communicate(timeout=timeout)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        stdout, stderr = process.communicate()
        raise AssertionError(f"hangs; it printed\n{stdout}\n{stderr}") from None
    return Run(stdout, stderr, process.returncode)


def processes_of(path: str) -> Iterator[int]:
    """Yield the IDs of other processes that run in *path* or have it in their command line."""
    named = re.compile(re.escape(path.encode()) + rb"(?![\w-])")
    command_lines = other_processes.command_lines()
    for process, directory in other_processes.working_directories().items():
        is_there = named.search(command_lines.get(process, b"")) or named.match(directory)
        if is_there and process != os.getpid():
            yield process


def wait_for_end(process: int) -> None:
    """Wait until a process has ended, which need not be a child of this one."""
    assert other_processes.ends_within(process, TIMEOUT), f"process {process} does not end"


def waits_for_a_lock(process: int) -> bool:
    """Return whether *process* is blocked in ``flock`` (Linux)."""
    return bool(re.search(rf"-> FLOCK .* {process} ", Path("/proc/locks").read_text()))
