"""Tests of a served project's limits on connections, memory, accounts, hosts and disk space.

At each limit, the project evicts something idle or tells the client to retry.  ``bench`` is a
project without HTTP.  In an upload's reply, status 0 means success and 1 "try again later".

A fake client's ``ask()`` makes a scheduler request, which reports its finished tasks (instances)
and asks for more; with ``seconds=0`` it asks for none.  A ``cpid`` is the ID by which BOINC
recognizes a computer.  ``bench.reopen()`` restarts the project from its database.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from pathlib import Path

import pytest
from job_hosts.fake_client import FakeClient
from servers.served_bench import ServedBench, checked_bench, output

from pyboinc.server.scheduler import accounts_and_hosts
from pyboinc.server.scheduler.files import upload_handler
from pyboinc.server.web import client_routes, connections
from pyboinc.server.web.client_schemas import AccountFields


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[ServedBench]:
    yield from checked_bench(tmp_path)


# ---------------------------------------------------------------- connections


def test_connections_are_limited_to_third_of_descriptors() -> None:
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(before[1], 512), before[1]))
        limit = connections.reserve_descriptors()
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        assert limit == soft // 3 and soft == min(hard, 1024)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


# ---------------------------------------------------------------- accounts and hosts


def test_unused_account_is_evicted(bench: ServedBench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts_and_hosts, "MAX_ACCOUNTS", 4)

    def create_account(name: str) -> str:
        person = {"email_addr": f"{name}@b.c", "passwd_hash": "5" * 32}
        fields = AccountFields(**person)
        answer = client_routes.create_account(bench.project.registry, fields, may_register=True)
        return answer.partition("<authenticator>")[2][:32]

    used_key = create_account("used")
    FakeClient(used_key, bench.post).ask()
    unused_keys = [create_account(str(n)) for n in range(10)]
    bench.jobs.commit()
    bench.reopen()

    remaining_keys = {account.key for account in bench.project.registry.accounts.values()}
    assert remaining_keys == {*bench.keys, used_key, *unused_keys[-2:]}


def test_idle_host_is_evicted(bench: ServedBench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts_and_hosts, "MAX_HOSTS", 3)
    bench.create(2, quorum=1)
    worker = bench.client(cpid="worker", cpus=2)
    worker.ask()
    for n in range(10):
        bench.client(cpid=f"{n}").ask(seconds=0)
    bench.reopen()
    registry = bench.project.registry

    assert len(registry.hosts) == 3 and {host.cpid for host in registry.hosts.values()} >= {
        "worker",
        "9",
    }
    for name in list(worker.tasks):
        worker.finish(name, output(1))
    worker.ask(seconds=0)
    assert bench.states(0) == bench.states(1) == [("OVER", "SUCCESS")]


def test_host_over_limit_is_told_to_retry(
    bench: ServedBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accounts_and_hosts, "MAX_HOSTS", 2)
    bench.create(3)
    workers = [bench.client(cpid=f"{n}") for n in range(2)]
    for worker in workers:
        worker.cpus = 1
        worker.ask()
        bench.create(1)
    late = bench.client(cpid="late")
    answer = late.ask()
    assert "<request_delay>3600</request_delay>" in answer and "try again later" in late.said[0]
    for name in list(workers[0].tasks):
        workers[0].finish(name, output(1))
    workers[0].ask(seconds=0)
    bench.create(1)
    late.ask()
    assert late.tasks


# ---------------------------------------------------------------- uploads


def test_upload_without_disk_space_gets_transient_error(
    bench: ServedBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upload_handler, "has_room", lambda directory, size: size <= 150)
    bench.create(2)
    client = bench.client(cpus=2)
    client.ask()
    first, second = client.tasks
    client.finish(first, b"x" * 100)
    assert "<status>1</status>" in client.upload(second, b"y" * 100)
    bench.work.review()
    assert [reason.cause for reason in bench.work.explainer.reasons] == ["server_disk"]
    client.ask(seconds=0)

    assert "<status>0</status>" in client.upload(second, b"y" * 100)


def test_unreported_uploads_are_removed_when_job_ends(
    bench: ServedBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk has room for 150 bytes, of which a client that never reports has taken 120."""
    monkeypatch.setattr(upload_handler, "has_room", lambda directory, size: size <= 150)
    bench.create(2)
    gone = bench.client(cpid="gone", cpus=2)
    other = bench.client(cpid="other", cpus=2)
    gone.ask()
    for name in gone.tasks:
        gone.finish(name, b"x" * 60)
    bench.pass_deadlines()
    other.ask()
    first, second = other.tasks
    other.finish(first, output(1))
    assert "<status>1</status>" in other.upload(second, b"y" * 70)
    other.ask(seconds=0)

    assert "<status>0</status>" in other.upload(second, b"y" * 70)


def test_uploads_are_limited_to_half_of_free_disk(tmp_path: Path) -> None:
    status = os.statvfs(tmp_path)
    free = status.f_bavail * status.f_frsize
    assert upload_handler.has_room(str(tmp_path), free // 4)
    assert not upload_handler.has_room(str(tmp_path), free)


def test_http_upload_limit_does_not_shrink_with_max_output(
    bench: ServedBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client may hold a task from a run that allowed larger outputs.

    Its upload must not be refused with HTTP 413, because the client would retry that for months.
    """
    before = bench.project.max_upload
    monkeypatch.setattr("servers.served_bench.MAX_OUTPUT", before // 2)
    bench.reopen()
    assert (bench.jobs.max_output, bench.project.max_upload) == (before // 2, before)
