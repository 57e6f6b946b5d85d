"""``pyboinc doctor --project`` asks the web server what volunteers' clients ask."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from project_directory import make_project

from pyboinc.cli import doctor_web
from pyboinc.cli.doctor_findings import Finding, Status
from pyboinc.cli.doctor_project import InspectedProject

DOWN = '<scheduler_reply>\n<message priority="low">{}</message>\n<project_is_down/>\n'


class WebServer:
    """A project's web server on this computer; *answers* has a text for each path."""

    def __init__(self, root: Path) -> None:
        self.answers = {
            "/test/": '<head><link rel="boinc_scheduler" href="{address}/test_cgi/cgi"></head>',
            "/test_cgi/cgi": "<scheduler_reply>\n<message>Invalid account key.</message>",
            "/test_cgi/file_upload_handler": "<data_server_reply>\n<status>0</status>",
        }
        answers = self.answers

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                text = answers.get(self.path)
                self.send_response(404 if text is None else 200)
                self.end_headers()
                self.wfile.write((text or "").replace("{address}", address).encode())

            do_POST = do_GET

            def log_message(self, *_: object) -> None:
                pass

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        address = f"http://127.0.0.1:{self.server.server_port}"
        path = make_project(root) / "config.xml"
        path.write_text(path.read_text().replace("http://127.0.0.1", address))
        self.root = root
        self.thread = threading.Thread(target=self.server.serve_forever, args=[0.01], daemon=True)
        self.thread.start()

    def findings(self) -> list[Finding]:
        facts = InspectedProject(self.root, "pyboinc")
        return [finding for check in doctor_web.CHECKS for finding in check(facts)]

    def close(self) -> None:
        """Answer nobody any more."""
        if self.thread.is_alive():
            self.server.shutdown()
            self.thread.join()
            self.server.server_close()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[WebServer]:
    made = WebServer(tmp_path / "project")
    yield made
    made.close()


def test_scheduler_is_found_on_project_page(server: WebServer) -> None:
    """doctor --project: the scheduler is found on the project's page, as clients find it."""
    assert [finding.status for finding in server.findings()] == [Status.OK] * 2


@pytest.mark.parametrize(
    ("path", "answer", "text", "remedy"),
    [
        ("/test/", None, "does not answer: Not Found", "start the web server"),
        ("/test/", "Apache's own page", "names no scheduler", "schedulers.txt"),
        ("/test_cgi/cgi", None, "gives no work: Not Found", "scheduler.log"),
        (
            "/test_cgi/cgi",
            "#!/bin/sh",
            "gives no work: the reply is not from BOINC",
            "scheduler.log",
        ),
        ("/test_cgi/cgi", DOWN.format("Server error: feeder not running"), "feeder", ".log"),
        ("/test_cgi/file_upload_handler", "", "cannot be uploaded", "file_upload_handler.log"),
    ],
)
def test_failing_endpoint_is_reported_with_fix(
    server: WebServer, path: str, answer: str | None, text: str, remedy: str
) -> None:
    """doctor --project: who is dead, what he says, and what to type."""
    if answer is None:
        del server.answers[path]
    else:
        server.answers[path] = answer
    (bad,) = [finding for finding in server.findings() if finding.status is Status.FAULT]
    assert text in bad.text and remedy in bad.remedy, bad


def test_unreachable_web_server_is_reported(server: WebServer) -> None:
    """doctor --project: no volunteer gets work then, whatever the daemons do."""
    server.close()
    bad = [finding for finding in server.findings() if finding.status is Status.FAULT]
    assert len(bad) == 2 and "Connection refused" in bad[0].text


@pytest.mark.parametrize("directory", ["", "3f/"])
def test_listing_of_the_download_directory_is_a_fault(server: WebServer, directory: str) -> None:
    file = server.root / "download" / directory / "pyboinc_file"
    file.parent.mkdir(exist_ok=True)
    file.touch()
    assert [finding.status for finding in server.findings()] == [Status.OK] * 2
    server.answers[f"/test/download/{directory}"] = "<h1>Nothing to see</h1>"
    assert [finding.status for finding in server.findings()] == [Status.OK] * 2
    server.answers[f"/test/download/{directory}"] = '<a href="pyboinc_file">'
    (bad,) = [finding for finding in server.findings() if finding.status is Status.FAULT]
    assert "Options -Indexes" in bad.remedy
