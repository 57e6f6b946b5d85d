"""Tests the checks of ``pyboinc doctor --project`` that query the project's web server.

A fake web server on localhost gives the replies that each test sets up.  ``make_project`` is the
test helper that builds a project's directory.  A *fault* is a finding that must be fixed.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from boinc_project.project_directory import make_project
from runs.cli_apps import run_cli

from pyboinc.cli.doctor import privacy_checks, project_checks, web_checks
from pyboinc.cli.doctor.findings import DoctorFinding, DoctorStatus
from pyboinc.cli.doctor.project_checks import InspectedProject

# Replies for WebServer.answers.  OUTPUT is served as a download, and FORBIDDEN with status 403.
PROJECT_DOWN = '<scheduler_reply>\n<message priority="low">{}</message>\n<project_is_down/>\n'
OUTPUT = "an output"
FORBIDDEN = "forbidden"


class WebServer:
    """A fake BOINC project in *root*, with a web server on localhost.

    ``answers`` maps each URL path to its reply.  Any other path gives status 404.
    """

    def __init__(self, root: Path) -> None:
        self.answers = {
            "/test/": '<head><link rel="boinc_scheduler" href="{address}/test_cgi/cgi"></head>',
            "/test_cgi/cgi": "<scheduler_reply>\n<message>Invalid account key.</message>",
            "/test_cgi/file_upload_handler": "<data_server_reply>\n<status>0</status>",
        }
        answers = self.answers
        self.max_request_bytes = 1_000_000
        web_server = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                if len(body) > web_server.max_request_bytes:
                    self.send_error(413)
                    return
                text = answers.get(self.path.partition("&")[0].removesuffix("?email_addr=invalid"))
                self.send_response({None: 404, FORBIDDEN: 403}.get(text, 200))
                if text == OUTPUT:
                    self.send_header("Content-Disposition", "attachment")
                self.end_headers()
                self.wfile.write((text or "").replace("{address}", address).encode())

            do_POST = do_GET

            def log_message(self, *_: object) -> None:
                pass

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        address = f"http://127.0.0.1:{self.server.server_port}"
        path = make_project(root) / "config.xml"
        path.write_text(path.read_text().replace("http://127.0.0.1:0", address))
        self.root = root
        self.thread = threading.Thread(target=self.server.serve_forever, args=[0.01], daemon=True)
        self.thread.start()

    def findings(self) -> list[DoctorFinding]:
        project = InspectedProject(self.root, "pyboinc")
        return [finding for check in web_checks.CHECKS for finding in check(project)]

    def run(
        self, check: Callable[[InspectedProject], Iterator[DoctorFinding]]
    ) -> list[DoctorFinding]:
        return list(check(InspectedProject(self.root, "pyboinc")))

    def close(self) -> None:
        """Stop the server, so that connections are refused."""
        if self.thread.is_alive():
            self.server.shutdown()
            self.thread.join()
            self.server.server_close()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[WebServer]:
    web_server = WebServer(tmp_path / "project")
    yield web_server
    web_server.close()


def test_scheduler_is_found_on_project_page(server: WebServer) -> None:
    assert [finding.status for finding in server.findings()] == [DoctorStatus.OK] * 2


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
        (
            "/test_cgi/cgi",
            PROJECT_DOWN.format("Server error: feeder not running"),
            "feeder",
            ".log",
        ),
        ("/test_cgi/file_upload_handler", "", "cannot be uploaded", "file_upload_handler.log"),
    ],
)
def test_failing_endpoint_is_reported_with_fix(
    server: WebServer, path: str, answer: str | None, text: str, remedy: str
) -> None:
    if answer is None:
        del server.answers[path]
    else:
        server.answers[path] = answer
    (fault,) = [finding for finding in server.findings() if finding.status is DoctorStatus.FAULT]
    assert text in fault.text and remedy in fault.remedy, fault


def test_upload_is_as_large_as_an_output_may_be(server: WebServer) -> None:
    (server.root / "templates/pyboinc_out").write_text("<max_nbytes>1000000</max_nbytes>")
    (fault,) = server.run(web_checks.check_uploads)
    assert fault.status is DoctorStatus.FAULT
    assert "BaseHTTP" in fault.text and "1 MB" in fault.text and "413" in fault.text
    assert "LimitRequestBody 2097152" in fault.remedy and "client_max_body_size 2m" in fault.remedy

    server.max_request_bytes = 2097152
    assert server.run(web_checks.check_uploads) == [
        DoctorFinding.ok("results of up to 1 MB can be uploaded")
    ]


def test_loopback_address_gets_a_note(server: WebServer) -> None:
    (note,) = server.run(project_checks.check_addresses)
    assert note.status is DoctorStatus.NOTE
    assert "<master_url>" in note.remedy


def test_unreachable_web_server_is_reported(server: WebServer) -> None:
    server.close()
    faults = [finding for finding in server.findings() if finding.status is DoctorStatus.FAULT]
    assert len(faults) == 2 and "Connection refused" in faults[0].text


@pytest.mark.parametrize("directory", ["", "3f/"])
def test_listing_of_the_download_directory_is_a_fault(server: WebServer, directory: str) -> None:
    file = server.root / "download" / directory / "pyboinc_file"
    file.parent.mkdir(exist_ok=True)
    file.touch()
    assert server.run(privacy_checks.check_download_listing) == []
    server.answers[f"/test/download/{directory}"] = "<h1>Nothing to see</h1>"
    assert server.run(privacy_checks.check_download_listing) == []
    server.answers[f"/test/download/{directory}"] = '<a href="pyboinc_file">'
    (fault,) = server.run(privacy_checks.check_download_listing)
    assert fault.status is DoctorStatus.FAULT
    assert "Options -Indexes" in fault.remedy


@pytest.mark.parametrize(
    ("reply", "flag", "status"),
    [
        ("<error_num>-1</error_num>", "--close-accounts", DoctorStatus.OK),
        # Clients are refused, but config.xml still allows the web form.
        ("<error_num>-1</error_num>", "--open-accounts", DoctorStatus.UNCHECKED),
        ("Fatal error", "--close-accounts", DoctorStatus.UNCHECKED),
        ("<error_num>-205</error_num>", "--open-accounts", DoctorStatus.NOTE),
    ],
)
def test_account_creation_is_tried(
    server: WebServer, reply: str, flag: str, status: DoctorStatus
) -> None:
    """BOINC's error -1 is a refusal.  -205 only rejects the email address, so accounts are open."""
    assert run_cli("setup", server.root, "--yes", "--no-make-key", flag).exit_code == 0
    server.answers["/test/create_account.php"] = reply
    assert [finding.status for finding in server.run(privacy_checks.check_account_creation)] == [
        status
    ]


