"""The gate relays only for the holder of a password, and only to its own server."""

from __future__ import annotations

import asyncio
from base64 import b64encode

import pytest

from pyboinc.lab.clients import tunnel_gate
from pyboinc.lab.clients.project_login import ProjectLogin
from pyboinc.lab.clients.tunnel_gate import USER, TunnelGate

GET = "GET http://elsewhere.invalid/page HTTP/1.1"


async def echo(reader, writer):
    writer.write(await reader.readuntil(b"END"))
    writer.close()


def head(line, password):
    credentials = b64encode(f"{USER}:{password}".encode()).decode()
    header = f"Proxy-Authorization: Basic {credentials}\r\n" if password else ""
    return f"{line}\r\n{header}\r\n".encode()


def exchange(line, choose_password, strangers=0):
    """Return the answer to a request, and how many replies the gate has reported."""

    async def run():
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            gate = TunnelGate(ProjectLogin(f"http://127.0.0.1:{port}/", "key"))
            async with gate.listening():
                replies = []
                revoked = gate.admit(lambda: None)
                gate.revoke(revoked)
                password = choose_password(gate.admit(lambda: replies.append(1)), revoked)
                address = "127.0.0.1", gate.port
                idle = [await asyncio.open_connection(*address) for _ in range(strangers)]
                reader, writer = await asyncio.open_connection(*address)
                writer.write(head(line, password) + b"END")
                answer = await reader.read()
                if idle:
                    assert await idle[0][0].read() == b""
                for each in writer, *(writer for _, writer in idle):
                    each.close()
                return answer, len(replies)

    return asyncio.run(run())


def test_request_with_the_password_reaches_the_gates_own_server():
    answer, replies = exchange(GET, lambda valid, revoked: valid)
    assert answer.startswith(GET.encode()) and answer.endswith(b"END") and replies


def test_https_is_relayed_unread():
    answer, _ = exchange("CONNECT elsewhere.invalid:443 HTTP/1.1", lambda valid, revoked: valid)
    assert answer == b"HTTP/1.1 200 OK\r\n\r\nEND"


@pytest.mark.parametrize(
    "choose",
    [lambda valid, revoked: "", lambda valid, revoked: valid[:-1], lambda valid, revoked: revoked],
    ids=["none", "wrong", "of an earlier connection"],
)
def test_tunnel_refuses_a_request_without_its_password(choose):
    answer, replies = exchange(GET, choose)
    assert answer.startswith(b"HTTP/1.1 407 ") and not replies


def test_idle_strangers_do_not_lock_a_client_out(monkeypatch):
    monkeypatch.setattr(tunnel_gate, "_MAX_STRANGERS", 2)
    assert exchange(GET, lambda valid, revoked: valid, strangers=3)[1]
