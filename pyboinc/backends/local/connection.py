"""The connection from a master (the user's program) to the emulated project's server process.

The server is either the master's own child, started with :class:`ServerOptions`, or a shared one
(``pyboinc serve``).  :mod:`pyboinc.backends.local.server` describes the messages.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from socket import socket
from typing import Protocol, Self

from pyboinc import disk
from pyboinc.errors import BackendError
from pyboinc.jobdir.descriptors import close_in_forks
from pyboinc.log import log
from pyboinc.worker import processes
from pyboinc.worker.channel import Channel
from pyboinc.worker.worker import Isolation

_MAX_DEATHS = 5
"""How many times one master restarts a dead server before giving up."""


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """The server's options, passed as JSON on its command line.

    *failure_rate*, *faults*, *latency* and *seed* control fault injection at the emulated *hosts*.
    *workers* is the number of processes that run jobs, *isolation* is how they start slaves, and
    *preload* lists the modules they import in advance.  *modules* define the classes allowed in
    outputs, and *max_output* limits an output's size in bytes.  *archives* maps the digest of each
    replaced code archive to its replacement.
    """

    directory: str
    batch: int
    seed: int
    failure_rate: float
    faults: str
    latency: str
    hosts: int
    workers: int
    isolation: Isolation
    max_output: int
    preload: tuple[str, ...]
    modules: tuple[str, ...]
    archives: Mapping[str, str]
    verbose: bool = False

    def as_json(self) -> str:
        """Return the text that :meth:`from_json` reads."""
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Read what :meth:`as_json` wrote."""
        return cls(**json.loads(text))


class ServerProcess(Protocol):
    """The part of ``subprocess.Popen`` that the master needs to manage a server."""

    def wait(self) -> int:
        """Wait until the process has ended, and return its exit status."""


def start_server_process(
    module: str, options: ServerOptions, channel_end: socket, pass_fds: Sequence[int] = ()
) -> subprocess.Popen[bytes]:
    """Start a server process that runs *module* and reads its commands from *channel_end*."""
    return processes.start_python(
        "the emulated project's server",
        *("-m", module, options.as_json()),
        stdin=channel_end.fileno(),
        pass_fds=pass_fds,
    )


def log_death_or_raise(deaths: int, status: int | None) -> None:
    """Log the server's exit *status*; raise if the total number of *deaths* is too high."""
    log.warning("the project's process died with status %s", status)
    if deaths > _MAX_DEATHS:
        raise BackendError(
            f"the emulated project's server died {deaths} times (the last time with status "
            f"{status}); what it said stands above; run the same command to go on"
        )


class ServerConnection:
    """A master's connection to a server through *channel*.

    For the master's own server, *process* is set, and *lock* is the descriptor of the lock that
    keeps a shared server from starting.
    """

    def __init__(
        self, channel: Channel, process: ServerProcess | None = None, lock: int | None = None
    ) -> None:
        close_in_forks(channel.fileno())  # a fork's copy would keep the server alive
        self.channel = channel
        self.process = process
        self._lock = lock

    @property
    def is_shared(self) -> bool:
        """Whether the server outlives this master."""
        return self.process is None

    def end(self) -> int | None:
        """Close the connection, and wait until the master's own server has ended.

        Return its exit status for a message; None if it is not known.
        """
        self.channel.end()
        if self.process is None:
            return None
        if self._lock is not None:
            disk.close(self._lock)
        try:
            return self.process.wait()
        except OSError:
            return None
