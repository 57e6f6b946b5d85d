"""Tests of the lab backend, the master's side of a lab, against a server with canned responses."""

from __future__ import annotations

import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from servers.reverse_proxy import self_made_certificate

from pyboinc import config
from pyboinc.backends import Counts
from pyboinc.errors import BackendError, CheckpointMismatch
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.run_record import RunRecord
from pyboinc.lab.backend import FileReceiver, LabBackend, api_client
from pyboinc.lab.backend.api_client import LabApiClient, pack
from pyboinc.lab.backend.membership import JoinedLab, save_membership
from pyboinc.lab.server.lab_batch import LabBatch
from pyboinc.lab.server.members.master_session import MasterSession


@contextmanager
def stub_lab(
    status: int, body: bytes, ready: threading.Event | None = None, certificate: Path | None = None
) -> Iterator[JoinedLab]:
    """Run a server that gives every request this response, after waiting for the event *ready*."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            if ready is not None:
                ready.wait(20)
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        scheme = "https" if certificate else "http"
        try:
            yield JoinedLab(f"{scheme}://127.0.0.1:{server.server_port}/", "key")
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize("body", [b'{"error": "upstream"}', b"502", b"<html>"])
def test_any_error_page_of_a_proxy_is_an_outage(
    body: bytes, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The master keeps waiting for the lab, even if the error page happens to be valid JSON."""
    monkeypatch.setattr(api_client, "_RETRY_SECONDS", 0.0)
    with stub_lab(502, body) as lab:
        assert LabApiClient(lab, "me").poll("/news", {}, 20) is None
    assert "does not answer (HTTP status 502)" in capsys.readouterr().err


def test_a_poll_over_tls_returns_before_the_lab_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TLS 1.3 session tickets make the socket readable, but must not count as a response."""
    certificate = self_made_certificate(tmp_path)
    ready = threading.Event()
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    with stub_lab(200, pack({"n": 1}, b"data"), ready, certificate) as lab:
        client = LabApiClient(lab, "me")
        assert client.poll("/news", {}, 0.1) is None
        ready.set()
        while (answer := client.poll("/news", {}, 20)) is None:
            pass
    assert answer == ({"n": 1}, b"data")


def test_a_batch_that_differs_at_the_lab_is_refused_each_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The lab claims to have 99 bytes of the batch's spool, but the master's spool is empty."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    with stub_lab(200, pack({"batch": "1", "bytes": 99, "checksum": ""})) as lab:
        save_membership(lab)
        with closing(JobDirectory(tmp_path)) as directory:
            directory.lock()
            directory.begin(RunRecord("token", "lab", 1, "m.py"))
            backend = LabBackend(directory, config.load(tmp_path, environ={}))
            for _ in range(2):
                with pytest.raises(CheckpointMismatch, match="older backup"):
                    backend.begin_batch("token")


def test_jobs_count_as_queued_before_the_lab_has_counted_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The lab's reply counts one job, but the master has submitted two.

    The second must count as queued.  Otherwise the master would assume that it has finished, and
    that its outcome is lost.
    """
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    digest = "a" * 64
    reply = {
        "batch": "1",
        "bytes": 0,
        "checksum": "00000000",
        "archives": [digest],
        "platforms": [],
        "takes_packages": False,
        "session": "1",
        "revision": 0,
        "calls": 0,
        "finished": [],
    }
    # "answer" is for the query longest_running: job 1 has been running for 60 seconds.
    reply |= {"outcomes": [], "errors": [], "answer": [1, 60.0], **Counts(1, done=1).to_message()}
    with stub_lab(200, pack(reply)) as lab, closing(JobDirectory(tmp_path)) as directory:
        save_membership(lab)
        directory.lock()
        directory.begin(RunRecord("token", "lab", 1, "m.py"))
        for _ in range(2):
            directory.spool.append("app_slave.py", digest, 1, {}, b"")
        with closing(LabBackend(directory, config.load(tmp_path, environ={}))) as backend:
            backend.wait(20)
            backend.submit(1, 2)
            assert backend.counts() == Counts(total=2, queued=1, done=1)
            job, start_time = backend.longest_running()
            assert (job, start_time <= time.time() - 60) == (1, True)


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (502, b"<html>"),
        (400, pack({"kind": "BackendError", "message": "this batch has not been started"})),
    ],
    ids=["away", "restored"],
)
def test_asking_for_statuses_neither_waits_for_a_lab_nor_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: int, body: bytes
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    with stub_lab(status, body) as lab, closing(JobDirectory(tmp_path)) as directory:
        save_membership(lab)
        directory.lock()
        directory.begin(RunRecord("token", "lab", 1, "m.py", batch="1"))
        with closing(LabBackend(directory, config.load(tmp_path, environ={}))) as backend:
            assert backend.instance_statuses() == []


