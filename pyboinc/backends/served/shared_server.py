"""Implements ``pyboinc serve DIR``: a server that keeps running between masters (user programs).

This supervisor owns only the lock, the HTTP socket and the socket for masters.  A child, the
*project process* (:mod:`pyboinc.backends.served.server`), does everything else.  Each master that
connects gets a fresh project process, so that no code or batch of an earlier master lingers in it.

    a master ends                 the project process continues without a master
    the project process dies      the supervisor starts another, and the master reconnects
    the supervisor dies           the project process sees its *lifeline* socket close, and exits;
                                  masters wait for the next ``pyboinc serve``

Between two project processes, client requests wait in the HTTP socket's backlog.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from pyboinc import disk, errors
from pyboinc.backends.local import finding_shared_server
from pyboinc.backends.local.connection import log_death_or_raise, start_server_process
from pyboinc.backends.local.server import wait_for_lock
from pyboinc.backends.served import ServedBackend, ServedOptions
from pyboinc.backends.served.addresses import listen_for_clients
from pyboinc.config import Settings
from pyboinc.config.readers import format_value
from pyboinc.config.table import BY_NAME
from pyboinc.errors import ConfigurationError
from pyboinc.jobdir import JobDirectory, copies, locks, ownership
from pyboinc.jobdir.master_lock import directory_moved_error
from pyboinc.log import log, start_log
from pyboinc.printed import shell_quote
from pyboinc.worker import processes
from pyboinc.worker.channel import Channel, open_channel
from pyboinc.worker.framing import Receiver, pack

_FIRST_MESSAGE_SECONDS = 1.0
"""How long a master may take to send its first message after it has connected."""

_RECONNECT_SECONDS = 0.5
"""How long to wait for a master to reconnect after the project process dies."""

_SHUTDOWN_SECONDS = 30.0
"""How long the project process may take to exit before it is killed, which loses nothing."""

_MASTER_OPTIONS = ("batch", "seed", "preload", "modules", "archives")
"""The options that each master chooses; all others belong to the server."""


class SharedServer:
    """The supervisor process of ``pyboinc serve DIR``."""

    # Opened by serve().
    _lock: int
    _listener: socket.socket
    _master_listener: socket.socket

    def __init__(self, path: Path, settings: Settings) -> None:
        self._path = path
        self._settings = settings
        self._local_folder = path / ".pyboinc" / "local"
        self._backend = ServedBackend(JobDirectory(path, read_only=True), settings)
        self._options = self._backend.options()
        self._stopped = False
        self._process: subprocess.Popen[bytes] | None = None
        self._lifeline: socket.socket | None = None
        self._project_channel: Channel | None = None
        """The channel to the project process, if that process was started without a master."""
        self._restart_time = 0.0
        """The earliest time at which to start a project process without a master."""
        self._last_master_pid = 0
        self._deaths = 0
        """How often the project process has died since the latest master connected."""

    def serve(self) -> None:
        """Serve until SIGINT, SIGTERM or SIGHUP."""
        self._options_without_master()  # validates the directory before anything is written
        ownership.check_outcome_directories(self._path)
        disk.make_private_directory(self._local_folder)
        ownership.claim_job_directory(self._path)
        self._lock = finding_shared_server.lock_for_shared_server(self._local_folder)
        # Wait until the project process of an earlier server has exited.
        os.close(wait_for_lock(self._local_folder / "lock"))
        options, address = self._options, self._local_folder / "address"
        self._listener = listen_for_clients(address, options.host, options.port)
        self._master_listener = finding_shared_server.listen(self._local_folder)
        with self._signal_wakeup() as wakeup:
            try:
                while not self._stopped:
                    self._handle_next(wakeup)
            finally:
                self._close()

    def _options_without_master(self) -> ServedOptions:
        """Return the options for continuing the batch on disk, if there is one."""
        directory = JobDirectory(self._path, read_only=True)
        directory.load()
        record = directory.record
        if record is None or record.batch is None or record.abandoned:
            return self._options
        if record.backend != "local":
            raise ConfigurationError(
                f"the batch in {self._path} was begun with the backend {record.backend!r}, which "
                "has clients of its own; serve the emulated project in another directory"
            )
        if not self._settings.accept_copy:
            accept_command = shell_quote("pyboinc", "serve", "--accept-copy", self._path)
            program = os.path.normpath(self._path / record.program)
            is_file = os.path.isfile(program)  # false for a notebook
            start_anew = shell_quote("python", program) if is_file else "the master's command, with"
            copies.refuse_copy(directory, accept_command, f"{start_anew} --fresh")
        return replace(
            self._options,
            batch=int(record.batch),
            seed=record.seed,
            preload=tuple(record.preload),
            modules=tuple(record.modules),
            archives=record.replacement_archives(),
        )

    @contextmanager
    def _signal_wakeup(self) -> Iterator[int]:
        """Handle stop signals and SIGCHLD, and yield a descriptor that they make readable."""
        reader, writer = processes.wakeup_pipe()
        earlier_handlers = {
            number: signal.signal(number, self._handle_signal)
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGCHLD)
            if signal.getsignal(number) != signal.SIG_IGN or number == signal.SIGCHLD
        }
        earlier_descriptor = signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        try:
            yield reader
        finally:
            signal.set_wakeup_fd(earlier_descriptor)
            for number, handler in earlier_handlers.items():
                signal.signal(number, handler)
            for descriptor in (reader, writer):
                os.close(descriptor)

    def _handle_signal(self, number: int, frame: object) -> None:
        if number != signal.SIGCHLD:
            self._stopped = True

    # The loop.

    def _handle_next(self, wakeup: int) -> None:
        """Wait for a signal, a new master or a message from the project process, and handle it."""
        sources: list[Any] = [wakeup, self._master_listener]
        if self._project_channel is not None:
            sources.append(self._project_channel)
        timeout = None
        if self._process is None:
            timeout = max(0.0, self._restart_time - time.monotonic())
        ready, _, _ = select.select(sources, [], [], timeout)
        if wakeup in ready:
            os.read(wakeup, 1000)
        if self._project_channel in ready:
            self._read_messages()
        if self._master_listener in ready:
            self._accept_master()
        if not self._stopped:
            self._replace_dead_process()

    def _accept_master(self) -> None:
        """Accept the connection of a master, read its first message, and serve it.

        Later messages stay unread in the socket for the project process.
        """
        master, _ = self._master_listener.accept()
        receiver = Receiver()
        messages: list[Any] = []
        with master:
            master.settimeout(_FIRST_MESSAGE_SECONDS)
            with suppress(OSError):  # the master exited, or was suspended before it could send
                while not messages:
                    data = master.recv(min(receiver.missing, 1 << 16))
                    if not data:
                        break
                    messages = receiver.unpack(data)
            master.settimeout(None)
            if messages:
                self._serve_master(master, messages[0])

    def _serve_master(self, master: socket.socket, first_message: Mapping[str, Any]) -> None:
        """Start a project process for the master that sent *first_message*, or refuse it."""
        refusal = self._find_refusal(first_message)
        if refusal is not None:
            message = {"refused": str(refusal), "kind": type(refusal).__name__}
            master.sendall(pack(message))
            return
        if first_message["master"] != self._last_master_pid:
            self._last_master_pid, self._deaths = first_message["master"], 0
        options_of_master = {name: first_message["options"][name] for name in _MASTER_OPTIONS}
        log.info("master %d comes", self._last_master_pid)
        self._stop_process()
        self._start_process(replace(self._options, **options_of_master), master)

    def _find_refusal(self, first_message: Mapping[str, Any]) -> errors.PyboincError | None:
        """Return the error that bars this master from the server, or None if it may connect."""
        if first_message["place"] != copies.inode_of(self._local_folder.parent):
            return errors.DirectoryBusy(
                f"the socket leads to the server of {self._path}, which is another directory; "
                "remove .pyboinc/local/channel and standing where the master is"
            )
        for name, masters_value in first_message["given"].items():
            own_value = self._setting_of_server(name)
            takes_any_port = name == "serve" and masters_value.endswith(":0")
            if masters_value != own_value and not takes_any_port:
                return ConfigurationError(
                    f"{BY_NAME[name].flag} is {masters_value} for this master and "
                    f"{own_value or 'not given'} for the server that stands here (pyboinc serve, "
                    f"process {os.getpid()}); the server decides this setting: give it there, or "
                    "leave it out here"
                )
        return None

    def _setting_of_server(self, name: str) -> str:
        if name == "workers":
            return str(self._options.workers)
        return format_value(getattr(self._settings, name))

    # The project process.

    def _start_process(self, options: ServedOptions, channel_end: socket.socket) -> None:
        """Start the project process, which reads its commands from *channel_end*."""
        if not locks.is_open_file_at(self._lock, self._local_folder / "standing"):
            raise directory_moved_error(self._path)
        self._lifeline, lifeline_end = socket.socketpair()
        listener, lifeline = self._listener.fileno(), lifeline_end.fileno()
        with lifeline_end:
            self._process = start_server_process(
                "pyboinc.backends.served.server",
                replace(options, listener=listener, lifeline=lifeline),
                channel_end,
                pass_fds=(listener, lifeline),
            )

    def _start_process_without_master(self) -> None:
        """Start a project process that works on the existing jobs without a master."""
        self._project_channel, channel_end = open_channel()
        with channel_end:
            self._start_process(self._options_without_master(), channel_end)
        self._project_channel.send({"start": True})

    def _read_messages(self) -> None:
        """Read the messages of a project process that has no master."""
        assert self._project_channel is not None
        for message in self._project_channel.receive() or ():
            if "serving" in message:
                self._backend.set_address(message["serving"])
                self._backend.print_address()
                self._backend.start_clients()
            if "refused" in message:
                raise getattr(errors, message["kind"])(message["refused"])

    def _replace_dead_process(self) -> None:
        """Restart the project process if it has died.

        If it had a master, wait briefly first: the master will reconnect and get a new one anyway.
        """
        if self._process is None:
            if time.monotonic() >= self._restart_time:
                self._start_process_without_master()
        elif self._process.poll() is not None:
            had_master = self._project_channel is None
            status = self._stop_process()
            self._deaths += 1
            log_death_or_raise(self._deaths, status)
            self._restart_time = time.monotonic()
            if had_master:
                self._restart_time += _RECONNECT_SECONDS

    def _stop_process(self) -> int | None:
        """Stop the project process, read its last messages, and return its exit status."""
        process, self._process = self._process, None
        if self._lifeline is not None:
            self._lifeline.close()
        if process is None:
            return None
        try:
            status = process.wait(_SHUTDOWN_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            status = process.wait()
        if self._project_channel is not None:
            with closing(self._project_channel):
                self._read_messages()
            self._project_channel = None
        return status

    def _close(self) -> None:
        """Stop listening, the clients, and the project."""
        disk.remove(self._local_folder / "channel")
        self._master_listener.close()
        self._backend.stop_clients()
        try:
            self._stop_process()
            self._backend.print_snapshot_path()
        finally:
            self._listener.close()
            os.close(self._lock)


def serve(path: Path, settings: Settings) -> None:
    """Serve the project in the job directory *path* until a stop signal arrives."""
    if settings.backend != "local":
        raise ConfigurationError(
            f"what is served is the emulated project, and the backend is {settings.backend!r}; "
            "leave that out, or give --backend local"
        )
    if not path.is_dir():
        raise ConfigurationError(f"{path} is not a directory; name the job's directory")
    start_log(path / ".pyboinc", "serve", settings.verbose)
    log.info("begins")
    try:
        SharedServer(path, settings).serve()
    finally:
        error = sys.exc_info()[1]
        log.info("ends%s", f" by {error!r}" if error else "")
