"""Starts masters and commands quickly in tests, by forking instead of starting Python.

:func:`start` works like :class:`subprocess.Popen`: it returns a process in its own process group,
with pipes for its output.  A command such as ``python app_master.py`` or ``python -m pyboinc`` is
forked from a server that has already imported PyBOINC, unless its environment would affect Python's
start-up.  That costs about a quarter of a normal start.  Other commands are started normally,
as are all commands on a system where a fork is not safe.

Each pytest process starts its server on first use.  ``forking.py`` implements the server, and
``forks.py`` makes a fork look like a fresh interpreter.
"""

from __future__ import annotations

import functools
import marshal
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, NoReturn

from source import SUPPORT

from launching import forking, forks
from pyboinc import system

if TYPE_CHECKING:
    import pytest

_PYTHON = sys.executable

WITHOUT_FORKING = {"PYTHON_WHOLE": "1"}
"""Add this to an environment to disable forking, so each process is a fresh interpreter."""

MODULES = ("pyboinc", "pyboinc.slave.volunteer")
"""The modules for which ``python -m`` can be replaced by a fork."""


class Started:
    """A process that the server has forked, with the part of Popen's interface that tests use."""

    def __init__(self, args: Sequence[str], fork: forking.Fork, stdout: int, stderr: int) -> None:
        self.args = args
        self.stdin = None
        self.stdout: IO[str] = os.fdopen(stdout, "r")
        self.stderr: IO[str] = os.fdopen(stderr, "r")
        self._unread = {stdout: self.stdout, stderr: self.stderr}
        self._parts: dict[int, list[bytes]] = {stdout: [], stderr: []}
        self._fork = fork
        self.pid: int = fork.pid

    def __enter__(self) -> Started:
        return self

    def __exit__(self, *exception: object) -> None:
        self.stdout.close()
        self.stderr.close()
        self.wait()

    @property
    def returncode(self) -> int | None:
        """The exit code, or None until :meth:`poll` or :meth:`wait` has seen the process end."""
        return self._fork.returncode

    def poll(self) -> int | None:
        """Return the exit code, or None if the process is still running."""
        return self._fork.wait(0)

    def wait(self, timeout: float | None = None) -> int:
        """Wait up to *timeout* seconds for the process to end, and return its exit code."""
        code = self._fork.wait(timeout)
        if code is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return code

    def communicate(
        self, input: str | None = None, timeout: float | None = None
    ) -> tuple[str, str]:
        """Wait for the process, and return its stdout and stderr.  Can be retried on timeout."""
        assert input is None, "its standard input is given when it is started"
        end = time.monotonic() + (1e6 if timeout is None else timeout)
        poller = select.poll()
        for number in self._unread:
            poller.register(number, select.POLLIN)
        while self._unread:
            ready = poller.poll(1000 * max(0.0, end - time.monotonic()))
            if not ready:
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
            for number, _ in ready:
                if not self._read(number):
                    poller.unregister(number)
                    self._unread.pop(number).close()
        self.wait(max(0.0, end - time.monotonic()))
        stdout, stderr = (b"".join(parts).decode() for parts in self._parts.values())
        return stdout.replace("\r\n", "\n"), stderr.replace("\r\n", "\n")

    def _read(self, number: int) -> bytes:
        data = os.read(number, 1 << 16)
        self._parts[number].append(data)
        return data

    def send_signal(self, number: int) -> None:
        """Send the signal *number*, unless the process has ended."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        """SIGKILL."""
        self.send_signal(signal.SIGKILL)

    def terminate(self) -> None:
        """SIGTERM."""
        self.send_signal(signal.SIGTERM)


Process = Started | subprocess.Popen[str]

ENVIRONMENT = dict(os.environ)
"""The environment before any test ran.  Servers use it, since a test may change its own."""


def server_command(*preloaded: str) -> list[str]:
    """Return the command of a forking server that first imports the modules *preloaded*."""
    code = (
        f"import {', '.join(['runpy', 'sys', *preloaded])}; sys.path[0] = {str(SUPPORT)!r}; "
        f"runpy.run_path({__file__!r}, run_name='__main__')"
    )
    return [sys.executable, "-c", code]


class Starter:
    """Starts a forking server and sends it requests."""

    def __init__(self) -> None:
        path = os.pathsep.join(filter(None, [str(forks.HOOKS), ENVIRONMENT.get("PYTHONPATH")]))
        self.environ = {**ENVIRONMENT, "PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"}
        self._owner = os.getpid()
        # The server may cache bytecode.  Each fork follows the variable in its own environment.
        server_environ = {**self.environ, "PYTHONDONTWRITEBYTECODE": ""}
        self._server = forking.Server(server_command(), server_environ)
        self.address = self._server.address

    def can_start(self, command: Sequence[str], workdir: str, environ: Mapping[str, str]) -> bool:
        """Return whether a fork would behave like a normal start of *command*."""
        if command[0] != sys.executable or len(command) < 2:
            return False
        if command[1] != "-m" or command[2] not in MODULES:
            path = os.path.join(workdir, command[1])
            if command[1].startswith("-") or not os.path.isfile(path):
                return False
        names = environ.keys() | self.environ.keys()
        unchanged = {name for name in names if environ.get(name) == self.environ.get(name)}
        unchanged |= {name for name in names if environ.get(name) == ENVIRONMENT.get(name)}
        return all(forks.OWN.match(name) for name in names - unchanged)

    def start(
        self, command: Sequence[str], workdir: str, environ: Mapping[str, str], stdin: int
    ) -> Started:
        """Have a process forked that runs *command*, with *stdin* and pipes for the rest."""
        message = marshal.dumps((list(command), workdir, dict(environ)))
        (out, out_in), (error, error_in) = os.pipe(), os.pipe()
        fork = forking.Fork(self.address, message, [stdin, out_in, error_in])
        os.close(out_in)
        os.close(error_in)
        return Started(command, fork, out, error)

    def close(self) -> None:
        """Stop the server.  The processes that it has forked keep running."""
        self._server.close(self._owner == os.getpid())


@functools.cache
def _starter() -> Starter:
    return Starter()


def start(
    command: Sequence[str], workdir: Path, environ: Mapping[str, str], stdin: str = ""
) -> Process:
    """Start *command* in *workdir*, in a new process group, with the text *stdin* as input."""
    starter = _starter() if system.CAN_FORK else None
    path = os.fspath(workdir)
    reader = _open_as_stdin(stdin)
    try:
        if starter is not None and starter.can_start(command, path, environ):
            return starter.start(command, path, environ, reader)
        return subprocess.Popen(
            command,
            cwd=path,
            env=environ,
            stdin=reader,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            process_group=0,
        )
    finally:
        os.close(reader)


def fork_servers(patch: pytest.MonkeyPatch) -> None:
    """Make the emulator servers that this process starts come from the forking server too.

    This is for tests that use a backend directly, without a master.
    """
    from pyboinc.worker import processes

    start_python = processes.start_python

    def start_process(what: str, *arguments: str, **options: Any) -> Any:
        if "pyboinc.server.emulated.server" not in arguments or sys.executable != _PYTHON:
            return start_python(what, *arguments, **options)
        command = [sys.executable, *arguments]
        environ = processes.environment()
        message = marshal.dumps((command, os.getcwd(), environ))
        return forking.Fork(_starter().address, message, [options["stdin"], 1, 2])

    if system.CAN_FORK:
        patch.setattr(processes, "start_python", start_process)


def _open_as_stdin(text: str) -> int:
    """Return a descriptor from which *text* is read."""
    if not text:
        return os.open(os.devnull, os.O_RDONLY)
    reader, writer = os.pipe()
    with os.fdopen(writer, "w") as file:
        # The text must fit into the pipe's buffer, because nothing reads it yet.
        file.write(text)
    return reader


def run(
    command: Sequence[str], workdir: Path, environ: Mapping[str, str], stdin: str = ""
) -> subprocess.CompletedProcess[str]:
    """Start *command* like :func:`start`, and wait up to two minutes for it to end."""
    with start(command, workdir, environ, stdin) as process:
        try:
            stdout, stderr = process.communicate(timeout=120)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            raise
    assert process.returncode is not None
    return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)


def close() -> None:
    """Stop the server, if it has been started."""
    if _starter.cache_info().currsize:
        _starter().close()
        _starter.cache_clear()


# ---------------------------------------------------------------- the server


def _become(message: bytes, streams: Sequence[int]) -> NoReturn:
    forks.be(*marshal.loads(message), streams)


if __name__ == "__main__":
    # Remove the tests' directory, which a user's program would not have on its path.
    del sys.path[0]
    forks.make_ready()
    forks.fork_keepers()
    forks.start_simulators_servers()
    forking.Forking(_become, int(sys.argv[1]), in_groups=True).serve()
