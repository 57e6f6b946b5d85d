"""Tests access control: every route of a lab and of a served project, with every kind of key.

A *key* is a secret that grants access, such as a member's key or a client's account key.

``route_table`` has the expectations.  Each *row* of that table describes a request, and
``server.rows`` pairs it with the names of the keys that may make it; "none" means no key.  In
routes, ``P/`` stands for the batch's path and ``{L}`` for the path of the lab's project.

The servers are real processes, which write their routes into the file ``routes``.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from servers.route_table import UPLOAD, Row, Server, lab_server, served_project


@pytest.fixture(scope="module", params=[lab_server, served_project], ids=["lab", "served"])
def server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Server]:
    with request.param(tmp_path_factory.mktemp("access")) as running:
        yield running


def test_every_route_has_a_row(server: Server) -> None:
    recorded = (server.path / "routes").read_text().replace(server.values["project"], "P/")
    recorded = recorded.replace("/{batch}/", "P/").replace(server.values.get("L", "{L}"), "{L}")
    routes = set(recorded.replace("HEAD ", "GET ").splitlines())
    assert routes == {row.route for row, _ in server.rows}


def test_each_key_is_granted_only_its_routes(server: Server) -> None:
    with ThreadPoolExecutor(32) as threads:  # wrong passwords are refused slowly
        answers = [
            {key_name: threads.submit(server.is_granted, row, key_name) for key_name in server.keys}
            for row, _ in server.rows
        ]
    granted = [
        (row, {key_name for key_name, answer in by_key.items() if answer.result()})
        for (row, _), by_key in zip(server.rows, answers, strict=True)
    ]
    assert granted == server.rows


PATH_VARIANTS = [
    f"{start}{up}"
    for start in ("download/", "cgi/", "file_upload_handler/", "/", "download/a/../")
    for up in ("../", "%2e%2e/", ".%2E/", "..%2f", "%252e%252e/", "..\\", "..%5c", "..;/", ".././/")
] + ["", "/", "./", "%2f", "?/../", "download#/../"]
"""Pieces to insert into a path, which a careless server would normalize to another route."""


def test_path_variants_do_not_bypass_job_access_control(server: Server) -> None:
    project = server.values["project"]
    (readers,) = (keys for row, keys in server.rows if row.route == "GET P/api/jobs/{sequence}")
    paths = [f"{project}{variant}api/jobs/0" for variant in PATH_VARIANTS]
    paths += [f"{start}{project}api/jobs/0" for start in ("/", "/page.css/..", "http://127.0.0.1")]
    shown_to = {
        key_name
        for key_name in server.keys
        for path in paths
        if '"input"' in server.send("GET", path, None, server.bearer(key_name))[1]
    }
    assert shown_to == readers


def test_oversized_body_is_refused_before_it_is_sent(server: Server) -> None:
    """Only the headers are sent, so a server that waited for the body would never answer."""
    for row, allowed in server.rows:
        for key_name in {"none", *sorted(allowed)[:1]} if row.limit is not None else ():
            method, path, _ = server.request(row, key_name)
            headers = {**server.bearer(key_name), "Content-Length": str(row.limit + 1)}
            status, _ = server.send(method, path, None, headers)
            assert status in ((413,) if key_name in allowed else (401, 404, 413)), (row, key_name)


def test_chunked_body_is_refused_at_the_limit(server: Server) -> None:
    """The body never ends, so a server that waited for its end would never answer."""
    for row, allowed in server.rows:
        if allowed and row.limit is not None and row.limit <= 10**7:
            key_name = min(allowed)
            assert _send_unfinished(server, row, key_name, row.limit + 1) == 413, row


def test_large_body_without_a_key_is_refused_early(server: Server) -> None:
    for row, _ in server.rows:
        if row.limit is not None and row.limit > 10**5:
            # An upload's key is the certificate in its body.  BOINC's upload protocol reports a
            # wrong one in the reply's text, with status 200.
            expected = (200,) if row.body == UPLOAD else (401, 413)
            assert _send_unfinished(server, row, "none", 10**5 + 1) in expected, row


def _send_unfinished(server: Server, row: Row, key_name: str, size: int) -> int:
    """Send the row's body, padded to *size*, as the first of many chunks; return the status."""
    method, path, body = server.request(row, key_name)
    headers = {**server.bearer(key_name), "Transfer-Encoding": "chunked"}
    return server.send(method, path, b"%x\r\n%s\r\n" % (size, body.ljust(size)), headers)[0]
