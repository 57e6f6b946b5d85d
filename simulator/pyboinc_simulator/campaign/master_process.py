"""Starts the *masters* of a simulation: child processes that run the user's program.

Each master runs in a copy of the user's directory, with the user's environment minus PyBOINC's
settings.  To make restarts fast, masters are forked from a *starter* process that has already
imported the program's dependencies.  Forks share their parent's hash seed, which would hide a
dependence on set order, so two starters with different (but fixed) hash seeds take turns.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

from pyboinc.config.table import BY_VARIABLE
from pyboinc.errors import BackendError
from pyboinc.faults.draws import words
from pyboinc.worker import processes
from pyboinc.worker.channel import Channel, open_channel
from pyboinc_simulator.campaign.crashes import KillPoint
from pyboinc_simulator.campaign.program_copy import Program


class Starter:
    """A process that starts masters, one at a time.

    *number* determines its hash seed.  It imports the modules in *preload* at startup.
    """

    def __init__(self, number: int, preload: Sequence[str]) -> None:
        self._number = number
        self._preload = preload
        self._channel: Channel | None = None  # None until the process is needed

    def boot(self) -> Channel:
        """Start the process if there is none, and return the channel to it.

        Returns immediately, without waiting for the imports to finish.
        """
        if self._channel is None:
            module = "pyboinc_simulator.campaign.simulated_master"
            channel, child_channel = open_channel()
            try:
                with child_channel:
                    # It gets its own session: ^C reaches only this process, which then stops it.
                    self._process = processes.start_python(
                        "a master",
                        *("-m", module, *self._preload),
                        stdin=child_channel,
                        env=_environment(self._number),
                    )
            except BackendError:
                channel.close()
                raise
            self._channel = channel
        return self._channel

    def start(self, order: dict[str, Any], descriptors: Sequence[int]) -> int:
        """Start a master with *descriptors* as its stdout, stderr and channel; return its PID."""
        self.boot().send(order, descriptors=descriptors)
        return self._receive_number()

    def wait(self) -> int:
        """Wait for the master to end and return its exit code (-N for signal N)."""
        return self._receive_number()

    def _receive_number(self) -> int:
        answer = self.boot().wait_for_message()
        if answer is None:
            raise BackendError(
                "a process that was to become the master has died (too little memory?); what it "
                "said stands above; run the same command again"
            )
        return int(answer)

    def after_fork(self) -> None:
        """Drop the inherited starter after a fork, so that the child boots its own."""
        if self._channel is not None:
            self._channel.close()
            self._process.returncode = 0  # not this process's child, and not to be waited for
            self._channel = None

    def close(self) -> None:
        """Stop the starter.  A running master exits too, once its requests go unanswered."""
        if self._channel is not None:
            self._channel.end()
            self._process.wait()
            self._channel = None


def _environment(number: int) -> dict[str, str]:
    """Return the user's environment without PyBOINC's settings, which are given as flags."""
    variables = processes.environment()
    environment = {name: value for name, value in variables.items() if name not in BY_VARIABLE}
    hash_seed = words(0, "hash seed", number)[0] % 2**32
    environment["PYTHONHASHSEED"] = str(hash_seed)
    return environment


class Master:
    """One process running *program* in *directory*, a copy of the user's directory.

    Its stdout and stderr go to files beside *directory*.  It is killed at *kill_point*, if given.
    """

    def __init__(
        self,
        program: Program,
        starter: Starter,
        directory: Path,
        flags: Sequence[str],
        kill_point: KillPoint | None,
    ) -> None:
        self._starter = starter
        self._copy, self._original = str(directory), str(program.path.parent)
        # The files are closed in end() or kill().
        self._files = [(directory.parent / name).open("w+b") for name in ("stdout", "stderr")]
        order = {
            "program": program.path.name,
            "arguments": program.arguments,
            "flags": [*program.flags, *flags],
            "point": kill_point,
            "directory": self._copy,
            "original": self._original,
        }
        self.channel, child_channel = open_channel()
        with child_channel:
            descriptors = [*(file.fileno() for file in self._files), child_channel.fileno()]
            self._process_id = starter.start(order, descriptors)
        self._has_ended = False

    def end(self) -> tuple[int, str, str]:
        """Wait for the process to end; return its exit code (-N for signal N), stdout and stderr.

        Paths into the temporary copy are rewritten to point to the user's directory.
        """
        code = self._starter.wait()
        self._has_ended = True
        self.channel.end()
        stdout, stderr = map(_read_text, self._files)
        copy, original = self._copy, self._original
        return code, stdout.replace(copy, original), stderr.replace(copy, original)

    def kill(self) -> None:
        """Kill the process, unless :meth:`end` has already reaped it."""
        if not self._has_ended:
            with suppress(ProcessLookupError):
                os.kill(self._process_id, signal.SIGKILL)
            self.channel.end()
            with suppress(BackendError):
                self._starter.wait()
        for file in self._files:
            file.close()


def _read_text(file: IO[bytes]) -> str:
    with file:
        file.seek(0)
        return file.read().decode("utf-8", "replace")