def test_paused_lab_is_reported_once_with_the_cause(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(api_client, "_RETRY_SECONDS", 0.0)
    body = pack({"kind": "JobDirectoryError", "message": "its disk is full"})
    with stub_lab(503, body) as lab:
        client = LabApiClient(lab, "me")
        assert [client.poll("/news", {}, 20) for _ in range(2)] == [None, None]
    (line,) = capsys.readouterr().err.splitlines()
    assert "has paused this program: its disk is full; tell its administrator" in line


def test_lab_forwards_errors_added_later(tmp_path: Path) -> None:
    """A backend appends to one list of errors, so the lab must empty that list, not replace it."""
    errors = ["1_0_0: first"]
    backend: Any = SimpleNamespace(first_errors=errors, wait=lambda timeout: None, counts=Counts)
    batch = LabBatch(tmp_path, lambda *_: backend, None)
    batch.backend = backend
    session = MasterSession(batch)
    batch.poll()
    assert session.take_errors() == ["1_0_0: first"]
    errors.append("1_1_0: second")
    batch.poll()
    assert session.take_errors() == ["1_1_0: second"]


def test_outcome_name_outside_new_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "new").mkdir()
    with pytest.raises(BackendError, match=r"invalid name '\.\./1_0\.out'"):
        FileReceiver(JobDirectory(tmp_path)).receive([("../1_0.out", 1)], b"x")
    assert not (tmp_path / "1_0.out").exists()


def test_oversized_request_is_an_error_even_if_the_lab_hangs_up() -> None:
    """If the broken connection counted as an outage, the master would resend forever."""

    def refuse() -> None:
        with listener.accept()[0] as connection:
            connection.recv(1000)
            connection.sendall(b"HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=refuse)
        thread.start()
        lab = JoinedLab(f"http://127.0.0.1:{listener.getsockname()[1]}/", "key")
        with pytest.raises(BackendError, match="too large"):
            LabApiClient(lab, "me").request("/", {}, bytes(30_000_000))
        thread.join()


def test_file_is_sent_whole_each_time_and_in_chunks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A single write of a large package would exceed the socket's timeout on a slow network."""
    writes = []
    send = api_client.HTTPConnection.send

    def record(connection: Any, data: bytes) -> None:
        writes.append(data)
        send(connection, data)

    monkeypatch.setattr(api_client.HTTPConnection, "send", record)
    monkeypatch.setattr(api_client, "_CHUNK_BYTES", 2)
    with stub_lab(200, pack({})) as lab, open(tmp_path / "wheel", "w+b") as file:
        file.write(b"wheel")
        for _ in range(2):
            LabApiClient(lab, "me").request("/", {}, file)
            assert writes[-4:] == [pack({"protocol": api_client.PROTOCOL}), b"wh", b"ee", b"l"]


def test_request_timeout_is_an_outage() -> None:
    with stub_lab(408, b"too slow") as lab, pytest.raises(api_client.LabUnreachable):
        LabApiClient(lab, "me").request("/", {})


def test_refusal_by_a_proxy_names_its_setting() -> None:
    with stub_lab(413, b"<html>") as lab, pytest.raises(BackendError, match="client_max_body_size"):
        LabApiClient(lab, "me").request("/", {})