def test_private_project_of_an_earlier_release_that_is_open_is_a_fault(server: WebServer) -> None:
    """Strangers can create accounts, although the project is meant to be private.

    A project counts as private if its signing key is on the server.  Its setup.json is from a
    release whose setup did not close the accounts yet, so the administrator has never decided.
    """
    (server.root / "pyboinc").mkdir()
    record = '{"format": 1, "app": "pyboinc", "edits": {}, "uses_server_key": true}'
    (server.root / "pyboinc/setup.json").write_text(record)
    server.answers["/test/create_account.php"] = "<error_num>-205</error_num>"
    (fault,) = server.run(privacy_checks.check_account_creation)
    assert fault.status is DoctorStatus.FAULT
    assert f"pyboinc setup {server.root} --close-accounts" in fault.remedy


@pytest.mark.parametrize(
    ("address", "answer", "status", "remedy"),
    [
        ("get_output.php?cmd=workunit_file", "ERROR: bad authenticator", DoctorStatus.OK, ""),
        ("get_output2.php?cmd=workunit", OUTPUT, DoctorStatus.FAULT, "run: pyboinc setup"),
        ("get_output2.php?cmd=workunit", "no batch", DoctorStatus.UNCHECKED, "run: pyboinc setup"),
        ("get_output2.php?cmd=result", OUTPUT, DoctorStatus.FAULT, "setup can't prevent that"),
        (
            "get_output.php?cmd=workunit_file",
            OUTPUT,
            DoctorStatus.FAULT,
            "setup can't prevent that",
        ),
        ("upload/3f/out", "its bytes", DoctorStatus.FAULT, "setup can't prevent that"),
    ],
)
def test_each_way_to_an_output_is_tried(
    server: WebServer,
    monkeypatch: pytest.MonkeyPatch,
    address: str,
    answer: str,
    status: DoctorStatus,
    remedy: str,
) -> None:
    job = privacy_checks._FinishedJob(1, "pyb_1_0", 1, server.root / "upload/3f/out")
    monkeypatch.setattr(privacy_checks, "_find_finished_job", lambda project: job)
    server.answers[f"/test/{address}"] = answer
    (finding,) = server.run(privacy_checks.check_outputs)
    assert finding.status is status
    assert remedy in finding.remedy


@pytest.mark.parametrize(
    ("forbidden", "status"),
    [([], DoctorStatus.OK), (["", "0/none"], DoctorStatus.OK), ([""], DoctorStatus.UNCHECKED)],
    ids=["not served", "denied", "only not listed"],
)
def test_upload_directory_without_an_output_is_private_only_if_its_files_are(
    server: WebServer, forbidden: list[str], status: DoctorStatus
) -> None:
    """With no real output to try, the doctor asks for ``upload/`` and for a missing file in it.

    If only the listing is forbidden, the server may still hand out files that exist.
    """
    server.answers.update({f"/test/upload/{name}": FORBIDDEN for name in forbidden})
    assert [finding.status for finding in server.run(privacy_checks.check_outputs)] == [status]


@pytest.mark.parametrize("is_running", [True, False])
def test_web_server_that_serves_nothing_proves_no_privacy(
    server: WebServer, is_running: bool
) -> None:
    server.answers.clear()
    if not is_running:
        server.close()
    findings = [finding for check in privacy_checks.CHECKS for finding in server.run(check)]
    assert [finding.status for finding in findings] == [DoctorStatus.UNCHECKED] * 2
