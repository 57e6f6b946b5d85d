"""Tests of the lab's scheduler, which serves all batches of the lab.

``bench`` is a lab in this process, whose clock advances only in ``bench.wait()``.  ``client.ask()``
makes one scheduler request from a fake BOINC client; with ``seconds=0`` it asks for no work.  A
*task* is an instance that a client holds, and ``client.more`` is extra XML for its requests.
``bench.submit("ann", 2)`` gives Ann a batch of two jobs.
"""

from __future__ import annotations

import os
import shutil
from dataclasses import replace

import pytest
from job_hosts.fake_client import FakeClient
from servers.lab_bench import UPTIME, LabBench, finish_all, finish_tasks, tasks_of
from servers.served_masters import square

from pyboinc.errors import JobDirectoryError
from pyboinc.lab.server.hosts.computers import NoWork
from pyboinc.slave import inline_input
from pyboinc.slave.seal import MAX_SEALED_BYTES, Seal
from pyboinc.slave.status_reports import OUTPUT_VARIETY, STATUS_VARIETY

# A client's report of how long it has been running, and for how much of that it could compute.


def reason_for_no_work(bench: LabBench, client: FakeClient) -> NoWork | None:
    """Let *client* ask for work, and return why it got none; None if it got some."""
    client.ask()
    return bench.project.computers.presence(bench.host(client)).no_work


@pytest.mark.parametrize(
    ("variety", "jobs", "waits"),
    [(OUTPUT_VARIETY, 1, True), (OUTPUT_VARIETY, 9, False), (STATUS_VARIETY, 1, False)],
)
def test_reply_waits_for_the_next_round_only_after_an_output(bench, variety, jobs, waits):
    """The batch need not have ended, since the upload of that output may be just arriving."""
    bench.submit("ann", jobs)
    client = bench.client(cpus=2)
    client.ask()
    client.trickles[1] = next(iter(client.tasks)), f"<variety>{variety}</variety>\nAAAA"
    assert bench.answer(client.request()).awaits_next_round == waits


def test_one_reply_has_jobs_of_several_people(
    bench: LabBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inline_input, "MAX_INPUT_BYTES", 0)  # their files must not collide
    batches = [bench.submit("ann", 2), bench.submit("bob", 9)]
    client = bench.client(cpus=4)
    client.ask()
    assert [len(tasks_of(batch, client)) for batch in batches] == [2, 2]
    assert len({task.files["in"] for task in client.tasks.values()}) == 4
    finish_all(client)
    client.ask(seconds=0.0)
    assert client.tasks == {}
    for batch in batches:
        assert sorted(os.listdir(batch.directory.new)) == ["1_0.out", "1_1.out"]


def test_a_job_that_waits_at_a_computer_is_not_running(bench: LabBench) -> None:
    batch = bench.submit("ann", 200)
    client = bench.client(cpus=2)
    client.ask()
    bench.wait(5.0)
    finish_all(client, elapsed=5.0)
    client.ask()
    bench.wait()
    assert (len(client.tasks), batch.counts.running, batch.counts.queued) == (10, 2, 196)
    assert {each.host for each in batch.hosted.running} == {"pc1#1"}


def test_unsent_jobs_of_any_batch_come_before_backups(bench: LabBench) -> None:
    ann = bench.submit("ann", 1)
    absent = bench.client()
    client = bench.client()
    absent.ask()
    bench.wait(3000.0)
    bob = bench.submit("bob", 1)
    client.ask()
    assert list(client.tasks) == tasks_of(bob, client) != []
    finish_all(client)
    client.ask()
    assert list(client.tasks) == tasks_of(ann, client) != []


def test_tasks_of_a_deleted_batch_are_aborted(bench: LabBench) -> None:
    batch = bench.submit("ann", 2)
    client = bench.client(cpus=2)
    client.ask()
    client.finish(min(client.tasks), square(0))
    shutil.rmtree(batch.directory.path.parent)
    bench.restart()
    reply = client.ask()
    assert (reply.count("<result_ack>"), reply.count("<result_abort>")) == (1, 1)
    client.ask()
    assert client.tasks == {}


def test_a_computer_with_the_old_password_reports_but_gets_no_job(bench: LabBench) -> None:
    batch = bench.submit("ann", 5)
    client = bench.client()
    client.ask()
    finish_all(client)
    bench.password = "new"
    assert reason_for_no_work(bench, client) is NoWork.OLD_PASSWORD
    assert (client.tasks, os.listdir(batch.directory.new)) == ({}, ["1_0.out"])
    client.key = bench.project.account_keys.current()
    assert reason_for_no_work(bench, client) is None


def test_an_unknown_key_is_refused(bench: LabBench) -> None:
    bench.submit("ann", 1)
    client = bench.client()
    client.key = "00000000" + client.key[8:]
    client.ask()
    assert (client.hostid, client.tasks) == (0, {})


