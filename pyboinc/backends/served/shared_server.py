"""The shared server, ``pyboinc serve DIR``: serves a project with or without a master.

It has only the lock, the address, and the socket for masters.  The project's process
(:mod:`pyboinc.backends.served.server`) does everything else.  For each master that connects, the
shared server starts a new such process, so that no program, class or batch of an earlier master is
left in it.  When the master ends, the process goes on.

    a master dies                 the project's process goes on without a master
    the project's process dies    the shared server starts another, and the master connects again
    the shared server dies        the project's process sees that its lifeline is closed, and ends;
                                  masters wait until somebody serves again

While no such process runs, the requests of clients wait in the socket's queue.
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
from pyboinc.log import log, start_log
from pyboinc.printed import shell_quote
from pyboinc.worker import processes
from pyboinc.worker.channel import Channel, open_channel
from pyboinc.worker.framing import Receiver, pack

_FIRST_MESSAGE_SECONDS = 1.0
"""How long a master may take to send its first message after it has connected."""

_RECONNECT_SECONDS = 0.5
"""How long a master may take to connect again if the project's process has died."""

_SHUTDOWN_SECONDS = 30.0
"""How long the project's process may take to end.  Nothing is lost if it is killed then."""

_MASTER_OPTIONS = ("batch", "seed", "preload", "modules", "archives")
"""Each master chooses these options; the others are settings of the server."""


class SharedServer:
    """The process of one ``pyboinc serve DIR``."""

    def __init__(self, path: Path, settings: Settings) -> None:
        self._path = path
        self._settings = settings
        self._local_folder = path / ".pyboinc" / "local"
        self._backend = ServedBackend(JobDirectory(path, read_only=True), settings)
        self._options = self._backend.options()
        self._stopped = False
        self._process: subprocess.Popen[bytes] | None = None
        self._lifeline: socket.socket | None = None
        self._own_channel: Channel | None = None
        """Leads to the project's process, if that was started without a master."""
        self._restart_time = 0.0
        """No process without a master is started before this time."""
        self._last_master_pid = 0
        """The process number of the master that has connected last."""
        self._deaths = 0
        """How often the project's process has died since then."""

    def serve(self) -> None:
        """Serve until SIGINT, SIGTERM or SIGHUP."""
        self._options_without_master()  # this raises errors before anything is written
        ownership.check_outcome_folders(self._path)
        disk.make_private_directory(self._local_folder)
        ownership.make_outcome_folders(self._path)
        self._lock = finding_shared_server.lock_for_shared_server(self._local_folder)
        # The project's process of an earlier server may still be ending.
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
        """Return the options with which the batch on the disk goes on, if there is one."""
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
            here = shell_quote("pyboinc", "serve", "--accept-copy", self._path)
            program = os.path.normpath(self._path / record.program)
            is_file = os.path.isfile(program)  # a notebook is no such file
            start_anew = shell_quote("python", program) if is_file else "the master's command, with"
            copies.refuse_copy(directory, here, f"{start_anew} --fresh")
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
        """Provide a descriptor that is readable after a signal.

        The signals tell this process to stop, or that a child process has ended.
        """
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
        """Wait for a signal, a master, or news, and handle what has come."""
        sources: list[Any] = [wakeup, self._master_listener]
        if self._own_channel is not None:
            sources.append(self._own_channel)
        timeout = None
        if self._process is None:
            timeout = max(0.0, self._restart_time - time.monotonic())
        ready, _, _ = select.select(sources, [], [], timeout)
        if wakeup in ready:
            os.read(wakeup, 1000)
        if self._own_channel in ready:
            self._read_news()
        if self._master_listener in ready:
            self._accept_master()
        if not self._stopped:
            self._replace_dead_process()

    def _accept_master(self) -> None:
        """Accept the connection of a master, read its first message, and serve it.

        What follows the first message is left for the project's process.
        """
        master, _ = self._master_listener.accept()
        receiver = Receiver()
        messages: list[Any] = []
        with master:
            master.settimeout(_FIRST_MESSAGE_SECONDS)
            with suppress(OSError):  # the master has gone, or was stopped before it could send
                while not messages and (data := master.recv(min(receiver.missing, 1 << 16))):
                    messages = receiver.unpack(data)
            master.settimeout(None)
            if messages:
                self._serve_master(master, messages[0])

    def _serve_master(self, master: socket.socket, first_message: Mapping[str, Any]) -> None:
        """Start a project's process for the master that has sent *first_message*, or refuse it."""
        refusal = self._find_refusal(first_message)
        if refusal is not None:
            news = {"refused": str(refusal), "kind": type(refusal).__name__}
            master.sendall(pack(news))
            return
        if first_message["master"] != self._last_master_pid:
            self._last_master_pid, self._deaths = first_message["master"], 0
        options_of_master = {name: first_message["options"][name] for name in _MASTER_OPTIONS}
        log.info("master %d comes", self._last_master_pid)
        self._stop_process()
        self._start_process(replace(self._options, **options_of_master), master)

    def _find_refusal(self, first_message: Mapping[str, Any]) -> errors.PyboincError | None:
        """Return why a master with this *first_message* can't use the server; None if it can."""
        if first_message["place"] != copies.identity_of(self._local_folder.parent):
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
                    f"process {os.getpid()}), whose setting it is: give it there, or leave it out "
                    "here"
                )
        return None

    def _setting_of_server(self, name: str) -> str:
        if name == "workers":
            return str(self._options.workers)
        return format_value(getattr(self._settings, name))

    # The project's process.

    def _start_process(self, options: ServedOptions, channel_end: socket.socket) -> None:
        """Start the project's process, which reads from *channel_end*; a master has the other."""
        if not locks.is_at(self._lock, self._local_folder / "standing"):
            raise locks.directory_moved_error(self._path)
        self._lifeline, lifeline_end = socket.socketpair()
        options = replace(options, listener=self._listener.fileno(), lifeline=lifeline_end.fileno())
        with lifeline_end:
            self._process = start_server_process(
                "pyboinc.backends.served.server",
                options,
                channel_end,
                pass_fds=(options.listener, options.lifeline),
            )

    def _start_process_without_master(self) -> None:
        """Start the project's process without a master, for the jobs that there are already."""
        self._own_channel, channel_end = open_channel()
        with channel_end:
            self._start_process(self._options_without_master(), channel_end)
        self._own_channel.send({"start": True})

    def _read_news(self) -> None:
        """Read the messages of the project's process, if no master does that."""
        assert self._own_channel is not None
        for news in self._own_channel.receive() or ():
            if "serving" in news:
                self._backend.set_address(news["serving"])
                self._backend.print_address()
                self._backend.start_clients()
            if "refused" in news:
                raise getattr(errors, news["kind"])(news["refused"])

    def _replace_dead_process(self) -> None:
        """Start another process in place of one that has died.

        If the dead process had a master, wait a moment, because the master will connect again, and
        then needs a new process anyway.
        """
        if self._process is None:
            if time.monotonic() >= self._restart_time:
                self._start_process_without_master()
        elif self._process.poll() is not None:
            had_master = self._own_channel is None
            status = self._stop_process()
            self._deaths += 1
            log_death_or_raise(self._deaths, status)
            self._restart_time = time.monotonic()
            if had_master:
                self._restart_time += _RECONNECT_SECONDS

    def _stop_process(self) -> int | None:
        """Let the project's process end, and read its last messages; return its exit status."""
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
        if self._own_channel is not None:
            with closing(self._own_channel):
                self._read_news()
            self._own_channel = None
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
    """Serve the project of the job directory *path* until a signal says stop."""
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
