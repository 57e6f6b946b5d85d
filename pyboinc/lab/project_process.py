"""Starts and controls a small BOINC project for each of a lab's batches.

Each project is a process of its own, which runs :mod:`pyboinc.lab.project_server`.  It listens on
this computer only; BOINC clients reach it through the lab's web server.
"""

from __future__ import annotations

import os
import secrets
import select
import threading
from dataclasses import asdict, replace
from socket import socket

from pyboinc.backends.local.server_process import ServerProcess
from pyboinc.backends.served import ServedBackend
from pyboinc.config import Settings
from pyboinc.errors import BackendError
from pyboinc.jobdir import JobDirectory
from pyboinc.lab.project_server import ProjectOptions
from pyboinc.worker import processes
from pyboinc.worker.channel import open_channel
from pyboinc.worker.processes import open_pidfd


class ProjectBackend(ServedBackend):
    """The backend that controls one batch's project process.  *lab_url* is the lab's address."""

    def __init__(
        self,
        directory: JobDirectory,
        settings: Settings,
        forker: Forker,
        lab_url: str,
        comparison: str,
    ) -> None:
        super().__init__(directory, settings)
        self._forker = forker
        self._lab_url = lab_url
        self._comparison = comparison
        self.reader_key = secrets.token_hex(16)
        """The key that shows the batch.  It is sent to the project alone, and never stored."""

    def options(self) -> ProjectOptions:
        options = asdict(replace(super().options(), public_url=self._lab_url))
        return ProjectOptions(**options, comparison=self._comparison, reader_key=self.reader_key)

    def _start_process(self, server_end: socket) -> ServerProcess:
        return self._forker.start(self.options().as_json(), server_end)


class Forker:
    """Starts project processes by forking a helper process that has already done the imports."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # batches call start() from different threads
        self._helper: _Helper | None = None

    def start(self, options: str, commands: socket) -> ServerProcess:
        """Start a project with these *options*, which reads from the socket *commands*."""
        with self._lock:
            for _ in range(2):  # a helper that was killed is replaced
                self._helper = self._helper or _Helper()
                if (pid := self._helper.fork(options, commands)) is not None:
                    return _ForkedProcess(pid)
                self.close()
        raise BackendError("the lab cannot start projects; its error output says why")

    def close(self) -> None:
        helper, self._helper = self._helper, None
        if helper is not None:
            helper.stop()


class _Helper:
    """The process from which projects are forked."""

    def __init__(self) -> None:
        self._channel, child_end = open_channel()
        with child_end:
            self._process = processes.start_python(
                "the process that starts projects",
                *("-m", "pyboinc.lab.project_server"),
                stdin=child_end.fileno(),
            )

    def fork(self, options: str, commands: socket) -> int | None:
        """Return the PID of a new project, or None if the helper has died."""
        self._channel.send(options, descriptors=[commands.fileno()])
        pid: int | None = self._channel.wait_for_message()
        return pid

    def stop(self) -> None:
        self._channel.end()
        self._process.wait()


class _ForkedProcess:
    """A handle on a project's process, which is a child of the helper, not of this process."""

    def __init__(self, pid: int) -> None:
        try:
            self._pidfd: int | None = open_pidfd(pid)
        except ProcessLookupError:
            self._pidfd = None

    def wait(self) -> int:
        """Wait for the process to end.  Always return 0: only its parent could read the status."""
        if self._pidfd is not None:
            poller = select.poll()
            poller.register(self._pidfd, select.POLLIN)
            poller.poll()
            os.close(self._pidfd)
            self._pidfd = None
        return 0
