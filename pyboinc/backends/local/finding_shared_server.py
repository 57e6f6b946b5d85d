"""Lets a master (the user's program) find and join a shared server (``pyboinc serve DIR``).

Two files are involved:

    .pyboinc/local/standing   a lock file, held exclusively by the shared server (and containing its
                              PID), or in shared mode by masters that run their own server, so that
                              the two kinds of server never coexist
    .pyboinc/local/channel    the socket on which the shared server listens for masters

Only the lock proves that a shared server is running, because the OS releases it on exit.  The
socket may be left over from a killed server or a copied directory.  A master's first message is

    {"master": 4711, "place": "2049:131", "options": {...}, "given": {"workers": "4"}}

It holds the master's PID, the identity of its directory (:mod:`pyboinc.jobdir.copies`), the options
it would give its own server, and the server settings that the user set explicitly.  Later messages
follow the protocol in :mod:`pyboinc.backends.local.server`.
"""

from __future__ import annotations

import os
import socket
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from pyboinc import disk
from pyboinc.backends.local.connection import ServerConnection
from pyboinc.config import Settings
from pyboinc.config.readers import format_value
from pyboinc.errors import DirectoryBusy
from pyboinc.jobdir import locks
from pyboinc.worker.channel import Channel

SERVER_SETTINGS = (
    "failure_rate",
    "fault",
    "latency",
    "workers",
    "hosts",
    "boinc_clients",
    "serve",
    "public_url",
    "tls_certificate",
    "tls_key",
    "isolation",
    "max_output",
    "app",
    "signing_key",
)
"""Settings that belong to the server; a master that joins a shared server can't change them."""

_LOCK = "standing"
_SOCKET = "channel"
_OLD_SOCKET = "socket"
"""The socket's name in earlier versions, which used an incompatible line-based protocol."""

_MAX_SOCKET_PATH = 100
"""The longest portable socket path, in bytes; some systems allow 108."""


def explicit_settings(settings: Settings) -> dict[str, str]:
    """Return the server settings that the user set explicitly, formatted as text."""
    names = [name for name in SERVER_SETTINGS if settings.origin(name) != "default"]
    return {name: format_value(getattr(settings, name)) for name in names}


# The lock.


def lock_for_own_server(local_folder: Path) -> int | None:
    """Take the lock that blocks shared servers; return None if one is already running."""
    return locks.try_lock_shared(local_folder / _LOCK)


def find_pid(local_folder: Path) -> int | None:
    """Return the shared server's PID (0 if unknown), or None if no shared server is running."""
    return locks.lock_holder(local_folder / _LOCK)


def lock_for_shared_server(local_folder: Path) -> int:
    """Return the lock of a shared server; raises :class:`DirectoryBusy` if any server runs."""
    path = local_folder / _LOCK
    descriptor = locks.try_lock_exclusive(path)
    if descriptor is not None:
        disk.remove(local_folder / _OLD_SOCKET)
        return descriptor
    directory, pid = local_folder.parent.parent, find_pid(local_folder)
    if pid is not None:
        raise DirectoryBusy(
            f"{directory} is served already, by process {pid or 'unknown'}: masters that are "
            "started there use it; to end it: ^C, or kill it"
        )
    master_pid = locks.lock_holder(local_folder.parent / "lock")
    raise DirectoryBusy(
        f"a master (process {master_pid or 'unknown'}) is at work in {directory} with a server "
        "of its own; stop it with ^C (nothing is lost), serve, and start it again"
    )


def refuse_if_running(local_folder: Path, action: str) -> None:
    """Raise :class:`DirectoryBusy` if a shared server is running, which prevents *action*."""
    pid = find_pid(local_folder)
    if pid is not None:
        raise DirectoryBusy(
            f"pyboinc serve (process {pid or 'unknown'}) is at work in "
            f"{local_folder.parent.parent}; stop it with ^C or kill, then {action}"
        )


# The socket.


@contextmanager
def _short_path(local_folder: Path) -> Iterator[str]:
    """Yield a path to the socket, through a temporary symlink if the real path is too long."""
    path = str(local_folder / _SOCKET)
    if len(os.fsencode(path)) <= _MAX_SOCKET_PATH:
        yield path
        return
    with tempfile.TemporaryDirectory(prefix="pyboinc-") as temporary:
        os.symlink(local_folder, f"{temporary}/d")
        yield f"{temporary}/d/{_SOCKET}"


def listen(local_folder: Path) -> socket.socket:
    """Return the socket that masters connect to."""
    disk.remove(local_folder / _SOCKET)  # any existing socket is stale, since we hold the lock
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    with disk.wrap_os_errors("listen at", local_folder / _SOCKET):
        with _short_path(local_folder) as name:
            listener.bind(name)
        os.chmod(local_folder / _SOCKET, 0o600)
        listener.listen()
    return listener


def connect(local_folder: Path, first_message: Mapping[str, Any]) -> ServerConnection | None:
    """Connect to the shared server and send *first_message*; None if no server listens now."""
    pid = find_pid(local_folder)
    if pid is None:
        return None
    if (local_folder / _OLD_SOCKET).exists():
        raise DirectoryBusy(
            f"pyboinc serve (process {pid or 'unknown'}) is at work in "
            f"{local_folder.parent.parent}, and is of an earlier version; stop it with ^C or kill "
            "(nothing is lost), and start it again"
        )
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with _short_path(local_folder) as name:
            sock.connect(name)
    except OSError:
        sock.close()  # the server is about to listen, or about to end
        return None
    channel = Channel(sock)
    channel.send(first_message)
    return ServerConnection(channel)
