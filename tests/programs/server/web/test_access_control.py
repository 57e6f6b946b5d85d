"""Tests that a project on 127.0.0.1 asks every user of the computer for a key, except its own.

Only root can open a socket as a second user.  For anybody else, the server is told instead that it
runs as another user, so the kernel's answer is real in both cases.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from servers import served_site
from servers.served_bench import HERE
from servers.served_site import Site

from pyboinc.server.web import access_control
from pyboinc.server.web.routes import Audience

OTHER_USER = 54321


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with serving(Site(tmp_path_factory.mktemp("users"))) as site:
        yield site


@contextmanager
def serving(site: Site) -> Iterator[Site]:
    site.bench.create(2)
    try:
        yield site
    finally:
        site.close()


def connect_as_other_user(port: int) -> socket.socket:
    os.seteuid(OTHER_USER)
    try:
        sock = socket.socket()
    finally:
        os.seteuid(0)
    sock.connect(("127.0.0.1", port))
    return sock


@pytest.fixture
def other_user(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the test's requests come from another user than the server's."""
    if os.geteuid() == 0:
        monkeypatch.setattr(served_site, "connect_to", connect_as_other_user)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: OTHER_USER)


def granted_without_key(site: Site) -> set[str]:
    """Return what a request gets without a key."""
    readers = [route.path for route in site.web.routes if route.audience is Audience.READERS]
    statuses = {site.ask(f"GET {re.sub('{sequence.*', '1', path)}")[0] for path in readers}
    person = f"email_addr={len(site.bench.project.registry.accounts)}%40b.c&passwd_hash={'5' * 32}"
    account = site.ask(f"GET {site.path}create_account.php?{person}")[1]
    outcomes = {
        "data": statuses != {401},
        "account": b"<authenticator>" in account,
        "path": site.ask("GET /")[0] != 404,
    }
    return {name for name, is_granted in outcomes.items() if is_granted}


def test_own_user_needs_no_key(site: Site) -> None:
    assert granted_without_key(site) == {"data", "account", "path"}


@pytest.mark.linux
@pytest.mark.usefixtures("other_user")
def test_other_user_gets_nothing_without_the_key(site: Site) -> None:
    assert granted_without_key(site) == set()
    client = site.bench.client()
    client.key = "0" * 32
    assert b"<result>" not in site.ask(f"POST {site.path}cgi", body=client.request())[1]


@pytest.mark.linux
@pytest.mark.usefixtures("other_user")
def test_client_of_another_user_works_with_the_key(site: Site) -> None:
    client = site.bench.client()
    assert site.ask(f"GET {site.path}")[0] == 200  # it names the scheduler
    answer = site.ask(f"POST {site.path}cgi", body=client.request())[1].decode()
    paths = re.findall(r"<url>http://127.0.0.1:8080(\S*/download/\S*)</url>", answer)
    assert {site.ask(f"GET {path}")[0] for path in paths} == {200}
    assert site.ask(f"GET {site.path}api/batch", f"Authorization: Bearer {client.key}")[0] == 200


def test_user_who_cannot_be_identified_needs_the_key(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(access_control, "peer_uid", lambda peer, own: None)
    assert granted_without_key(site) == set()


def test_everybody_needs_the_key_behind_a_tunnel(tmp_path: Path) -> None:
    with serving(Site(tmp_path, replace(HERE, public_url="http://127.0.0.1:9090/"))) as site:
        assert granted_without_key(site) == set()
        answer = site.ask(f"POST {site.path}cgi", body=site.bench.client().request())[1]
        assert b"<result>" in answer
