"""Tests of the web server's timeouts and of its shutdown, with the timeouts shortened.

``site.connect(data)`` opens a connection and sends *data*.  ``site.head(...)`` returns a request's
header, and ``site.bench.client()`` is a fake BOINC client, which talks to the project without HTTP.

The web server queues some of its work in ``site.calls``, for the project's thread.  There is no
such thread here, so that work waits until the test runs it or stops the server.
"""

from __future__ import annotations

import asyncio
import select
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from job_hosts.clients import until
from servers.served_site import TIMEOUT, Site, read_until_closed

from pyboinc.server.web import connections


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr(connections, "MAX_SILENCE_SECONDS", 0.2)
    monkeypatch.setattr(connections, "_SILENCE_CHECK_SECONDS", 0.05)
    monkeypatch.setattr(connections, "_FINISH_REQUESTS_SECONDS", TIMEOUT)
    monkeypatch.setattr(connections, "_SHUTDOWN_SECONDS", TIMEOUT)
    site = Site(tmp_path)
    yield site
    site.close()


def begin_request(site: Site, data: bytes) -> socket.socket:
    """Send *data* on a new connection, and wait until the server handles it as a request.

    The clock for idle connections stands still meanwhile.  Otherwise the server would close this
    one if the process stalled for longer than the short limit on silence.
    """
    now = time.monotonic()
    tracker = site.web._connections
    with (
        patch.object(connections, "time", SimpleNamespace(monotonic=lambda: now)),
        patch.object(tracker, "_set_busy", wraps=tracker._set_busy) as set_busy,
    ):
        sock = site.connect(data)
        until(lambda: set_busy.called)
    return sock


def test_idle_connection_times_out(site: Site) -> None:
    """A connection is closed if it is idle before a request, within its header, or after it."""
    request = site.head("GET", "get_project_config.php")
    silent = [site.connect(), site.connect(b"GET /"), site.connect(request[:-2])]
    after = begin_request(site, request)
    response = read_until_closed(after)
    assert response.startswith(b"HTTP/1.1 200 ") and response.count(b"<project_config>") == 1
    assert [read_until_closed(sock) for sock in silent] == [b""] * len(silent)
    assert read_until_closed(begin_request(site, request)).startswith(b"HTTP/1.1 200 ")


def test_incomplete_body_gets_408(site: Site) -> None:
    body = site.head("POST", "cgi", "Content-Length: 100")
    chunks = site.head("POST", "file_upload_handler", "Transfer-Encoding: chunked")
    silent = [body, body + b"<scheduler", chunks + b"5\r\n<data\r\n"]
    for request in silent:
        assert_timed_out(read_until_closed(begin_request(site, request)))


def assert_timed_out(answer: bytes) -> None:
    """Assert that *answer* is a 408 response that closes the connection."""
    assert answer.startswith(b"HTTP/1.1 408 "), answer
    assert b"\r\nConnection: close\r\n" in answer, answer


def test_stalled_upload_gets_408_and_can_resume(site: Site) -> None:
    site.bench.create()
    client = site.bench.client()
    client.ask()
    (name,) = client.tasks
    bodies: list[bytes] = []
    post = client.post
    # Capture the request for an upload, in order to send it without its last 40 bytes.
    client.post = lambda address, body: bodies.append(body) or b""
    client.upload(name, b"x" * 100)
    length = f"Content-Length: {len(bodies[0])}"
    sock = begin_request(site, site.head("POST", "file_upload_handler", length) + bodies[0][:-40])
    # Act as the project's thread, once the web server has queued work for it.
    assert select.select([site.calls], [], [], TIMEOUT)[0]
    site.calls.run_queued()
    site.calls.release_results()
    assert_timed_out(read_until_closed(sock))
    client.post = post
    assert "<file_size>60</file_size>" in client.size(name)
    assert "<status>0</status>" in client.upload(name, b"x" * 100, start=60)


def test_slow_request_times_out(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client sends a byte every 20 ms, so only the limit on the whole request can stop it."""
    monkeypatch.setattr(connections, "MAX_REQUEST_SECONDS", 0.5)
    sock = site.connect(site.head("POST", "cgi", "Content-Length: 100000"))
    sock.settimeout(0.02)
    deadline = time.monotonic() + TIMEOUT
    is_open = True
    while is_open:
        assert time.monotonic() < deadline, "the server has not closed the connection"
        try:
            sock.sendall(b"x")
            is_open = bool(sock.recv(1000))
        except TimeoutError:
            continue
        except OSError:
            is_open = False
    sock.close()


def test_slow_but_active_client_is_served(site: Site) -> None:
    """The test moves the server's clocks, by half the limit on silence before each byte."""
    body = b"<scheduler_request>"
    now = time.monotonic()
    tracker = site.web._connections
    with (
        patch.object(site.web._loop, "time", lambda: now),
        patch.object(connections, "time", SimpleNamespace(monotonic=lambda: now)),
        patch.object(tracker, "waiting_for_client", wraps=tracker.waiting_for_client) as waiting,
    ):
        sock = site.connect(
            site.head("POST", "cgi", f"Content-Length: {len(body)}", "Connection: close")
        )
        for sent, byte in enumerate(body):
            until(lambda sent=sent: waiting.call_count > sent)
            now += connections.MAX_SILENCE_SECONDS / 2
            sock.sendall(bytes([byte]))
        answer = read_until_closed(sock)
    assert answer.startswith(b"HTTP/1.1 200 ") and b"incomplete request" in answer


def test_shutdown_finishes_request_in_progress(site: Site) -> None:
    client = site.bench.client()
    answers: list[bytes] = []
    body = client.request()
    sock = begin_request(site, site.head("POST", "cgi", f"Content-Length: {len(body)}") + body)
    reader = threading.Thread(target=lambda: answers.append(read_until_closed(sock)))
    reader.start()
    while not site.calls._waiting:
        assert reader.is_alive()
        reader.join(0.01)
    site.stop()
    reader.join(TIMEOUT)
    assert b"</scheduler_reply>" in answers[0]
    with pytest.raises(ConnectionRefusedError):
        site.connect()


def test_shutdown_serves_just_accepted_connection(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server's pause for last requests is made to last until the test has its answer."""
    is_pausing = threading.Event()
    is_answered = threading.Event()
    real_sleep = asyncio.sleep

    async def sleep(seconds: float) -> None:
        if seconds == connections._LAST_REQUESTS_SECONDS:
            is_pausing.set()
            await asyncio.to_thread(is_answered.wait, TIMEOUT)
        else:
            await real_sleep(seconds)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    monkeypatch.setattr(connections, "MAX_SILENCE_SECONDS", TIMEOUT)
    request = site.head("GET", "get_project_config.php", "Connection: close")
    sock = site.connect()
    until(lambda: site.web._connections._silent)  # the server has accepted the connection
    stopping = threading.Thread(target=site.stop)
    stopping.start()
    assert is_pausing.wait(TIMEOUT)
    sock.sendall(request)
    answer = read_until_closed(sock)
    is_answered.set()
    stopping.join(TIMEOUT)
    assert answer.startswith(b"HTTP/1.1 200 ")
