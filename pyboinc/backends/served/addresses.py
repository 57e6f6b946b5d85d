"""Chooses the address at which the project is served, the same each time if possible.

Clients know a project by its address, and always come back to the one to which they were attached.
So the port is kept in a file, and used again.
"""

from __future__ import annotations

import ipaddress
import json
import re
import socket
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from pyboinc import disk
from pyboinc.errors import BackendError
from pyboinc.log import say

_BACKLOG = 1024

_HOST_HEADER = re.compile(r"([a-z0-9.-]+|\[[0-9a-f:.]+\])(?::[0-9]*)?", re.IGNORECASE | re.ASCII)
"""A name or an address, and perhaps a port.

It may be any port, because a tunnel may lead from another port to this server.
"""


@dataclass(frozen=True, slots=True)
class Address:
    """Where the project is served: the server listens at *host* and *port*.

    If there is a proxy, clients elsewhere use its URL, *public_url*.
    """

    host: str
    port: int
    public_url: str = ""
    has_certificate: bool = False

    @property
    def url(self) -> str:
        """The URL for clients elsewhere."""
        scheme = "https" if self.has_certificate else "http"
        return self.public_url or f"{scheme}://{_host_in_url(self.host)}:{self.port}/"

    @property
    def local_url(self) -> str:
        """The URL for the clients that are started here: without the proxy, and without TLS."""
        return f"http://{_host_in_url(self.host)}:{self.port}/"

    @property
    def is_private(self) -> bool:
        """Whether only this computer can reach the project."""
        return ipaddress.ip_address(self.host).is_loopback and is_loopback(
            urlsplit(self.url).netloc
        )


def split_address(address: str) -> tuple[str, int]:
    """Return the host and the port of ``HOST:PORT``."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def is_loopback(host: str) -> bool:
    """Whether *host*, as in the header of a request, is localhost or a loopback address."""
    match = _HOST_HEADER.fullmatch(host)
    name = match[1].strip("[]") if match else ""
    try:
        return name.lower() == "localhost" or ipaddress.ip_address(name).is_loopback
    except ValueError:
        return False


def listen_for_clients(path: Path, host: str, port: int) -> socket.socket:
    """Return a socket that listens at *host* and *port*, and keep the port in the file *path*.

    Port 0 stands for the port in that file.  If that is taken, this time the socket gets any free
    port, and the file does not change.
    """
    wanted_port = port or _read_port(path, host)
    try:
        sock = listen_at(host, wanted_port)
    except BackendError:
        if port:
            raise
        sock = listen_at(host, 0)
    bound_port = sock.getsockname()[1]
    if wanted_port in (0, bound_port):
        disk.publish(path, json.dumps({"host": host, "port": bound_port}).encode() + b"\n")
    else:
        shown_host = f"[{host}]" if ":" in host else host
        say(
            f"pyboinc: clients know this project at port {wanted_port}, which is taken, so it is "
            f"served at port {bound_port} this time. To have them back, end what listens there, "
            f"and serve again; to stay here, give --serve {shown_host}:{bound_port}, and attach "
            "them anew"
        )
    return sock


def _read_port(path: Path, host: str) -> int:
    try:
        address = json.loads(path.read_bytes())
        return int(address["port"]) if address["host"] == host else 0
    except (OSError, ValueError, KeyError, TypeError):
        return 0


def _host_in_url(host: str) -> str:
    """Return the address of *host* in a URL for clients; they accept only one with a dot."""
    address = ipaddress.ip_address(host)
    if not address.is_unspecified:
        return f"[{host}]" if address.version == 6 else host
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            # This sends nothing, but lets the system choose the address that leads outside.
            probe.connect(("192.0.2.1", 9))
            return str(probe.getsockname()[0])
        except OSError:
            return "127.0.0.1"


def listen_at(host: str, port: int) -> socket.socket:
    """Return a socket that listens at this address; :class:`BackendError` if it is taken."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((host, port))
        sock.listen(_BACKLOG)
    except OSError as error:
        sock.close()
        raise BackendError(
            f"the project can not be served at {host}:{port}: {error.strerror}; give another "
            "address, or port 0 for one that is free"
        ) from error
    return sock
