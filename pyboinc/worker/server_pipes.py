"""The pipes between a keeper and the server that forks its slaves.

A *keeper* supervises one worker's jobs, and a *slave* is the process that runs one job.  The server
is either the keeper's own fork server (:mod:`.forkserver`) or, for an ``Executor``'s jobs, a *job
server* forked from a copy of the user's program (:mod:`.program_copy`).
"""

from __future__ import annotations

import os

from pyboinc.worker.framing import Receiver

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from socket import socket
    from typing import Any


class ServerPipes:
    """The keeper's ends of the pipes to the server with the process ID *process*.

    The server reads *orders*, and writes to *stderr*, *pids* and *endings* (exit statuses).  Each
    slave shares *shared_memory* bytes with the server, which do not count towards its limit.
    Closing *other_pipes* kills the server.
    """

    def __init__(
        self,
        process: int,
        stderr: int,
        pids: int,
        endings: int,
        orders: int,
        shared_memory: int = 0,
        other_pipes: tuple[int, ...] = (),
    ) -> None:
        self.process = process
        self.stderr = stderr
        self.pids = pids
        self.endings = endings
        self.orders = orders
        self.shared_memory = shared_memory
        self._pipes = stderr, pids, endings, orders, *other_pipes
        os.set_blocking(stderr, False)

    def close(self) -> None:
        """Close all pipes, so that the server ends."""
        for descriptor in self._pipes:
            os.close(descriptor)


def open_pipes() -> tuple[tuple[int, int, int, int], tuple[int, int, int, int]]:
    """Open the pipes between the keeper and a server that forks slaves.

    Return the keeper's ends (stderr, pids, endings, orders), and the server's ends (orders, pids,
    endings, stderr).
    """
    stderr, server_stderr = os.pipe()
    pids, server_pids = os.pipe()
    endings, server_endings = os.pipe()
    server_orders, orders = os.pipe()
    keeper_ends = stderr, pids, endings, orders
    return keeper_ends, (server_orders, server_pids, server_endings, server_stderr)


def connect_to_job_server(program: str, project: int) -> ServerPipes:
    """Ask the copy of the user's program for a job server for the archive folder *program*.

    *project* is the socket to the keeper's parent.  Raises ``OSError`` if the copy has exited.
    """
    from socket import AF_UNIX, send_fds, socket  # imported late: few keepers need it

    from pyboinc.worker.program_address import is_ours, peer_process_and_user

    with socket(fileno=os.dup(project)) as connection:
        project_process, _ = peer_process_and_user(connection)
    with socket(AF_UNIX) as connection:
        _connect_to_copy(connection, project_process, program)
        if not is_ours(connection):
            raise PermissionError("another user listens there")
        keeper_ends, server_ends = open_pipes()
        server_lifeline, lifeline = os.pipe()  # closes when this keeper dies
        send_fds(connection, [b"-"], [*server_ends, server_lifeline])
        for descriptor in (*server_ends, server_lifeline):
            os.close(descriptor)
        receiver = Receiver()
        messages: list[Any] = []
        while not messages:
            data = connection.recv(1000)
            if not data:
                raise ConnectionResetError
            messages += receiver.unpack(data)
    process, shared_memory = messages[0]
    return ServerPipes(process, *keeper_ends, shared_memory, (lifeline,))


def _connect_to_copy(connection: socket, process: int, archive: str) -> None:
    """Connect to the copy made by the user's program, which is *process* or an ancestor of it."""
    from pyboinc.worker.program_address import copy_address

    while True:
        try:
            return connection.connect(copy_address(process, archive))
        except ConnectionRefusedError:
            if process <= 1:
                raise
            process = _parent_pid(process)


def _parent_pid(process: int) -> int:
    """Return the ID of the parent of *process*; raises ``OSError`` if *process* is gone."""
    with open(f"/proc/{process}/stat", "rb") as file:
        return int(file.read().rpartition(b")")[2].split()[1])
