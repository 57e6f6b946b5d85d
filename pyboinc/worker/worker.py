"""Hands instances to an emulated computer, and reports how each ended.

A worker runs instances one after the other, each in a process of its own.  There are two processes
behind it.  The keeper (:mod:`pyboinc.worker.keeper`) lets nothing outlive this process.  The fork
server (:mod:`pyboinc.worker.forkserver`) starts the slaves.  This side only sends them
:class:`RunRequest` and receives :class:`EndedInstance`, over one socket.
"""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import pyboinc
from pyboinc.errors import BackendError
from pyboinc.log import log
from pyboinc.slave import program as slave_program
from pyboinc.worker import processes
from pyboinc.worker.boot import END_MESSAGE_START, EXIT_SYSTEM_FAILED
from pyboinc.worker.channel import open_channel
from pyboinc.worker.run_request import RunRequest

Isolation = Literal["fork", "spawn"]

_BOOT_SCRIPT = Path(__file__).with_name("boot.py")
_PACKAGE_PARENT = Path(pyboinc.__file__).parents[1]


@dataclass(slots=True)
class EndedInstance:
    """How an instance ended, after ``elapsed`` seconds.

    If a signal has ended it, ``signal`` is true, and ``exit_status`` is the signal's number.  If
    the worker has ended it, ``reason`` says why: "time limit", "memory limit", "disk limit",
    "output too big", "stderr flood", "killed" or "worker died".  An instance that was "taken back"
    has not begun.  If it has exceeded a limit of memory or disk, ``used`` is how many bytes it
    took.
    """

    name: str
    exit_status: int
    signal: bool
    reason: str | None
    elapsed: float
    used: int = 0


class Worker:
    """One emulated computer: it runs instances in the order in which they were started.

    With the ``isolation`` "fork", each slave is a fork of a server that has imported the modules
    ``preload``.  With "spawn", it is a fresh interpreter.  If those modules start threads, the
    server can't fork safely, and spawns instead.  So the attribute ``isolation`` may change.
    Slaves do not find the files in ``job_directory``, even if that is in PYTHONPATH, but only what
    was packed.

    When :meth:`fileno` is readable, call :meth:`reports`.  ``is_ready`` says whether this worker
    has been able to start slaves.

    All processes behind a worker end with the process that made it, even if that is killed.
    """

    def __init__(
        self,
        isolation: Isolation = "fork",
        preload: Sequence[str] = (),
        job_directory: str = "",
    ) -> None:
        self.isolation: Isolation = isolation
        self.is_ready = False
        self._unpacked: set[str] = set()
        self._started: dict[str, RunRequest] = {}
        self._channel, keeper_end = open_channel()
        arguments = ["keeper", str(keeper_end.fileno()), isolation, ",".join(preload)]
        try:
            with keeper_end:
                self._keeper = processes.start_python(
                    "a process that runs slaves",
                    *(str(_BOOT_SCRIPT), str(_PACKAGE_PARENT), *arguments),
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    pass_fds=[keeper_end.fileno()],
                    env=processes.slave_environment(job_directory),
                )
        except BackendError:
            self._channel.close()
            raise

    def fileno(self) -> int:
        """Return the descriptor that becomes readable when there are reports."""
        return self._channel.fileno()

    def start(self, request: RunRequest) -> None:
        """Run an instance when the earlier ones have ended."""
        if request.archive not in self._unpacked:
            slave_program.unpack(request.archive, request.program_folder)
            self._unpacked.add(request.archive)
        self._started[request.name] = request
        self._channel.send(("run", vars(request)))

    def kill(self, name: str) -> None:
        """End the instance *name*, also if it still waits; it is reported as "killed"."""
        self._channel.send(("kill", name))

    def take_back(self) -> None:
        """Cancel the waiting instances except the next one; they are reported as "taken back"."""
        self._channel.send(("take back",))

    def reports(self) -> list[EndedInstance]:
        """Return the instances that have ended since the last call, without waiting.

        If the processes behind this worker have died, :meth:`alive` returns False afterwards.  The
        instance that was running may have killed them, so its reason is "worker died".  Those that
        waited behind it are "taken back".
        """
        messages = self._channel.receive() if self.alive() else None
        if messages is None:
            return self._report_death()
        ended = []
        for kind, content in messages:
            if kind == "ended":
                instance = EndedInstance(*content)
                if self._started.pop(instance.name, None) is not None:
                    ended.append(instance)
            elif kind == "ready":
                if content != self.isolation:
                    log.warning("slaves are started anew: what they import has begun threads")
                self.isolation, self.is_ready = content, True
            else:
                log.warning("keeper[%d]: %s", self._keeper.pid, content)
        return ended

    def _report_death(self) -> list[EndedInstance]:
        self.close()
        ended = []
        for index, name in enumerate(self._started):
            reason = "taken back" if index else "worker died"
            ended.append(EndedInstance(name, int(signal.SIGKILL), True, reason, 0.0))
        self._started.clear()
        return ended

    def wait(self, seconds: float) -> None:
        """Wait until there may be reports, but at most *seconds*."""
        self._channel.wait(seconds)

    def alive(self) -> bool:
        """Return whether this worker can still run instances."""
        return self._channel.fileno() >= 0

    def check_system(self, stderr: str) -> None:
        """Raise :class:`BackendError` if this worker died because the system failed it.

        *stderr* is that of the last instance.  If the worker died while it ran that, the last line
        says why.
        """
        if self._keeper.returncode == EXIT_SYSTEM_FAILED:
            last_line = stderr.rstrip("\n").rpartition("\n")[2]
            cause = ", as they said above"
            if last_line.startswith(END_MESSAGE_START) and last_line.isprintable():
                # It must be printable, because a slave may write anything.
                cause = f": {last_line.removeprefix(END_MESSAGE_START)}"
            raise BackendError(
                f"the processes that run slaves fail{cause}; nothing is lost: mend that and run "
                "the same command"
            )

    def close(self) -> None:
        """End everything behind this worker, and wait until it has."""
        self._channel.end()
        self._keeper.wait()

    def release_in_fork(self) -> None:
        """Release this worker in a fork of the process that made it, without ending it there."""
        self._channel.close()
        self._keeper.returncode = 0  # it is no child of this process, which can't wait for it
