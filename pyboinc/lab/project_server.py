"""The program behind a lab's projects: a helper process that forks one server for each batch.

Forking lets all servers share the helper's imported modules, which saves memory.  Each server is
the one that ``pyboinc serve`` runs, whose *emulator* applies BOINC's rules to real clients' work.
It differs in that it never runs the user's code: see :mod:`pyboinc.lab.output_comparison`.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
import traceback
from dataclasses import dataclass, field
from typing import NoReturn

from pyboinc.backends.local.server import run_server
from pyboinc.backends.served import ServedOptions
from pyboinc.backends.served.catalogue import link_built_files
from pyboinc.backends.served.server import ServedServer
from pyboinc.lab.output_comparison import OutputComparer, Verdicts
from pyboinc.worker.channel import Channel, channel_to_parent


@dataclass(frozen=True, slots=True)
class ProjectOptions(ServedOptions):
    """The options of a project at a lab; *comparison* is for :class:`OutputComparer`."""

    comparison: str = ""
    reader_key: str = field(kw_only=True, repr=False)  # only the lab's main process knows it


class ProjectServer(ServedServer):
    """The server of one batch's project.

    A job is *undecided* while its outputs wait for the user's own ``compare``.  The user's answer
    removes the file with the question, and the job is then *settled*: validated and delivered.
    """

    # A client sends at most one request every seven seconds, which all its projects have to share.
    _request_seconds = 30.0

    def _make_validator(self) -> OutputComparer:
        assert isinstance(self._options, ProjectOptions)
        verdicts = Verdicts(self._directory)
        return OutputComparer(self._options.comparison, self._options.max_output, verdicts)

    def _reader_key(self) -> str:
        assert isinstance(self._options, ProjectOptions)
        return self._options.reader_key

    def _start_services(self) -> None:
        # Copies of all Pythons would take hundreds of megabytes for each batch.
        link_built_files(self._directory, self._options.app)
        super()._start_services()
        emulator = self._emulator
        for identifier in emulator.store.unfinished_job_ids(emulator.batch):
            job = emulator.job(identifier)
            if job.workunit.transition_time <= emulator.now():  # undecided, or overdue
                emulator.settle(job)
        self._settle_decided()

    def _settle_decided(self) -> None:
        """Every second, settle the jobs whose outputs the user's computer has now compared."""
        for identifier, undecided in list(self._emulator.undecided.items()):
            if not undecided.question.exists():
                self._emulator.settle(self._emulator.job(identifier))
        self._timers.enter(1.0, 0, self._settle_decided)

    def _count_running_elsewhere(self) -> int:
        return super()._count_running_elsewhere() + len(self._emulator.undecided)


def fork_servers() -> None:
    """Run the helper: fork a server for each message from the lab, and reply with its PID."""
    lab = channel_to_parent()
    gc.collect()
    gc.freeze()  # otherwise garbage collection in a fork would touch, and so copy, every page
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reap children automatically
    while True:
        options, descriptors = lab.wait_for_message_with(1)
        if options is None:
            return
        pid = os.fork()
        if pid == 0:
            _become_server(options, descriptors[0], lab)
        os.close(descriptors[0])
        lab.send(pid)


def _become_server(options: str, commands: int, helper_channel: Channel) -> NoReturn:
    """In a fork, run a server that reads from the descriptor *commands*, then exit."""
    status = 1
    try:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        os.setsid()
        helper_channel.close()
        os.dup2(commands, 0)
        os.close(commands)
        status = run_server(ProjectServer, ProjectOptions.from_json(options))
        sys.stderr.flush()
    except Exception:  # noqa: BLE001  # os._exit() would discard it
        traceback.print_exc()
    finally:
        os._exit(status)


if __name__ == "__main__":
    fork_servers()
