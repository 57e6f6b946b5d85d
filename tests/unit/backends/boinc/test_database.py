"""Tests the BOINC backend with imitations of MySQL and NFS, which the other tests don't use."""

from __future__ import annotations

import fcntl
import socket
import struct
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from pyboinc.backends.boinc import create_work
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.project import DatabaseLogin
from pyboinc.errors import BackendError

_CAPABILITIES = 0x0008_8209  # plugins, secure connection, protocol 4.1, database, long password
# The first packet that MySQL 8.4 sends to a client.
_GREETING = b"".join(
    [
        b"\x0a8.4.0\0\1\0\0\0saltsalt\0",
        struct.pack("<HBHHB10x", _CAPABILITIES & 0xFFFF, 255, 2, _CAPABILITIES >> 16, 21),
        b"saltsaltsalt\0caching_sha2_password\0",
    ]
)
# MySQL asks for the full password with this packet, on the first login after its restart.
_PASSWORD_IS_NOT_CACHED = b"\x01\x04"


def answer_to_full_authentication(server: socket.socket) -> bytes:
    """Act as MySQL after a restart; return what the client sends when asked for its password."""
    connection, _ = server.accept()
    with connection, connection.makefile("rb") as file:
        for number, packet in ((0, _GREETING), (2, _PASSWORD_IS_NOT_CACHED)):
            connection.sendall(struct.pack("<I", len(packet) | number << 24) + packet)
            answer = file.read(int.from_bytes(file.read(4)[:3], "little"))
    return answer


def test_password_that_mysql_has_not_cached_is_sent_over_its_socket() -> None:
    with (
        tempfile.TemporaryDirectory() as directory,  # a socket's path must be short
        socket.socket(socket.AF_UNIX) as server,
        ThreadPoolExecutor() as threads,
    ):
        server.bind(f"{directory}/socket")
        server.listen()
        server.settimeout(60)
        answer = threads.submit(answer_to_full_authentication, server)
        database = Database(DatabaseLogin(f"{directory}/socket", "ada", "test", "sesame"), 0)
        with pytest.raises(BackendError):  # the server hangs up afterwards
            database.execute("select 1")
        assert answer.result() == b"sesame\0"


def test_create_work_takes_a_lock_that_nfs_grants(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The backend holds a file lock while BOINC's program ``create_work`` runs.

    NFS turns `flock` into a POSIX lock, as this test does.  A shared one then needs a file that is
    open for reading, and an exclusive one a file that is open for writing.
    """
    monkeypatch.setattr(fcntl, "flock", fcntl.lockf)
    assert create_work._run(["true"], "", tmp_path, tmp_path / "create_work") == (0, "")
    create_work.wait_for_create_work(tmp_path)
