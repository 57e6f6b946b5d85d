"""The emulated project's server process, extended with a web server thread for BOINC clients.

Real clients and emulated hosts take work from the same queue, and one loop makes and commits all
changes.  The master (the user's program) receives one additional message:

    {"serving": {"url": "https://boinc.example.org/pyboinc_1a2b3c4d/", "keys": ["...", ...],
                 "near": "http://127.0.0.1:8080/pyboinc_1a2b3c4d/"}}

The first account key in ``keys`` is for volunteers' clients.  The rest are for the clients that
PyBOINC starts itself, which use the local URL ``near``.

Under ``pyboinc serve`` (:mod:`pyboinc.backends.served.shared_server`) the server outlives its
master.  It then holds a *lifeline*, a connection whose closing tells it to exit.
"""

from __future__ import annotations

import os
import select
import socket
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

from pyboinc import disk
from pyboinc.backends.local.connection import ServerOptions
from pyboinc.backends.local.server import Server, main
from pyboinc.backends.served import SNAPSHOT, ServedOptions
from pyboinc.backends.served.addresses import Address, listen_for_clients
from pyboinc.backends.served.certificate import Certificate
from pyboinc.backends.served.dispatcher import Dispatcher
from pyboinc.backends.served.project_thread import ProjectThreadCalls
from pyboinc.backends.served.served_project import ServedProject
from pyboinc.backends.served.web_server import WebServer
from pyboinc.errors import ConfigurationError
from pyboinc.log import log, say
from pyboinc.project import Result
from pyboinc.worker.channel import Channel

_STOP_POLL_SECONDS = 0.05
"""The polling interval while the web server shuts down."""


class ServedServer(Server):
    """The loop of the emulated project, which also answers real clients."""

    # Made by _start_services(), once the project has recovered.
    _dispatcher: Dispatcher
    _web: WebServer

    def __init__(self, options: ServerOptions, master: Channel) -> None:
        super().__init__(options, master)
        assert isinstance(options, ServedOptions)
        self._served_options = options
        self._calls = ProjectThreadCalls()
        self._is_lifeline_closed = False
        self._warned_quorums: set[int] = set()
        """The quorums for which the user was already told that more hosts are needed."""

    def _start_services(self) -> None:
        options = self._served_options
        local = self._directory / ".pyboinc" / "local"
        for directory in ("", "apps", "apps/built", "keys"):
            disk.remove_temporaries(local / directory)  # left behind by killed servers
        if options.listener is not None:
            sock = socket.socket(fileno=options.listener)
        else:
            sock = listen_for_clients(local / "address", options.host, options.port)
        certificate = Certificate(*map(Path, options.tls_files)) if options.tls_files else None
        project = self._open_project(sock.getsockname()[1])
        self._dispatcher = Dispatcher(project, options.clients, self._validator.tolerates_rounding)
        for host in project.registry.hosts.values():
            if project.registry.accounts[host.account].client > options.clients:
                self._dispatcher.detach(host)  # this run starts fewer clients, and not this one
        keys = [
            project.registry.find_or_add_client_account(client).key
            for client in range(options.clients + 1)
        ]
        self._pass_deadlines()
        self._commit()
        self._web = WebServer(project, self._dispatcher, self._calls.run, certificate)
        self._web.start(sock)
        log.info("serves real clients at %s", project.url)
        if self._master is not None:
            serving = {"url": project.url, "near": project.local_url, "keys": keys}
            self._master.send({"serving": serving})

    def _open_project(self, port: int) -> ServedProject:
        options = self._served_options
        return ServedProject(
            self._emulator,
            self._runner.first_errors,
            self._directory / ".pyboinc",
            self._spool,
            Address(options.host, port, options.public_url, bool(options.tls_files)),
            options.max_output,
            options.app,
            Path(options.signing_key) if options.signing_key else None,
        )

    def _resume_at_client(self, result: Result) -> None:
        """Do nothing: the client keeps running the task, and can report it to this server."""

    def _pass_deadlines(self) -> None:
        """Expire overdue results at clients, now and then once a second."""
        self._dispatcher.pass_deadlines()
        self._runner.call_later(1.0, self._pass_deadlines)

    def _stop_services(self) -> None:
        self._stop_web_server()
        self._save_snapshot()

    def _save_snapshot(self) -> None:
        """Save a snapshot of the web page; a failure must not prevent the shutdown."""
        try:
            html = self._web.pages.render_snapshot()
            disk.publish(self._directory / ".pyboinc" / SNAPSHOT, html.encode())
        except Exception as error:  # noqa: BLE001  # the page renders untrusted values
            log.warning("the page was not saved: %s", error)

    def _stop_web_server(self) -> None:
        """Stop the web server, and keep running its queued calls until it has exited."""
        self._web.stop()
        while not self._web.has_ended:
            has_calls, _, _ = select.select([self._calls], [], [], _STOP_POLL_SECONDS)
            if has_calls:
                self._calls.run_waiting()
            self._commit()
            self._calls.return_results()

    def _other_sources(self) -> Mapping[int, Callable[[], None]]:
        sources: dict[int, Callable[[], None]] = {self._calls.fileno(): self._calls.run_waiting}
        if self._served_options.lifeline is not None:
            sources[self._served_options.lifeline] = self._handle_closed_lifeline
        return sources

    @property
    def _outlives_masters(self) -> bool:
        return self._served_options.lifeline is not None

    def _handle_closed_lifeline(self) -> None:
        self._is_lifeline_closed = True

    def _handle_next(self) -> bool:
        has_master = super()._handle_next()
        if not has_master and self._outlives_masters:
            self._master = None
            self._let_hosts_work()  # finish the submitted jobs without the master
        if self._is_lifeline_closed:
            return False
        return has_master or self._outlives_masters

    def _is_needed(self) -> bool:
        if self._outlives_masters:
            return os.getppid() == self._parent_pid
        return super()._is_needed()

    def _is_commit_awaited(self) -> bool:
        return super()._is_commit_awaited() or self._calls.has_results

    def _after_commit(self) -> None:
        self._calls.return_results()

    def _count_running(self) -> int:
        return super()._count_running() + self._dispatcher.number_in_progress

    def _check_quorum(self, quorum: int) -> None:
        """Refuse a quorum that needs more hosts than there will ever be.

        If more clients can still attach, only print how many are missing.  The known hosts are the
        emulated ones, if they have workers, and the clients that PyBOINC starts itself.
        """
        options = self._served_options
        hosts = options.clients + (options.hosts if options.workers else 0)
        if not hosts or quorum <= hosts or quorum in self._warned_quorums:
            return
        if options.is_open or self._outlives_masters:
            self._warned_quorums.add(quorum)
            say(
                f"pyboinc: a quorum of {quorum} needs as many hosts, and there are {hosts}; "
                f"its jobs wait for {quorum - hosts} more to attach"
            )
        elif options.workers:
            super()._check_quorum(quorum)
        else:
            raise ConfigurationError(
                f"a quorum of {quorum} needs as many hosts, and there are {hosts} clients; "
                f"give --boinc-clients {quorum} or more"
            )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], ServedServer, ServedOptions))
