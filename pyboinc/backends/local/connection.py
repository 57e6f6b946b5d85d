"""A master's connection to the project's process, which it has started, or shares with others.

The process is started with :class:`ServerOptions`.  :mod:`pyboinc.backends.local.server` describes
the messages that go through the connection.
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
from pyboinc.jobdir import locks
from pyboinc.log import log
from pyboinc.worker import processes
from pyboinc.worker.channel import Channel
from pyboinc.worker.worker import Isolation

_MAX_DEATHS = 5
"""If the process dies more often than this while the same master runs, it is not replaced."""


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """The options of the server, as JSON on its command line.

    *failure_rate*, *faults* and *latency* say what goes wrong at the emulated *hosts*, and *seed*
    chooses where.  *workers* is how many processes run instances at the same time, and *isolation*
    how they start slaves.  The workers import the modules *preload* in advance.  The classes of
    outputs are in *modules*, and an output has at most *max_output* bytes.  *archives* has the
    archive that runs now, for each one that was replaced.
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
    """The project's process, as its master needs it."""

    def wait(self, timeout: float | None = None) -> int:
        """Wait until the process has ended, and return its exit status."""


def start_server_process(
    module: str, options: ServerOptions, channel_end: socket, pass_fds: Sequence[int] = ()
) -> subprocess.Popen[bytes]:
    """Start the project's process: it runs *module*, and reads from *channel_end*."""
    return processes.start_python(
        "the emulated project's server",
        *("-m", module, options.as_json()),
        stdin=channel_end.fileno(),
        pass_fds=pass_fds,
    )


def log_death_or_raise(deaths: int, status: int | None) -> None:
    """Log that the project's process has died with *status*; raise if it dies too often.

    *deaths* is how often it has died by now.
    """
    log.warning("the project's process died with status %s", status)
    if deaths > _MAX_DEATHS:
        raise BackendError(
            f"the emulated project's server died {deaths} times (the last time with status "
            f"{status}); what it said stands above; run the same command to go on"
        )


class ServerConnection:
    """A master's connection to a server through *channel*.

    If the server is the master's own, *process* is its process, and *lock* keeps shared servers
    away as long as it runs.
    """

    def __init__(
        self, channel: Channel, process: ServerProcess | None = None, lock: int = -1
    ) -> None:
        locks.close_in_forks(channel.fileno())  # when it closes, the server ends
        self.channel = channel
        self.process = process
        self._lock = lock

    @property
    def is_shared(self) -> bool:
        """Whether the server goes on when this master ends."""
        return self.process is None

    def end(self) -> int | None:
        """Close the connection, and wait until the master's own server has ended.

        Return its exit status for a message; None if it is not known.
        """
        self.channel.end()
        if self.process is None:
            return None
        disk.close(self._lock)
        try:
            return self.process.wait()
        except OSError:
            return None