@pytest.mark.parametrize("was_attached", [False, True])
def test_cloned_computers_get_different_jobs(bench: LabBench, was_attached: bool) -> None:
    original = bench.client()
    if was_attached:
        original.ask()
    clone = replace(original, domain_name="clone", tasks={}, reports=[])
    bench.submit("ann", 2)
    for client in (original, clone, original, clone):
        client.ask()
    assert [bench.host(client).name for client in (original, clone)] == ["pc1#1", "clone#2"]
    assert [[task.sequence for task in client.tasks.values()] for client in (original, clone)] == [
        [0],
        [1],
    ]


def test_the_reason_for_no_work_is_recorded(bench: LabBench) -> None:
    client = bench.client()
    assert reason_for_no_work(bench, client) is NoWork.NO_JOBS
    bench.submit("ann", 1, quorum=2)
    assert [reason_for_no_work(bench, client) for _ in range(2)] == [None, NoWork.FULL]
    finish_all(client)
    assert reason_for_no_work(bench, client) is NoWork.NO_SUITABLE_JOBS
    assert (
        reason_for_no_work(bench, bench.client(platforms=("windows_x86_64",)))
        is NoWork.UNSUPPORTED_PLATFORM
    )
    assert reason_for_no_work(bench, bench.client(more=UPTIME.format(60, 0))) is NoWork.SUSPENDED


def test_the_code_of_ended_programs_is_deleted_from_computers(bench: LabBench) -> None:
    batch = bench.submit("ann", 1)
    client = bench.client()
    client.ask()
    (task,) = client.tasks.values()
    name = task.files["slave.zip"].rpartition("/")[2]
    client.more = f"<file_info><name>{name}</name></file_info>"
    assert "<delete_file_info>" not in client.ask()
    bench.call(batch.retire)
    assert f"<delete_file_info>{name}<" in client.ask()


@pytest.mark.parametrize("claims_other_id", [False, True])
def test_a_computer_with_the_old_password_cannot_fail_the_tasks_of_others(
    bench: LabBench, claims_other_id: bool
) -> None:
    stolen = bench.client()
    stolen.ask()
    bench.password = "new"
    batch = bench.submit("ann", 1)
    honest = bench.client()
    honest.ask()
    if claims_other_id:
        stolen.hostid = honest.hostid
        stolen.seqno = 100
    stolen.fail(min(honest.tasks))
    stolen.ask()
    finish_all(honest)
    honest.ask()
    bench.wait()
    assert (batch.counts.done, batch.counts.retries) == (1, 0)


def test_batch_whose_directory_was_replaced_commits_nothing(bench: LabBench) -> None:
    """The batch still has the moved database open, so a restarted lab would miss its commits."""
    batch = bench.submit("ann", 1)
    path = batch.directory.path
    shutil.copytree(path.rename(path.with_name("moved")), path)
    with pytest.raises(JobDirectoryError, match="moved"):
        bench.call(batch.cancel, "ann")
    assert list(batch.directory.new.iterdir()) == []


def test_batch_has_the_last_trickle_message_of_its_jobs(bench: LabBench) -> None:
    batch = bench.submit("ann", 1)
    client = bench.client()
    client.ask()
    (name,) = client.tasks
    client.trickles[5] = name, "step 7"
    client.ask()
    bench.wait()
    assert bench.call(lambda: batch.open().last_trickle())[1:] == (5.0, "step 7")


def test_sealed_output_is_delivered_at_its_upload(bench: LabBench) -> None:
    batch = bench.submit("ann", 1, max_output=MAX_SEALED_BYTES)
    client = bench.client()
    client.ask()
    client.upload_sealed(*client.tasks, square(0) + Seal(b"", 1, 1).to_bytes())
    assert [path.read_bytes() for path in batch.directory.new.iterdir()] == [square(0)]


def test_no_job_queues_while_the_lab_has_a_core_for_each(bench: LabBench) -> None:
    """A computer that seems a little faster would otherwise get a third job for its two cores."""
    batch = bench.submit("ann", 6)
    clients = [bench.client(cpus=2) for _ in range(3)]
    for client in clients:
        client.ask()
    bench.wait(5.0)
    for client, elapsed in zip(clients, (2.0, 2.2, 2.2), strict=True):
        finish_all(client, elapsed)
        client.ask()
    bench.call(batch.directory.discard, list(batch.directory.outcomes()))
    bench.call(batch.hosted.reissue, range(6))
    for client in clients:
        client.ask()
    assert [len(client.tasks) for client in clients] == [2, 2, 2]


def test_large_lab_shows_a_request_only_to_the_batches_that_it_concerns(bench, monkeypatch):
    monkeypatch.setattr("pyboinc.lab.server.scheduler._MAX_GLANCES_PER_SECOND", 1e-9)
    client = bench.client(cpus=1)
    client.ask()
    too_large = bench.submit("ann", 1, cores=8)
    batches = [bench.submit(person, 2) for person in ("bob", "cyd", "dan")]
    client.ask()
    seen = [each.hosted.dispatcher.by_processor["core"].fit.activities for each in batches]
    assert sum(map(bool, seen)) == len(client.tasks) == 1
    for _ in range(6):
        finish_tasks(client)
        client.ask()
        bench.wait(5)
    assert [each.is_finished for each in (too_large, *batches)] == [False, True, True, True]
