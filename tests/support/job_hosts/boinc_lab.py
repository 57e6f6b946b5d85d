"""Lets tests watch and control the real BOINC clients that a master has started.

A master starts such clients with ``--boinc-clients``.  Despite its name, :class:`ServedRun` has
nothing to do with the backend ``lab``.  A *task* is a client's term for an instance.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from launching.starter import Process
from runs import other_processes
from runs.masters import Run, Workdir, finish

BOINC = [
    pytest.mark.skipif(shutil.which("boinc") is None, reason="needs boinc-client (apt)"),
    pytest.mark.xdist_group("boinc"),
]
"""Marks for tests with real clients.  They run one at a time, so as not to compete for the CPU."""


class ServedRun:
    """A running master, and the real clients that work for it."""

    def __init__(self, workdir: Workdir, process: Process) -> None:
        self.workdir = workdir
        self.process = process

    def until(self, what: str, condition: Callable[[], object]) -> None:
        """Wait until *condition* holds; fail if the master exits first, or on a timeout.

        *what* describes the condition in the failure message.
        """
        end = time.monotonic() + self.workdir.timeout
        while not condition():
            assert time.monotonic() < end, f"waits in vain until {what}\n{self.logs()}"
            try:
                self.process.wait(0.25)
            except subprocess.TimeoutExpired:
                continue
            raise AssertionError(f"ended before {what}: {self.process.communicate()}")

    def starts(self, number: int) -> list[int]:
        """Return how many steps job *number* had already done, each time its slave started.

        The test's slave must append that count to the file ``starts-<number>``.
        """
        try:
            return [int(line) for line in (self.workdir / f"starts-{number}").read_text().split()]
        except FileNotFoundError:
            return []

    def clients(self) -> list[Path]:
        """Return the clients' data directories; there are none if the hosts are emulated."""
        directory = self.workdir / ".pyboinc/local/clients"
        return sorted(directory.iterdir()) if directory.exists() else []

    def command(self, directory: Path, *arguments: str) -> str:
        """Run ``boinccmd`` for the client in *directory*, and return its output."""
        port = (directory / "port").read_text().strip()
        # `boinccmd` reads the client's password from its working directory.
        command = ["boinccmd", "--host", f"127.0.0.1:{port}"]
        return subprocess.run(
            [*command, *arguments], capture_output=True, text=True, cwd=directory, check=False
        ).stdout

    def task(self, name: str) -> dict[str, str]:
        """Return the fields that ``boinccmd`` shows for the task *name*; {} if no client has it."""
        for directory in self.clients():
            for block in re.split(r"\n[0-9]+\) -+\n", self.command(directory, "--get_tasks"))[1:]:
                fields = dict(re.findall(r"^ +(.*?): (.*)$", block, re.MULTILINE))
                if fields["name"] == name:
                    return {**fields, "client": str(directory)}
        return {}

    def do(self, name: str, operation: str) -> None:
        """Apply *operation* ("suspend", "resume" or "abort") to a task, as a volunteer would."""
        task = self.task(name)
        self.command(Path(task["client"]), "--task", task["project URL"], name, operation)

    def update(self) -> None:
        """Make all clients contact the project now."""
        for directory in self.clients():
            self.command(directory, "--project", self.url(), "update")

    def url(self) -> str:
        """Return the project URL to which the clients are attached."""
        return (self.clients()[0] / "attached").read_text().split()[0]

    def find(self, word: str) -> int:
        """Return the ID of the job directory's only process whose command line contains *word*."""
        command_lines = other_processes.command_lines()
        (matching_pid,) = [
            pid for pid in self.workdir.processes() if word.encode() in command_lines.get(pid, b"")
        ]
        return matching_pid

    def logs(self) -> str:
        """Return the end of each client's log."""
        return "\n".join(
            (directory / "stdoutdae.txt").read_text()[-3000:]
            for directory in self.clients()
            if (directory / "stdoutdae.txt").exists()
        )


WITHOUT_GROUPS = "--max-output=100000000"
"""With this flag, each job is a task of its own, which a test can find at its client."""


def command(clients: int, *flags: str) -> tuple[str, ...]:
    """Return the command that runs the master with this many real *clients*."""
    return (sys.executable, "app_master.py", f"--boinc-clients={clients}", *flags)


def wait_for_success(lab: ServedRun) -> Run:
    """Wait for the master to succeed and for all its processes to exit; return its run."""
    run = finish(lab.process, 240)
    assert run.code == 0, f"{run}\n{lab.logs()}"
    lab.workdir.wait_for_processes()
    return run
