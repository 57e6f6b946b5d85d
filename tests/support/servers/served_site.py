"""Runs a served project's web server in the test process, without the project's main loop."""

from __future__ import annotations

import select
import socket
from pathlib import Path

from pyboinc.server.addresses import Address, listen_at
from pyboinc.server.project_thread import ActionQueue
from pyboinc.server.web.certificate import Certificate
from pyboinc.server.web.web_server import WebServer
from servers.served_bench import HERE, ServedBench

TIMEOUT = 60.0


def connect_to(port: int) -> socket.socket:
    """A connection to a server on this computer."""
    return socket.create_connection(("127.0.0.1", port), TIMEOUT)


class Site:
    """A project's web server in a thread.  The test runs the calls that the server queues."""

    def __init__(
        self,
        path: Path,
        address: Address = HERE,
        certificate: Certificate | None = None,
    ) -> None:
        self.bench = ServedBench(path, address=address)
        self.path = self.bench.project.identity.path
        self.calls = ActionQueue()
        self.web = WebServer(self.bench.project, self.bench.work, self.calls, certificate)
        sock = listen_at("127.0.0.1", 0)
        self.port = sock.getsockname()[1]
        self.web.start(sock)
        self.stopped = False

    def connect(self, said: bytes = b"") -> socket.socket:
        """Open a connection, send the bytes *said*, and return the socket."""
        sock = connect_to(self.port)
        sock.sendall(said)
        return sock

    def head(self, method: str, name: str, *lines: str) -> bytes:
        """Return the request line and headers for the project's path *name*."""
        return "\r\n".join(
            [f"{method} {self.path}{name} HTTP/1.1", "Host: 127.0.0.1", *lines, "", ""]
        ).encode()

    def ask(self, route: str, *lines: str, body: bytes = b"") -> tuple[int, bytes]:
        """Send a request such as "GET /path" with header *lines*; return status and body.

        Calls that the server queues for the project are run while waiting for the response.
        """
        host = [] if any(line.startswith("Host:") for line in lines) else ["Host: 127.0.0.1"]
        length = f"Content-Length: {len(body)}"
        head = "\r\n".join(
            [f"{route} HTTP/1.1", *host, *lines, length, "Connection: close", "", ""]
        )
        sock = self.connect(head.encode("latin-1") + body)
        while sock not in (ready := select.select([sock, self.calls], [], [], TIMEOUT)[0]):
            assert ready, "there is no answer"
            self.run_queued()
        answer = read_until_closed(sock)
        return int(answer.split()[1]), answer.partition(b"\r\n\r\n")[2]

    def run_queued(self) -> None:
        """One turn of the project's loop."""
        self.calls.run_queued()
        self.bench.jobs.commit()
        self.calls.release_results()

    def stop(self) -> None:
        """Stop as the project's loop does."""
        self.stopped = True
        self.web.request_stop()
        self.calls.serve_until(self.web.has_ended, self.bench.jobs.commit)

    def close(self) -> None:
        """Stop, unless that has been done, and close the database."""
        if not self.stopped:
            self.stop()
        self.bench.jobs.store.close()


def read_until_closed(sock: socket.socket) -> bytes:
    """Read from *sock* until the peer closes it.  A peer that never does causes a timeout."""
    parts = []
    with sock:
        try:
            while part := sock.recv(1 << 16):
                parts.append(part)
        except ConnectionResetError:
            pass
    return b"".join(parts)


def free_port() -> int:
    """Return an unused port, for a proxy that must know it before the server starts.

    A closed connection lingers on the port for a minute (TIME_WAIT).  So the system gives it to no
    other test meanwhile, but a server that sets SO_REUSEADDR, as PyBOINC's do, can ask for it.
    """
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port: int = listener.getsockname()[1]
        with connect_to(port):
            listener.accept()[0].close()  # the side that closes first is the one that lingers
    return port
