"""Helpers for tests of served projects: masters, servers, and fake clients that use HTTP."""

from __future__ import annotations

import json
import marshal
import os
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache
from http.client import HTTPException
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urljoin

from job_hosts.fake_client import FakeClient
from launching import forking, starter
from launching.starter import Process
from runs import other_processes
from runs.masters import MASTER, SLAVE, TIMEOUT, Run, Workdir, finish

from pyboinc import codec, system
from pyboinc.server.scheduler.files.catalogue import Catalogue
from pyboinc.server.serve.options import ServedOptions
from pyboinc.system.short_paths import MAX_SOCKET_PATH_BYTES, ShortPath
from pyboinc.utils.filesystem import disk
from pyboinc.worker import processes

if TYPE_CHECKING:
    import pytest

PLAIN = {
    "app_slave.py": SLAVE.replace(
        "Output(pyboinc_get_input().number ** 2)", "pyboinc_get_input().number ** 2"
    ),
}
"""A slave whose outputs are plain numbers, so that a fake client can make them, too."""


def program_files(calls: int) -> dict[str, str]:
    """Return the files of a program that prints the sum of the squares of ``range(calls)``."""
    return {**PLAIN, "app_master.py": MASTER.format(calls=calls).replace(".value", "")}


def make_workdir(path: Path, calls: int) -> Workdir:
    """Create a job directory with :func:`program_files` and ready-made project keys."""
    workdir = Workdir(path, program_files(calls))
    install_keys(path / ".pyboinc/local")
    return workdir


def hold_emulated_hosts(workdir: Workdir) -> Path:
    """Make slaves block until the returned file exists.

    An emulated worker takes only a few jobs, so the others are left for the test's clients.
    """
    gate = workdir.path.parent / "gate"
    slave = workdir / "app_slave.py"
    waits = f"import os, time\nwhile not os.path.exists({str(gate)!r}):\n    time.sleep(0.02)\n"
    slave.write_text(waits + slave.read_text())
    return gate


@cache
def _keys() -> dict[str, bytes]:
    with tempfile.TemporaryDirectory() as name:
        Path(name, ".pyboinc").mkdir()
        Catalogue(Path(name), None)
        keys = Path(name, ".pyboinc/local/keys")
        return {path.name: path.read_bytes() for path in keys.iterdir()}


def install_keys(local: Path) -> None:
    """Copy cached keys into a project that has none, because generating keys is slow."""
    if (local / "keys").exists():
        return
    disk.make_private_directory(local)
    disk.make_private_directory(local / "keys")
    for name, data in _keys().items():
        (local / "keys" / name).write_bytes(data)
        (local / "keys" / name).chmod(0o600)


class ServerForker:
    """Starts the servers of served projects as forks, which saves a second of imports each time.

    It is to served projects what :func:`starter.fork_servers` is to the emulator.
    """

    _MODULE = ServedOptions.server_module

    def __init__(self) -> None:
        command = starter.server_command(self._MODULE)
        self._server = forking.Server(command, starter.ENVIRONMENT) if system.CAN_FORK else None

    def install(self, patch: pytest.MonkeyPatch) -> None:
        start_python = processes.start_python

        def start_process(what: str, *arguments: str, **options: Any) -> Any:
            if self._server is None or self._MODULE not in arguments:
                return start_python(what, *arguments, **options)
            command = [sys.executable, *arguments]
            message = marshal.dumps((command, os.getcwd(), processes.environment()))
            return forking.Fork(self._server.address, message, [options["stdin"], 1, 2])

        patch.setattr(processes, "start_python", start_process)

    def close(self) -> None:
        if self._server is not None:
            self._server.close(wait=True)


def square(sequence: int) -> bytes:
    """What the slave of ``masters.SLAVE`` would return for job *sequence*."""
    return codec.encode(sequence**2)


@dataclass(frozen=True)
class Address:
    """A served project's URL and account keys: volunteers' first, then one for each client."""

    url: str
    keys: tuple[str, ...]

    def get(self, path: str, headers: Mapping[str, str] | None = None) -> tuple[int, bytes]:
        """Fetch *path*; return status and body."""
        request = urllib.request.Request(self.url + path, headers=dict(headers or {}))
        try:
            with urllib.request.urlopen(request, timeout=60) as answer:
                return answer.status, answer.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    def post(self, path: str, body: bytes) -> bytes:
        """Post *body*, as a client does."""
        kind = {"Content-Type": "application/x-www-form-urlencoded"}
        request = urllib.request.Request(urljoin(self.url, path), body, kind)
        with urllib.request.urlopen(request, timeout=60) as answer:
            data: bytes = answer.read()
            return data


