"""Runs a small BOINC project for each of a lab's batches, each in a process of its own.

To save memory, all project processes are forked from one parent and share its imported modules.
BOINC clients reach them through the lab's web server (:mod:`pyboinc.lab.reverse_proxy`).
"""

from __future__ import annotations

import gc
import os
import select
import signal
import subprocess
import sys
import threading
from dataclasses import asdict, dataclass, replace
from socket import socket

from pyboinc.backends.lab import OWN_FUNCTION
from pyboinc.backends.local.server import run_server
from pyboinc.backends.local.server_process import ServerProcess
from pyboinc.backends.served import ServedBackend, ServedOptions
from pyboinc.backends.served.catalogue import link_built_files
from pyboinc.backends.served.dispatcher import Pacing
from pyboinc.backends.served.server import ServedServer
from pyboinc.config import Settings
from pyboinc.jobdir import JobDirectory
from pyboinc.lab.output_comparison import OutputComparer, Verdicts
from pyboinc.worker import processes
from pyboinc.worker.channel import Channel, channel_to_parent, open_channel

_REQUEST_SECONDS = 30.0
"""How often a computer that holds jobs contacts the project.

A client sends at most one request every seven seconds, which all its projects have to share.
"""

_SECONDS_PER_CPU = 120.0
"""The work sent to a computer per core.  More would make other programs wait longer."""


@dataclass(frozen=True, slots=True)
class ProjectOptions(ServedOptions):
    """The options of a project at a lab; *comparison* is for :class:`OutputComparer`."""

    comparison: str = ""


class LabServer(ServedServer):
    """The server that runs inside a project's process."""

    _pacing = Pacing(_SECONDS_PER_CPU, _REQUEST_SECONDS)

    def _make_validator(self) -> OutputComparer:
        assert isinstance(self._options, ProjectOptions)
        comparison = self._options.comparison
        verdicts = Verdicts(self._directory) if comparison == OWN_FUNCTION else None
        return OutputComparer(comparison, self._options.max_output, verdicts)

    def _start_services(self) -> None:
        # Copies of all Pythons would take hundreds of megabytes for each batch.
        link_built_files(self._directory, self._options.app)
        super()._start_services()
        emulator = self._emulator
        for identifier in emulator.store.unfinished_job_ids(emulator.batch):
            job = emulator.job(identifier)
            if job.workunit.transition_time <= emulator.now():  # awaiting a verdict, or overdue
                emulator.settle(job)
        self._settle_decided()

    def _settle_decided(self) -> None:
        """Every second, resume the jobs whose outputs the user's computer has now compared."""
        for identifier, undecided in list(self._emulator.undecided.items()):
            if not undecided.question.exists():
                self._emulator.settle(self._emulator.job(identifier))
        self._timers.call_later(1.0, self._settle_decided)

    def _count_running_elsewhere(self) -> int:
        return super()._count_running_elsewhere() + len(self._emulator.undecided)


class LabProject(ServedBackend):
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

    @property
    def is_serving(self) -> bool:
        """Whether the process has reported its address; the properties below require that."""
        return self.access is not None

    @property
    def url(self) -> str:
        """The project's URL at the lab."""
        assert self.access is not None
        return self.access.url

    @property
    def local_url(self) -> str:
        """The URL at which the project's process listens."""
        assert self.access is not None
        return self.access.local_url

    @property
    def account_key(self) -> str:
        """The key of the account that all office computers share."""
        assert self.access is not None
        return self.access.volunteer_key

    def options(self) -> ProjectOptions:
        options = asdict(replace(super().options(), public_url=self._lab_url))
        return ProjectOptions(**options, comparison=self._comparison)

    def _start_process(self, server_end: socket) -> ServerProcess:
        return self._forker.start(self.options().as_json(), server_end)


class Forker:
    """Starts project processes by forking a helper process that has already done the imports."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # batches call start() from different threads
        self._process: subprocess.Popen[bytes] | None = None
        self._channel: Channel | None = None

    def start(self, options: str, channel_end: socket) -> ServerProcess:
        """Start a project with these *options*, which reads from *channel_end*."""
        with self._lock:
            return self._start(options, channel_end)

    def _start(self, options: str, channel_end: socket) -> ServerProcess:
        while True:
            if self._channel is None:
                self._channel, child_end = open_channel()
                with child_end:
                    self._process = processes.start_python(
                        "the process that starts projects",
                        *("-m", "pyboinc.lab.project_process"),
                        stdin=child_end.fileno(),
                    )
            self._channel.send(options, descriptors=[channel_end.fileno()])
            pid = self._channel.wait_for_message()
            if pid is not None:
                return _ForkedProcess(pid)
            self.close()  # the helper was killed; start a new one

    def close(self) -> None:
        """Stop the helper process, which also ends the projects."""
        channel, self._channel = self._channel, None
        if channel is not None and self._process is not None:
            channel.end()
            self._process.wait()


class _ForkedProcess:
    """A handle on a project's process, which is a child of the helper, not of this process."""

    def __init__(self, pid: int) -> None:
        try:
            self._descriptor = os.pidfd_open(pid)
        except ProcessLookupError:
            self._descriptor = -1

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to end.  Always return 0: only its parent could read the status."""
        if self._descriptor >= 0:
            poller = select.poll()
            poller.register(self._descriptor, select.POLLIN)
            poller.poll(None if timeout is None else timeout * 1000)
            os.close(self._descriptor)
            self._descriptor = -1
        return 0


def fork_projects() -> None:
    """Run the helper: fork a project for each message from the lab and reply with its PID."""
    channel = channel_to_parent()
    gc.collect()
    gc.freeze()  # otherwise garbage collection in a fork would touch, and so copy, every page
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reap children automatically
    while True:
        options, descriptors = channel.wait_for_message_with(1)
        if options is None:
            return
        pid = os.fork()
        if pid == 0:
            status = 1
            try:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                os.setsid()
                channel.close()
                os.dup2(descriptors[0], 0)
                os.close(descriptors[0])
                status = run_server(LabServer, ProjectOptions.from_json(options))
            finally:
                sys.stderr.flush()
                os._exit(status)
        os.close(descriptors[0])
        channel.send(pid)


if __name__ == "__main__":
    fork_projects()
