"""Addresses and identity checks for the socket between keepers and a copy of the user's program.

A *keeper* supervises one worker's jobs; the *copy* is the fork from which an ``Executor``'s jobs
are started.  This module is separate from :mod:`pyboinc.worker.program_copy` because keepers need
nothing else from it, and importing it takes longer than a short job.
"""

from __future__ import annotations

import os
import socket
import struct
from hashlib import sha256


def copy_address(process: int, archive: str) -> str:
    """Return the socket address of the copy that the program *process* made for *archive*.

    The address is in Linux's abstract namespace, so it disappears when its listener does.
    """
    return f"\0pyboinc-{process}-{sha256(os.fsencode(archive)).hexdigest()[:40]}"


def peer_process_and_user(connection: socket.socket) -> tuple[int, int]:
    """Return the process ID and user ID of the peer of *connection*."""
    size = struct.calcsize("3i")
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
    process, user, _group = struct.unpack("3i", credentials)
    return process, user


def is_ours(connection: socket.socket) -> bool:
    """Whether the peer runs as our user; any user can connect to an abstract socket."""
    return peer_process_and_user(connection)[1] == os.getuid()