def address_of(workdir: Workdir, process: Process) -> Address:
    """Wait until the master of *workdir* serves, and return where."""
    while True:
        try:
            endpoint = json.loads((workdir / ".pyboinc/local/address").read_text())
            (url_prefix,) = workdir.select("select value from served where name = 'word'")[0]
            keys = [
                str(key) for (key,) in workdir.select("select key from account order by client")
            ]
            if keys:
                return Address(
                    f"http://{endpoint['host']}:{endpoint['port']}/{url_prefix}/", tuple(keys)
                )
        except OSError, ValueError, IndexError, sqlite3.Error:
            pass
        assert wait_briefly(process), "the master ended before it served"


def serve(
    workdir: Workdir, *flags: str, environ: Mapping[str, str] | None = None
) -> tuple[Process, Address]:
    """Start ``pyboinc serve`` in *workdir*; return its process and address once it listens."""
    command = (sys.executable, "-m", "pyboinc", "serve")
    install_keys(workdir / ".pyboinc/local")
    process = workdir.start(*flags, ".", environ=environ, command=command)
    while not listens(workdir):
        assert wait_briefly(process), f"it does not stand: {process.communicate()}"
    return process, address_of(workdir, process)


def listens(workdir: Workdir) -> bool:
    """Return whether a server accepts masters.  The address file alone may be a stale one."""
    short_path = ShortPath(MAX_SOCKET_PATH_BYTES - len("/channel"))
    with closing(short_path), socket.socket(socket.AF_UNIX) as caller:
        directory = short_path.to(str(workdir / ".pyboinc/local"))
        return caller.connect_ex(f"{directory}/channel") == 0


def stop(process: Process, number: int = signal.SIGTERM) -> Run:
    """Send the signal *number* to a server, and return how it ended."""
    os.kill(process.pid, number)
    return finish(process)


def command_lines() -> str:
    """Return the command lines of all processes, which any user can see with ``ps``."""
    return b"\n".join(other_processes.command_lines().values()).decode(errors="replace")


def wait_briefly(process: Process) -> bool:
    """Wait up to 50 ms for *process* to end; return whether it is still running."""
    try:
        process.wait(0.05)
        return False
    except subprocess.TimeoutExpired:
        return True


@dataclass
class Crowd:
    """Runs *number* fake clients in threads until the master *process* ends.

    The clients survive restarts of the server.  *work* does one task; it is called with the client,
    the task's name and the job's number.
    """

    workdir: Workdir
    process: Process
    number: int = 2
    cpus: int = 2
    platforms: tuple[str, ...] = ("x86_64-pc-linux-gnu",)
    work: Callable[[FakeClient, str, int], None] = lambda client, name, n: client.finish(
        name, square(n)
    )
    clients: list[FakeClient] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    _stopping: threading.Event = field(default_factory=threading.Event)

    def run(self) -> Run:
        """Do the jobs; return how the master ended."""
        address = address_of(self.workdir, self.process)
        self.clients = [
            FakeClient(
                address.keys[0],
                address.post,
                f"{n:032x}",
                cpus=self.cpus,
                platforms=self.platforms,
            )
            for n in range(self.number)
        ]
        threads = [
            threading.Thread(target=self._run_client, args=(client,)) for client in self.clients
        ]
        for thread in threads:
            thread.start()
        try:
            ended = finish(self.process)
        finally:
            self._stopping.set()
        for thread in threads:
            thread.join()
        assert self.problems == [], ended
        return ended

    def _run_client(self, client: FakeClient) -> None:
        while not self._stopping.wait(0.05):
            try:
                self._work_once(client)
            except urllib.error.HTTPError as problem:
                self.problems.append(f"{problem} {problem.read()!r}")
                os.kill(self.process.pid, signal.SIGKILL)
                return
            except OSError, HTTPException:
                # The server was killed, and the master will restart it.
                continue
            except Exception as problem:  # noqa: BLE001  # the test reports it at the end
                self.problems.append(repr(problem))
                os.kill(self.process.pid, signal.SIGKILL)
                return

    def _work_once(self, client: FakeClient) -> None:
        client.ask()
        for name in list(client.tasks):
            if all(report.name != name for report in client.reports):
                self.work(client, name, int(name.split("_")[1]))


MASTER_COMMAND = (sys.executable, "app_master.py")
PYBOINC = (sys.executable, "-m", "pyboinc")


def until(condition: Callable[[], object], *processes: Process) -> None:
    """Wait until *condition* holds; fail if one of the *processes* ends first."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "it has not happened"
        for process in processes:
            assert wait_briefly(process), f"it has ended: {process.communicate()}"
