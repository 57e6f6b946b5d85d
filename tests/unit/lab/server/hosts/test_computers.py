"""Tests that a lab's routine work does not grow with the number of its computers."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from job_hosts.fake_client import FakeClient
from servers.lab_bench import URL, LabBench

from pyboinc.lab.server.hosts import computers
from pyboinc.lab.server.hosts.account_manager import AttachedProject, ComputerRequest
from pyboinc.lab.server.hosts.attachments import Attachments
from pyboinc.lab.server.lab_urls import LabUrls
from pyboinc.server.scheduler.stragglers import BackupPlan, Stragglers
from pyboinc.slave.status_reports import OUTPUT_VARIETY


@pytest.fixture(autouse=True)
def _two_computers_make_a_large_lab(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(computers, "_COMPUTERS_AT_FULL_RATE", 1)


def attach(bench: LabBench, count: int, **fields: object) -> list[FakeClient]:
    clients = [bench.client(**fields) for _ in range(count)]
    for client in clients:
        client.ask()
    bench.wait(0.0)
    return clients


@pytest.mark.parametrize(("count", "scheduler", "manager"), [(1, 5, 10), (4, 20, 40), (7, 30, 60)])
def test_more_computers_ask_less_often(bench, count, scheduler, manager) -> None:
    client, *_ = attach(bench, count)
    assert f"<next_rpc_delay>{scheduler}<" in client.ask()
    assert bench.project.computers.manager_seconds == manager


def test_computers_that_are_off_slow_nobody_down(bench: LabBench) -> None:
    client, *_ = attach(bench, 4)
    bench.wait(computers.SILENT_SECONDS + 1)
    assert "<next_rpc_delay>5<" in client.ask()


def test_computer_that_keeps_to_a_long_interval_is_not_overdue(bench: LabBench) -> None:
    batch = bench.submit("ann", 1)
    client, *_ = attach(bench, 6)
    client.ask()
    bench.wait(35.0)
    assert len(batch.hosted.running) == 1

    own = AttachedProject(f"{URL}{bench.project.name}/", client.hostid, True, False)
    request = ComputerRequest("", "", client.cpid, "pc1", "127.0.0.1", 1, "", "auto", (own,), 0.0)
    urls = LabUrls(bench.path, bench.project.address)
    attachments = Attachments(bench.project, bench.batches, urls, None)
    (account,) = bench.call(attachments.accounts_for, request, URL)
    assert not account.must_update


def test_large_lab_holds_no_reply_for_the_next_round(bench: LabBench) -> None:
    bench.submit("ann", 1)
    client, _ = attach(bench, 2, cpus=2)
    client.trickles[1] = next(iter(client.tasks)), f"<variety>{OUTPUT_VARIETY}</variety>\nAAAA"
    assert not bench.answer(client.request()).awaits_next_round


def test_computers_with_the_same_system_are_checked_as_one(bench: LabBench) -> None:
    attach(bench, 2, os_version="Debian [6.1|libc 2.36]")
    attach(bench, 1, os_version="Debian [4.9|libc 2.24]")
    systems = bench.project.computers.systems()
    assert [(each.names, each.version) for each in systems] == [
        (["pc1#1", "pc2#2"], [2, 36]),
        (["pc3#3"], [2, 24]),
    ]


def test_idle_computers_of_a_large_lab_share_a_backup_plan(bench, monkeypatch) -> None:
    monkeypatch.setattr("pyboinc.lab.server.scheduler._MAX_GLANCES_PER_SECOND", 0.01)
    bench.submit("ann", 1)
    (client,) = attach(bench, 1, cpus=2)
    with patch.object(Stragglers, "plan", return_value=BackupPlan({}, set())) as plan:
        for _ in range(3):
            client.ask()
            bench.wait(0.1)
    assert plan.call_count == 1
