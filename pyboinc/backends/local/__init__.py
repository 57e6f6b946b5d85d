"""The local backend: an emulated BOINC project on this computer, which runs jobs in real processes.

:class:`LocalBackend` lives in the master.  It sends commands to the project's server process
(:mod:`.server_link`), and answers queries from the server's database directly, so they also work
while no server runs.  The server consists of

    server.py        its main loop
    emulator.py      its jobs, managed by BOINC's rules in :mod:`pyboinc.project`
    store.py         its database
    hosts.py         its emulated hosts, which fail as often as the user wants
    instances.py     the start of each instance; reporter.py has the end
    worker_pool.py   the processes that run the instances

A server may also hand jobs to real BOINC *clients*: see :mod:`pyboinc.backends.served`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from socket import socket
from typing import cast

from pyboinc import disk
from pyboinc.backends import Attempt, Backend, Counts
from pyboinc.backends.local import running_progress, trickles
from pyboinc.backends.local.attempts_from_rows import (
    attempts_of,
    execution_to_replay,
    live_attempts_of,
)
from pyboinc.backends.local.records import InstanceExecution, Tally, sequence_of
from pyboinc.backends.local.running_progress import SentInstance
from pyboinc.backends.local.server_discovery import ServerDiscovery
from pyboinc.backends.local.server_link import Message, ServerLink
from pyboinc.backends.local.server_process import ServerOptions, ServerProcess, start_server_process
from pyboinc.backends.local.store import Store
from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.faults import format_faults
from pyboinc.jobdir import JobDirectory, locks, ownership
from pyboinc.log import say
from pyboinc.slave.emulated_instance import SEED_RECORDS, VARIABLE_RECORDS
from pyboinc.worker.worker import Isolation


class LocalBackend(Backend):
    """The emulated project of one job directory; :class:`Backend` documents the public methods."""

    judged = True  # the server validates outputs, so the master need not
    server_module = "pyboinc.backends.local.server"

    def __init__(self, directory: JobDirectory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        self._isolation = choose_isolation(settings.isolation)
        self._local_directory = directory.state / "local"
        self._slots_directory = f"{self._local_directory}/slots"
        self._database_path = self._local_directory / "project.sqlite"
        self._discovery = ServerDiscovery(directory.path)
        self._link = ServerLink(
            directory, settings, self.options, self._start_process, self._handle_message
        )
        self._batch_ids: dict[str, int] = {}  # by token
        self._archives: Mapping[str, str] = {}
        self._counts = Counts()
        self._has_unseen_news = False
        """Whether :meth:`counts` has consumed a message that :meth:`wait` should wake up for."""
        self.first_errors: list[str] = []
        self.workers = settings.workers
        """The number of workers for the next server that this master starts."""
        # The files in which jobs record their random seeds and module variables, if they run here.
        self.seeds = self._local_directory / SEED_RECORDS
        jobs_run_here = not settings.is_served and not self._discovery.has_shared_server()
        self.variables = self._local_directory / VARIABLE_RECORDS if jobs_run_here else None
        self.makes_backups = not jobs_run_here

    # The server.

    def options(self) -> ServerOptions:
        record = self._directory.record
        settings = self._settings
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

    def _start_process(self, server_end: socket) -> ServerProcess:
        return start_server_process(self.server_module, self.options(), server_end)

    def _handle_message(self, message: Message) -> None:
        if "counts" in message:
            self._counts = Counts.from_message(message)
        self.first_errors += message.get("errors", ())
        if "given_up" in message and not self._settings.quiet:
            say(
                f"pyboinc: the jobs that BOINC clients hold ({message['given_up']}) will run again "
                "here: clients cannot report to a run that is not served"
            )

    def wait(self, timeout: float) -> None:
        self._link.connect()
        self._link.wait(0.0 if self._has_unseen_news else timeout)
        self._has_unseen_news = False

    def wait_for_news(self, timeout: float) -> bool:
        """Like :meth:`wait`, but leave the messages unread; return False if there is no server."""
        channel = self._link.channel
        if channel is not None:
            channel.wait(timeout)
        return channel is not None

    def close(self) -> None:
        self._link.close()

    # Commands.

    def check_settings(self) -> None:
        self.options()  # raises for invalid settings
        if self._discovery.has_shared_server():
            self.withdraw([])  # any command makes that server compare its settings with ours

    def begin_batch(self, token: str) -> str:
        if token not in self._batch_ids:
            disk.make_private_directory(self._local_directory)
            earlier_id = self._directory.batch_number or None
            taken_ids = () if earlier_id else ownership.batch_numbers_in_names(self._directory.path)
            with closing(Store(self._database_path)) as store:
                self._batch_ids[token] = store.begin_batch(token, earlier_id, taken_ids)
        return str(self._batch_ids[token])

    def submit(self, first: int, last: int) -> None:
        record = self._directory.run_record
        self._link.run(
            {
                "submit": [first, last],
                "at": self._directory.spool.start_of(first),
                "limits": self._directory.job_limits,
                "in_program": record.limits_in_program,
                "modules": record.modules,
            }
        )

    def start(self) -> None:
        self._link.start_hosts()

    def start_early(self) -> None:
        self._link.start_hosts()

    def reissue(self, sequences: Sequence[int], unless_there: bool = False) -> None:
        self._link.run({"reissue": list(sequences), "unless_there": unless_there})

    def withdraw(self, sequences: Sequence[int]) -> None:
        self._link.run({"withdraw": list(sequences)})

    def cancel(self) -> int:
        failed_before = self._tally().failed
        self._link.run({"cancel": True})
        # Hosts may have finished some jobs meanwhile, so count only the newly failed ones.
        return self._tally().failed - failed_before

    def use_archives(self, archives: Mapping[str, str]) -> None:
        """Switch to new code archives, which a server reads from its options when it starts."""
        self._archives = dict(archives)
        if self._link.channel is not None:
            self._link.disconnect()
        elif self._discovery.has_shared_server():
            with closing(Store(self._database_path)) as store:
                is_outdated = store.archive_replacements() != self._archives
            if is_outdated:  # it keeps handing out the old code until a master connects
                self._link.connect()

    # Queries.

    def counts(self) -> Counts:
        self._has_unseen_news |= self._link.poll()
        if self._link.channel or self._link.awaits_shared_server:
            return self._counts
        if not self._database_path.exists():
            return self._counts
        sent = self._sent_instances() if self._has_any_server() else []  # jobs end with the server
        return running_progress.counts_of(self._tally(), sent)

    def describe(self, name: str) -> tuple[Attempt, ...]:
        with self._read_store() as store:
            job = store.find_job(name)
        return live_attempts_of(job, self._slots_directory) if job else ()

    def execution_to_replay(self, name: str) -> InstanceExecution | None:
        """Return how the instance ran that best shows what happened to the job *name*."""
        if not self._database_path.exists():
            return None
        with self._read_store() as store:
            job = store.find_job(name)
        return execution_to_replay(job) if job else None

    def retried(self) -> Iterator[tuple[str, tuple[Attempt, ...]]]:
        with self._read_store() as store:
            for job_id in store.retried_job_ids(self._directory.batch_number):
                for job in store.load_jobs([job_id]):
                    yield job.workunit.name, attempts_of(job)

    def last_trickle(self) -> tuple[str, float, str] | None:
        if not self._database_path.exists():
            return None
        with self._read_store() as store:
            return trickles.latest_of_batch(store, self._directory.batch_number)

    def longest_running(self) -> tuple[int, float] | None:
        running = filter(running_progress.is_running, self._sent_instances())
        oldest = min(running, key=lambda instance: instance.sent_time, default=None)
        return None if oldest is None else (sequence_of(oldest.job_id), oldest.sent_time)

    def is_at_client(self, sequence: int) -> bool:
        return sequence in self._sequences_at_clients()

    def left_at_clients(self) -> int:
        return 0 if self._has_any_server() else len(self._sequences_at_clients())

    def host_cores(self, since: float) -> dict[str, int]:
        if not self._database_path.exists():
            return {}
        with self._read_store() as store:
            query = "select 'boinc-' || id, cpus from host where last_rpc >= ?"
            return dict(store.execute(query, (since,)))

    def platforms(self) -> tuple[list[str], bool]:
        """Return the platforms with an app version, and False: a job never mixes platforms here."""
        if self._settings.serve is None and not self._discovery.has_shared_server():
            return [], False  # no BOINC client can connect
        from pyboinc.app_versions import built_platforms

        return built_platforms(self._directory.path, self._settings.app), False

    def _sequences_at_clients(self) -> set[int]:
        return {sequence_of(sent.job_id) for sent in self._sent_instances() if sent.slot is None}

    def _sent_instances(self) -> list[SentInstance]:
        if not self._database_path.exists():
            return []
        with self._read_store() as store:
            batch = self._directory.batch_number
            return running_progress.sent_instances(store, batch, self._slots_directory)

    def _tally(self) -> Tally:
        with self._read_store() as store:
            return store.tally(self._directory.batch_number)

    def _read_store(self) -> closing[Store]:
        return closing(Store(self._database_path, read_only=True))

    def _has_any_server(self) -> bool:
        """Whether a server is running for this directory, no matter who started it."""
        return locks.lock_holder(self._local_directory / "lock") is not None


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
