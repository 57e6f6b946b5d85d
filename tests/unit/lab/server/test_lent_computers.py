"""A lab and the computers that ``pyboinc host`` lends to it: whose jobs they get, and goodbyes."""

from __future__ import annotations

import time

import pytest
from servers.lab_bench import finish_tasks

from pyboinc.server.scheduler.protocol.scheduler_request import (
    END_PLATFORM,
    GLIBC_PLATFORM,
    GOODBYE,
)
from pyboinc.slave.boinc_api import CHECKPOINTED_LINE

GOODBYE_FLAG = f"<{GOODBYE}>1</{GOODBYE}>"


def lent_by(bench, person, **fields):
    client = bench.client(cpus=4, **fields)
    client.key = bench.project.account_keys.for_member(bench.invited[person])
    return client


def say_goodbye(client):
    client.more = GOODBYE_FLAG
    client.ask()


def test_lent_computer_gets_only_its_members_jobs(bench):
    bobs = bench.submit("bob", 2)
    anns = bench.submit("ann", 1)
    client = lent_by(bench, "ann")
    client.ask()
    assert [name.startswith(anns.name) for name in client.tasks] == [True]
    cores = [bench.call(batch.hosted.host_cores, 0.0) for batch in (anns, bobs)]
    assert cores == [{"pc1#1": 4}, {}]


def test_member_cannot_put_a_job_under_the_number_of_anothers_computer(bench):
    client = lent_by(bench, "ann")
    client.ask()
    bench.submit("bob", 1)
    impostor = lent_by(bench, "bob", hostid=client.hostid, seqno=client.seqno + 1)
    impostor.ask()
    assert (impostor.hostid, len(impostor.tasks)) == (client.hostid, 1)
    client.seqno = impostor.seqno + 1
    client.ask()
    assert client.tasks == {}


@pytest.mark.parametrize(
    "change", [{"invited": {}}, {"invited": {"ann": "again"}}, {"password": "another"}]
)
def test_lent_computers_key_ends_with_the_invitation_or_the_office_password(bench, change):
    client = lent_by(bench, "ann")
    client.ask()
    vars(bench).update(change)
    bench.submit("ann", 1)
    client.ask()
    assert client.tasks == {}
    say_goodbye(client)
    assert len(bench.status().computers) == 1


def test_goodbyes_resend_a_job_at_once_and_count_as_no_error(bench):
    batch = bench.submit("ann", 1, max_errors=1)
    for _ in range(30):
        client = lent_by(bench, "ann")
        client.ask()
        assert len(client.tasks) == 1
        say_goodbye(client)
        assert bench.status().computers == []
    last = bench.client()
    last.ask()
    finish_tasks(last)
    last.ask()
    bench.wait()
    assert (batch.counts.done, batch.counts.failed) == (1, 0)


def test_goodbye_does_not_readmit_a_removed_computer(bench):
    client = lent_by(bench, "ann")
    client.ask()
    bench.administer("remove", "pc1")
    say_goodbye(client)
    assert [computer.state for computer in bench.status().computers] == ["removed"]


def test_hosts_own_glibc_counts_and_not_that_of_its_copied_client(bench):
    platforms = "x86_64-pc-linux-gnu", f"{GLIBC_PLATFORM}2.31"
    bench.client(platforms=platforms, os_version="Debian [6.1|libc 2.36]").ask()
    (system,) = bench.call(bench.project.computers.systems)
    assert (system.platforms, system.version) == ({"x86_64-pc-linux-gnu"}, [2, 31])


@pytest.mark.parametrize(
    ("seconds_left", "stderr", "gets_job"),
    [(100, "", True), (0.5, "", False), (0.5, CHECKPOINTED_LINE, True)],
)
def test_host_gets_no_job_that_is_known_to_outlast_it(
    bench, monkeypatch, seconds_left, stderr, gets_job
):
    batch = bench.submit("ann", 2)
    first = bench.client(cpus=1)
    first.ask()
    finish_tasks(first)  # a job counts as a second at least
    first.reports[0].stderr = stderr
    first.ask(seconds=0)
    now = round(time.time()) + 0.5
    monkeypatch.setattr(batch.hosted.project.jobs, "now", lambda: now)
    platforms = "x86_64-pc-linux-gnu", f"{END_PLATFORM}{int(now + seconds_left)}"
    ending = bench.client(platforms=platforms)
    ending.ask()
    assert bool(ending.tasks) == gets_job
