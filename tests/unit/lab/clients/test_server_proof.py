"""Nothing is sent to a private lab's address before what listens there has proved itself."""

from __future__ import annotations

import asyncio
import re
import socket
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from pyboinc.lab.clients import server_proof
from pyboinc.lab.clients.project_login import ProjectLogin, UnknownServer, check_key
from pyboinc.lab.clients.tunnel_gate import USER, TunnelGate
from pyboinc.lab.server.lab_project import AccountKeys
from pyboinc.server import client_files

KEY = "key-of-this-run"
END = b"</scheduler_request>"


def answer_one_connection(listener, key):
    """Answer a challenge with *key*, if there is one, and return all that is received."""
    connection, _ = listener.accept()
    with connection, connection.makefile("rb") as file:
        heard = b"".join(iter(file.readline, b"\r\n"))
        challenge = re.search(rb"Challenge: (\w+)", heard)[1].decode()
        proof = key and f"{server_proof.PROOF_HEADER}: {server_proof.proof_for(challenge, key)}\r\n"
        connection.sendall(f"HTTP/1.1 200 OK\r\n{proof}Content-Length: 0\r\n\r\n".encode())
        for line in file:
            heard += line
            if END in line:
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                break
    return heard


def as_allocation(login):
    with suppress(UnknownServer):
        check_key(login)


def as_client(login):
    async def request():
        gate = TunnelGate(login)
        async with gate.listening():
            credentials = b64encode(f"{USER}:{gate.admit(lambda: None)}".encode())
            reader, writer = await asyncio.open_connection("127.0.0.1", gate.port)
            writer.write(b"POST / HTTP/1.1\r\nProxy-Authorization: Basic %b\r\n\r\n" % credentials)
            writer.write(KEY.encode() + END + b"\n")
            with suppress(ConnectionResetError):
                await reader.read()
            writer.close()

    asyncio.run(request())


@pytest.mark.parametrize("send", [as_allocation, as_client])
@pytest.mark.parametrize("servers_key", ["", "key-of-another-run", KEY])
def test_only_the_runs_own_server_hears_a_request(send, servers_key):
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        listener.settimeout(60)
        heard = thread.submit(answer_one_connection, listener, servers_key)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/project/"
        send(ProjectLogin("http://pyboinc.invalid/project/", KEY, url))
        is_own = servers_key == KEY
        assert (KEY.encode() in heard.result(), b"POST" in heard.result()) == (is_own, is_own)


def test_private_lab_accepts_no_key_of_an_earlier_run_or_release(tmp_path):
    keys = AccountKeys(tmp_path / "secret", lambda: "office password")
    earlier = [keys.current(), keys.for_member("invitation"), keys.begin_run()]
    current = keys.begin_run()
    assert [key for key in [*earlier, current] if keys.is_valid(key)] == [current]
    assert keys.is_current(current)


def test_new_client_knows_the_signing_key():
    files = client_files.attachment_files("http://a/", KEY, (7, 20, 5), signing_key="1024\nab\n.\n")
    assert "<code_sign_key>\n1024\nab\n.\n</code_sign_key>" in files[client_files.STATE_FILE]
