"""The local emulator: a BOINC project on this computer, with real slave processes.

This module is the client side, used by the master (the user's program).  The server is a process:

    server.py        its main loop
    emulator.py      its jobs, managed by the rules in :mod:`pyboinc.project`
    store.py         its database
    hosts.py         its hosts, which fail as often as the user wants
    instances.py     the life of each instance (one attempt at a job)
    worker_pool.py   the processes that run the instances (:mod:`pyboinc.worker.worker`)

Normally the master starts its own server, which ends with it.  If ``pyboinc serve`` is running, the
master joins that *shared* server instead (:mod:`~pyboinc.backends.local.finding_shared_server`).
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict
from socket import socket
from typing import Any, cast

from pyboinc import disk, errors
from pyboinc.backends import Attempt, Backend, Counts
from pyboinc.backends.local import finding_shared_server, running_progress, trickles
from pyboinc.backends.local.attempts import attempts_of
from pyboinc.backends.local.connection import (
    ServerConnection,
    ServerOptions,
    ServerProcess,
    log_death_or_raise,
    start_server_process,
)
from pyboinc.backends.local.running_progress import SentInstance
from pyboinc.backends.local.store import Store, sequence_of
from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.faults import format_faults
from pyboinc.jobdir import JobDirectory, copies, locks, ownership
from pyboinc.log import say
from pyboinc.slave.emulated_instance import SEED_RECORDS, VARIABLE_RECORDS
from pyboinc.worker.channel import open_channel
from pyboinc.worker.worker import Isolation

_SERVER_POLL_SECONDS = 0.1
"""The polling interval while a shared server is starting up or shutting down."""


class LocalBackend(Backend):
    """The emulated project of one job directory."""

    judged = True

    _server_module = "pyboinc.backends.local.server"
    """The module that the server process runs."""

    def __init__(self, directory: JobDirectory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        self.workers = settings.workers
        """The number of workers for the next server that this master starts."""
        self._isolation = choose_isolation(settings.isolation)
        self._local_folder = directory.state / "local"
        self._slots_folder = f"{self._local_folder}/slots"
        self._database_path = self._local_folder / "project.sqlite"
        self.seeds = self._local_folder / SEED_RECORDS
        if not self._has_shared_server() and not settings.is_served:  # else clients do the jobs
            self.variables = self._local_folder / VARIABLE_RECORDS
        self._batches: dict[str, int] = {}
        self._archives: Mapping[str, str] = {}
        self._server: ServerConnection | None = None
        self._awaits_shared_server = False
        """Whether the shared server has ended, so that the user has to start a new one."""
        self._pending_commands: list[dict[str, Any]] = []
        """Commands that the server has not acknowledged yet."""
        self._is_started = False
        self._server_deaths = 0
        self._has_news = False
        """Whether a server message was consumed since the last :meth:`wait`."""
        self._counts = Counts()
        self.first_errors: list[str] = []

    # Beginning a batch and making its jobs.

    def check_settings(self) -> None:
        self.options()
        if self._has_shared_server():
            self.withdraw([])  # a no-op, but a server with different settings refuses it

    def begin_batch(self, token: str) -> str:
        if token not in self._batches:
            disk.make_private_directory(self._local_folder)
            earlier_id = self._directory.batch_number or None
            taken_ids = () if earlier_id else ownership.batch_numbers_in_names(self._directory.path)
            with closing(Store(self._database_path)) as store:
                self._batches[token] = store.begin_batch(token, earlier_id, taken_ids)
        return str(self._batches[token])

    def submit(self, first: int, last: int) -> None:
        record = self._directory.run_record
        self._run_on_server(
            {
                "submit": [first, last],
                "at": self._directory.spool.start_of(first),
                "limits": record.limits,
                "in_program": record.limits_in_program,
                "modules": record.modules,
            }
        )

    def platforms(self) -> tuple[list[str], bool]:
        """Return the platforms that have an app version; none unless clients can connect."""
        if self._settings.serve is None and not self._has_shared_server():
            return [], False
        from pyboinc.app.versions import built_for

        return built_for(self._directory.path, self._settings.app), False

    def start(self) -> None:
        if not self._is_started:
            self._is_started = True
            self._run_on_server({"start": True})

    def start_early(self) -> None:
        LocalBackend.start(self)  # skip a subclass's override, which also starts BOINC clients

    def reissue(self, sequences: Sequence[int], unless_there: bool = False) -> None:
        self._run_on_server({"reissue": list(sequences), "unless_there": unless_there})

    def withdraw(self, sequences: Sequence[int]) -> None:
        self._run_on_server({"withdraw": list(sequences)})

    def cancel(self) -> int:
        failed_before = self._count_failed()
        self._run_on_server({"cancel": True})
        # Hosts may have finished some jobs meanwhile, so count only the newly failed ones.
        return self._count_failed() - failed_before

    def _count_failed(self) -> int:
        with self._read_store() as store:
            return store.tally(self._directory.batch_number).failed

    def use_archives(self, archives: Mapping[str, str]) -> None:
        """Remember the archives for the next server, and stop the current server, if any."""
        self._archives = dict(archives)
        server, self._server = self._server, None
        if server is not None:
            server.end()
        elif self._has_shared_server() and self._stored_archives() != self._archives:
            self._find_or_start_server()

    def _stored_archives(self) -> dict[str, str]:
        with closing(Store(self._database_path)) as store:
            return store.replaced_archives()

    # Queries about the batch.

    def counts(self) -> Counts:
        """Return the batch's progress, from the server or, if none runs, from the database."""
        if self._server is not None:  # catch up on messages that piled up during a slow handler
            for message in self._server.channel.receive() or ():
                self._has_news = True
                self._handle_message(message)
        if self._server or self._awaits_shared_server or not self._database_path.exists():
            return self._counts
        # Slaves end with their server, so without one no instance runs.
        sent = self._sent_instances() if self._has_any_server() else []
        with self._read_store() as store:
            tally = store.tally(self._directory.batch_number)
        return running_progress.counts_of(tally, running_progress.progress_of(sent))

    def describe(self, name: str) -> tuple[Attempt, ...]:
        with self._read_store() as store:
            job = store.find_job(name)
        return attempts_of(job, self._slots_folder) if job else ()

    def retried(self) -> Iterator[tuple[str, tuple[Attempt, ...]]]:
        with self._read_store() as store:
            for workunit in store.retried_workunits(self._directory.batch_number):
                for job in store.load_jobs([workunit]):
                    yield job.workunit.name, attempts_of(job)

    def last_trickle(self) -> tuple[str, float, str] | None:
        if not self._database_path.exists():
            return None
        with self._read_store() as store:
            return trickles.latest(store, self._directory.batch_number)

    def longest_running(self) -> tuple[int, float] | None:
        running = filter(running_progress.is_running, self._sent_instances())
        oldest = min(running, key=lambda instance: instance.sent, default=None)
        return None if oldest is None else (sequence_of(oldest.workunit), oldest.sent)

    def is_at_client(self, sequence: int) -> bool:
        return sequence in self._jobs_at_clients()

    def left_at_clients(self) -> int:
        return 0 if self._has_any_server() else len(self._jobs_at_clients())

    def _jobs_at_clients(self) -> set[int]:
        return {sequence_of(sent.workunit) for sent in self._sent_instances() if sent.slot is None}

    def _sent_instances(self) -> list[SentInstance]:
        if not self._database_path.exists():
            return []
        with self._read_store() as store:
            batch = self._directory.batch_number
            return running_progress.sent_instances(store, batch, self._slots_folder)

    def _read_store(self) -> closing[Store]:
        return closing(Store(self._database_path, read_only=True))

    def _has_any_server(self) -> bool:
        """Whether a server is running for this directory, no matter who started it."""
        return locks.lock_holder(self._local_folder / "lock") is not None

    def _has_shared_server(self) -> bool:
        return finding_shared_server.find_pid(self._local_folder) is not None

    # Messages to and from the server.

    def wait(self, timeout: float) -> None:
        """Return when there is news from the server, or after *timeout* seconds."""
        self._find_or_start_server()
        self._wait_for_messages(0.0 if self._has_news else timeout)
        self._has_news = False

    def wait_for_news(self, timeout: float) -> bool:
        server = self._server
        if server is None:
            return False
        server.channel.wait(timeout)
        return True

    def _run_on_server(self, command: dict[str, Any]) -> None:
        """Send *command* to the server, and wait until its changes are durable."""
        self._find_or_start_server()
        self._pending_commands.append(command)
        if self._server is not None:
            self._server.channel.send(command)
        while self._pending_commands:
            self._wait_for_messages(1.0)

    def _wait_for_messages(self, timeout: float) -> None:
        """Handle the messages that arrive within *timeout* seconds; replace a dead server."""
        if self._server is None:
            if self._join_shared_server():
                self._announce_shared_server()
            else:
                time.sleep(timeout)
            return
        if not self._server.channel.wait(timeout):
            return
        messages = self._server.channel.receive()
        if messages is None:
            self._replace_server()
            return
        for message in messages:
            self._handle_message(message)

    def _handle_message(self, message: dict[str, Any]) -> None:
        """Apply a server message; :mod:`~pyboinc.backends.local.server` lists the format."""
        if "counts" in message:
            self._counts = Counts(*message["counts"])
        acknowledged = message.get("ack", 0)
        del self._pending_commands[:acknowledged]
        self.first_errors += message.get("errors", ())
        if "given_up" in message and not self._settings.quiet:
            say(
                f"pyboinc: jobs that BOINC clients have ({message['given_up']}) are done again: "
                "clients reach only a run that is served"
            )
        if "refused" in message:
            self.close()
            raise getattr(errors, message["kind"])(message["refused"])

    def _replace_server(self) -> None:
        """Restart a dead server; if it was shared, wait for the user to start a new one."""
        assert self._server is not None
        server, self._server = self._server, None
        status = server.end()
        if server.is_shared:
            self._awaits_shared_server = not self._join_shared_server()
            if self._awaits_shared_server:
                say(
                    "pyboinc: the server that stood here has ended; waiting for the next "
                    "pyboinc serve (^C stops; nothing is lost)"
                )
            return
        self._server_deaths += 1
        log_death_or_raise(self._server_deaths, status)
        self._find_or_start_server()

    def _use_server(self, server: ServerConnection) -> None:
        """Switch to *server*, and resend the commands that its predecessor did not finish."""
        self._server, self._awaits_shared_server = server, False
        if self._is_started and {"start": True} not in self._pending_commands:
            self._pending_commands.insert(0, {"start": True})
        server.channel.send(*self._pending_commands)

    def options(self) -> ServerOptions:
        """Return the options that the server is started with."""
        record, settings = self._directory.record, self._settings
        return ServerOptions(
            directory=str(self._directory.path),
            batch=self._directory.batch_number,
            seed=record.seed if record else 0,
            failure_rate=settings.failure_rate,
            faults=format_faults(settings.fault),
            latency=str(settings.latency),
            hosts=settings.hosts,
            workers=self.workers,
            isolation=self._isolation,
            max_output=(record.max_output if record else 0) or settings.max_output,
            preload=tuple(record.preload) if record else (),
            modules=tuple(record.modules) if record else (),
            archives=self._archives,
            verbose=settings.verbose,
        )

    def _find_or_start_server(self) -> None:
        """Ensure a connection: join the shared server, or else start this master's own."""
        while self._server is None and not self._awaits_shared_server:
            disk.make_private_directory(self._local_folder)
            lock = finding_shared_server.lock_for_own_server(self._local_folder)
            if lock is not None:
                self._start_own_server(lock)
            elif self._join_shared_server():
                self._announce_shared_server()
            else:
                time.sleep(_SERVER_POLL_SECONDS)

    def _start_own_server(self, lock: int) -> None:
        """Start a server that ends with this master; *lock* blocks shared servers until then."""
        channel, server_end = open_channel()
        try:
            with server_end:
                process = self._start_process(server_end)
        except BaseException:
            channel.close()
            disk.close(lock)
            raise
        self._use_server(ServerConnection(channel, process, lock))

    def _start_process(self, server_end: socket) -> ServerProcess:
        """Start the server process, which reads its commands from *server_end*."""
        return start_server_process(self._server_module, self.options(), server_end)

    def _join_shared_server(self) -> bool:
        """Connect to the shared server; return False if there is none."""
        first_message = {
            "master": os.getpid(),
            "place": copies.inode_of(self._directory.state),
            "options": asdict(self.options()),
            "given": finding_shared_server.explicit_settings(self._settings),
        }
        server = finding_shared_server.connect(self._local_folder, first_message)
        if server is None:
            return False
        self._use_server(server)
        return True

    def _announce_shared_server(self) -> None:
        if not self._settings.quiet:
            pid = finding_shared_server.find_pid(self._local_folder) or "?"
            say(f"pyboinc: the server that stands here is used: pyboinc serve, process {pid}")

    def close(self) -> None:
        server, self._server = self._server, None
        if server is not None:
            server.end()
            self._is_started = False
            self._pending_commands.clear()


def choose_isolation(setting: str) -> Isolation:
    """Resolve the isolation *setting* to "fork" or "spawn"; "auto" depends on the platform.

    Raises :class:`ConfigurationError` on Windows, where the emulator does not run.
    """
    if sys.platform == "win32":
        raise ConfigurationError(
            "the local emulator does not run on Windows yet: it needs process groups and flock; "
            "use Linux, macOS or the Windows Subsystem for Linux"
        )
    if setting == "auto":
        # Apple's frameworks do not work after a fork, and any import may load them.
        return "spawn" if sys.platform == "darwin" else "fork"
    return cast("Isolation", setting)
