"""Tests that the kernel names the user at the other end of a connection, or nobody."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyboinc.system import socket_owners
from pyboinc.system.socket_owners import peer_uid

SOURCES = [
    pytest.param("proc", marks=pytest.mark.linux),
    "lsof",
]


@pytest.fixture(params=SOURCES)
def source(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket_owners, "LINUX", request.param == "proc")


@pytest.fixture
def connection() -> Iterator[tuple[socket.socket, socket.socket]]:
    """The client's socket and the server's."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as accepted,
    ):
        yield client, accepted


@pytest.mark.usefixtures("source")
def test_only_an_open_socket_has_an_owner(connection) -> None:
    """Linux lists a closed socket as root's, and its request may still be waiting."""
    client, accepted = connection
    peer, own = accepted.getpeername(), accepted.getsockname()
    assert peer_uid(peer, own) == os.geteuid()
    assert peer_uid(("127.0.0.2", peer[1]), own) is None
    client.close()
    assert peer_uid(peer, own) is None


def test_owner_is_unknown_without_lsof(connection, monkeypatch, tmp_path: Path) -> None:
    monkeypatch.setattr(socket_owners, "LINUX", False)
    monkeypatch.setattr(socket_owners, "which", lambda name: tmp_path / name)
    assert peer_uid(connection[1].getpeername(), connection[1].getsockname()) is None


IPV4 = "0100007F"
MAPPED = f"0000000000000000FFFF0000{IPV4}"
IPV6 = "00000000000000000000000001000000"
ALL_USERS = "0 0 4294967295"


@pytest.mark.parametrize(
    ("table", "address", "host", "uid", "uid_map", "expected"),
    [
        ("tcp", IPV4, "127.0.0.1", 1001, ALL_USERS, 1001),
        ("tcp6", MAPPED, "127.0.0.1", 1001, ALL_USERS, 1001),
        ("tcp6", IPV6, "::1", 1001, ALL_USERS, 1001),
        ("tcp6", IPV6, "127.0.0.1", 1001, ALL_USERS, None),
        ("tcp", IPV4, "127.0.0.1", 65534, ALL_USERS, 65534),
        ("tcp", IPV4, "127.0.0.1", 65534, "65534 1000 1", None),
    ],
)
def test_rows_of_a_little_endian_kernel(
    table, address, host, uid, uid_map, expected, tmp_path, monkeypatch
) -> None:
    row = f"0: {address}:C350 {address}:1F90 01 0:0 00:0 0 {uid} 0 7"
    files = {"net/tcp": "", f"net/{table}": row, "self/uid_map": uid_map}
    for name, text in (files | {"sys/kernel/overflowuid": "65534\n"}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(socket_owners, "LINUX", True)
    monkeypatch.setattr(socket_owners, "_PROC", tmp_path)
    assert peer_uid((host, 50000), (host, 8080)) == expected
