"""Starts the *masters* of a simulation: child processes that run the user's program.

Each master runs in a copy of the user's directory, with the user's environment minus PyBOINC's
settings.  To make restarts fast, masters are forked from a *fork server* that has already imported
the program's dependencies.  Forks share their parent's hash seed, which would hide a dependence on
set order, so a simulation uses two servers with different hash seeds.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from subprocess import Popen
from typing import IO

from pyboinc.config.table import BY_VARIABLE
from pyboinc.errors import BackendError
from pyboinc.worker import processes
from pyboinc.worker.channel import Channel, open_channel
from pyboinc_simulator.campaign.copied_program import Program
from pyboinc_simulator.campaign.kill_points import KillPoint
from pyboinc_simulator.campaign.simulated_master import StartRequest

HASH_SEEDS = 1606055788, 3734457297
"""Two arbitrary values of PYTHONHASHSEED; they are fixed, so that runs can be repeated."""


class ForkServer:
    """A handle on a ``fork_server.py`` process, which imports *preload* and then starts masters."""

    def __init__(self, hash_seed: int, preload: Sequence[str]) -> None:
        self._hash_seed = hash_seed
        self._preload = preload
        self._running: tuple[Popen[bytes], Channel] | None = None

    def connect(self) -> Channel:
        """Return the channel to the server, which is launched in the background if necessary."""
        if self._running is None:
            variables = processes.environment().items()
            environment = {name: value for name, value in variables if name not in BY_VARIABLE}
            channel, child_channel = open_channel()
            try:
                with child_channel:
                    # It gets its own session: ^C reaches only this process, which then stops it.
                    process = processes.start_python(
                        "a master",
                        *("-m", "pyboinc_simulator.campaign.fork_server", *self._preload),
                        stdin=child_channel,
                        env={**environment, "PYTHONHASHSEED": str(self._hash_seed)},
                    )
            except BackendError:
                channel.close()
                raise
            self._running = process, channel
        return self._running[1]

    def start_master(self, request: StartRequest, descriptors: Sequence[int]) -> int:
        """Start a master with *descriptors* as its stdout, stderr and channel; return its PID."""
        self.connect().send(tuple(request), descriptors=descriptors)
        return self.receive_number()

    def receive_number(self) -> int:
        """Wait for the server's next answer: a new master's PID, or else its exit code."""
        answer = self.connect().wait_for_message()
        if answer is None:
            raise BackendError(
                "the process that starts masters has died (too little memory?); see its output "
                "above, and run the same command again"
            )
        return int(answer)

    def after_fork(self) -> None:
        """Drop the inherited server after a fork, so that the child launches its own."""
        if self._running is not None:
            (process, channel), self._running = self._running, None
            channel.close()
            process.returncode = 0  # not this process's child, and not to be waited for

    def close(self) -> None:
        """Stop the server.  A running master exits too, once its requests go unanswered."""
        if self._running is not None:
            (process, channel), self._running = self._running, None
            channel.end()
            process.wait()


class Master:
    """One process running *program* in *directory*, a copy of the user's directory.

    Its stdout and stderr go to files beside *directory*.  It is killed at *kill_point*, if given.
    """

    def __init__(
        self,
        program: Program,
        server: ForkServer,
        directory: Path,
        flags: Sequence[str],
        kill_point: KillPoint | None,
    ) -> None:
        self._server = server
        self._copy, self._original = str(directory), str(program.path.parent)
        # The files are closed in wait() or kill().
        self._files = [(directory.parent / name).open("w+b") for name in ("stdout", "stderr")]
        request = StartRequest(
            program=program.path.name,
            arguments=program.arguments,
            flags=[*program.flags, *flags],
            directory=self._copy,
            original=self._original,
            kill_point=tuple(kill_point) if kill_point else None,
        )
        self.channel, child_channel = open_channel()
        with child_channel:
            descriptors = [*(file.fileno() for file in self._files), child_channel.fileno()]
            self._process_id = server.start_master(request, descriptors)
        self._has_ended = False

    def wait(self) -> tuple[int, str, str]:
        """Wait for the process to end; return its exit code (-N for signal N), stdout and stderr.

        Paths into the temporary copy are rewritten to point to the user's directory.
        """
        code = self._server.receive_number()
        self._has_ended = True
        self.channel.end()
        stdout, stderr = map(_read_text, self._files)
        copy, original = self._copy, self._original
        return code, stdout.replace(copy, original), stderr.replace(copy, original)

    def kill(self) -> None:
        """Kill the process, unless :meth:`wait` has already reaped it."""
        if not self._has_ended:
            with suppress(ProcessLookupError):
                os.kill(self._process_id, signal.SIGKILL)
            self.channel.end()
            with suppress(BackendError):
                self._server.receive_number()
        for file in self._files:
            file.close()


def _read_text(file: IO[bytes]) -> str:
    with file:
        file.seek(0)
        return file.read().decode("utf-8", "replace")
