"""Tests of the scheduler and the upload handler, with fake BOINC clients, some of them hostile.

``bench`` is a served project in this process, without HTTP:

    bench.create(n)     creates n more jobs; instance 0 of job 3 is named 1_3_0
    bench.client(n)     returns a new client with account n; all volunteers share account 0
    client.ask()        makes a scheduler request; with seconds=0, it asks for no work
    bench.states(job)   returns (server state, outcome) for each instance of a job
    bench.reopen()      restarts the project as after a kill

``client.finish`` and ``client.fail`` end an instance, and the next ``ask`` reports that.
``element_text(xml, tag)`` returns the text of an element in a reply, and ``names_in_reply`` the
names in all such elements.  As in BOINC, an instance is also called a *task* or a *result*.  A
*CPID* is the ID that a client generates for itself, whereas the project assigns its host ID.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from job_hosts.fake_client import FakeClient, Report, element_text, names_in_reply
from servers import served_bench
from servers.emulator_bench import Bench
from servers.served_bench import (
    INPUT,
    MAX_OUTPUT,
    ServedBench,
    answer_upload,
    checked_bench,
    finish_one_job,
    output,
)

from pyboinc.config.limits import Limits
from pyboinc.config.soft_limits import with_given
from pyboinc.jobs.jobdir.spool import SpooledCall, checksum
from pyboinc.jobs.project import Report as ProjectReport
from pyboinc.server.batch import reruns
from pyboinc.server.batch.job_maker import change_limits
from pyboinc.server.batch.jobs import BatchJobs
from pyboinc.server.batch_database.attempts_from_rows import attempts_of
from pyboinc.server.batch_database.records import BatchLimits, workunit_id


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[ServedBench]:
    """A served project with three accounts; its consistency is checked at the end."""
    yield from checked_bench(tmp_path, clients=2)


OVER = "OVER"
IN_PROGRESS = "IN_PROGRESS"


# ---------------------------------------------------------------- a job's life


def test_job_is_sent_reported_and_delivered(bench: ServedBench) -> None:
    bench.create()
    client = bench.client(1)
    client.ask()

    assert list(client.tasks) == ["1_0_0"]
    client.finish("1_0_0", output(42))
    assert names_in_reply(client.ask(), "result_ack") == ["1_0_0"]
    assert client.tasks == {}
    assert bench.states() == [(OVER, "SUCCESS")]
    assert (bench.path / "new/1_0.out").read_bytes() == output(42)
    assert bench.uploads.incoming.names() == []


def test_host_id_is_sent_once(bench: ServedBench) -> None:
    """A second <hostid> would make the client take another identity."""
    client = bench.client(1)

    assert "<hostid>1</hostid>" in client.ask()
    assert "<hostid>" not in client.ask()


def test_code_sign_key_is_sent_only_to_client_without_it(bench: ServedBench) -> None:
    client = bench.client(1)

    assert "<code_sign_key>" in client.ask()
    assert "<code_sign_key>" not in client.ask()


@pytest.mark.parametrize("projects", [1, 2, 5, 20])
def test_client_still_polls_its_other_projects(bench: ServedBench, projects: int) -> None:
    """A project tells a client when to make its next request (``next_rpc_delay``).

    The client needs about seven seconds for each request, and makes such requested ones first.  If
    its projects wanted more requests than it can make, some projects would never be contacted.
    """
    client = bench.client(1)
    client.share = 1 / projects
    delay = int(element_text(client.ask(), "next_rpc_delay"))

    assert delay <= 5 if projects == 1 else delay > 7 * projects


def test_an_error_is_reported_with_its_traceback(bench: ServedBench) -> None:
    bench.create()
    client = bench.client(1)
    client.ask()
    client.fail("1_0_0", stderr="Traceback\nValueError: seven")
    client.ask(seconds=0)

    assert bench.states() == [(OVER, "CLIENT_ERROR"), ("UNSENT", "INIT")]
    job = bench.jobs.store.find_job("1_0")
    assert job is not None and job.executions[0].stderr == "Traceback\nValueError: seven\n"
    assert bench.jobs.first_errors == ["1_0_0: ValueError: seven"]


def test_error_without_message_is_reported(bench: ServedBench) -> None:
    """The first task's stderr is only whitespace, as after clearing a progress bar."""
    bench.create(2)
    client = bench.client(1, cpus=2)
    client.ask()
    client.fail("1_0_0", stderr="\t \t")
    client.fail("1_1_0")
    client.ask(seconds=0)

    assert [bench.states(n)[0] for n in range(2)] == [(OVER, "CLIENT_ERROR")] * 2


def test_success_requires_file_state_and_exit_status(bench: ServedBench) -> None:
    """Job 0 is reported with an error state, job 1 without an upload, and job 2 with the MD5 of
    another file than the uploaded one.  Only job 3 is in order."""
    bench.create(4, max_errors=1)
    client = bench.client(1, cpus=4)
    client.ask()
    client.reports.append(Report("1_0_0", state=3))
    client.reports.append(Report("1_1_0", output=b"never uploaded"))
    client.upload("1_2_0", output(1))
    client.reports.append(Report("1_2_0", output=output(2)))
    client.finish("1_3_0", output(3))
    client.ask(seconds=0)

    outcomes = [bench.states(n)[0][1] for n in range(4)]
    assert outcomes == ["CLIENT_ERROR", "VALIDATE_ERROR", "VALIDATE_ERROR", "SUCCESS"]


def test_expired_instance_is_reassigned_to_another_host(bench: ServedBench) -> None:
    bench.create()
    late = bench.client(1)
    other = bench.client(2)
    late.ask()
    bench.pass_deadlines()
    other.ask()

    assert bench.states() == [(OVER, "NO_REPLY"), (IN_PROGRESS, "INIT")]
    assert names_in_reply(late.ask(seconds=0), "result_abort_if_not_started") == ["1_0_0"]
    late.finish("1_0_0", output(1))
    late.ask(seconds=0)
    assert bench.states()[0] == (OVER, "SUCCESS")
    assert (bench.path / "new/1_0.out").exists()


def test_deadlines_expire_without_requests(bench: ServedBench) -> None:
    bench.create()
    bench.client(1).ask()
    bench.reopen()
    bench.project.held_results.expire_overdue()
    assert bench.states() == [(IN_PROGRESS, "INIT")]
    bench.jobs._clock_offset += 8 * 86400
    bench.project.held_results.expire_overdue()
    bench.jobs.commit()
    assert bench.states() == [(OVER, "NO_REPLY"), ("UNSENT", "INIT")]
    bench.project.held_results.expire_overdue()
    assert not bench.jobs.store.has_staged_changes, "what is over is not looked at again"


def test_bitwise_quorum_is_sent_to_one_system(bench: ServedBench) -> None:
    """Floating-point results differ between operating systems.

    So all instances of a job go to one system, unless the comparison tolerates rounding errors.
    """
    systems = {"first": "x86_64-pc-linux-gnu", "mac": "arm64-apple-darwin"}
    systems |= {"arm": "aarch64-unknown-linux-gnu", "again": "x86_64-apple-darwin"}
    clients = {
        name: bench.client(cpid=f"{number:032x}", cpus=2, platforms=(platform,))
        for number, (name, platform) in enumerate(systems.items())
    }

    def tasks_after_request(name: str) -> list[str]:
        clients[name].ask()
        return list(clients[name].tasks)

    bench.create(quorum=2)
    assert [tasks_after_request(name) for name in ("first", "mac", "arm")] == [
        ["1_0_0"],
        [],
        ["1_0_1"],
    ]
    bench.work.eligibility.tolerates_rounding = lambda: True
    bench.create(quorum=2)
    assert [tasks_after_request(name)[-1] for name in ("first", "again")] == ["1_1_0", "1_1_1"]


def test_quorum_requires_distinct_hosts(bench: ServedBench) -> None:
    bench.create(quorum=2)
    first = bench.client(1, cpus=8)
    second = bench.client(2, cpus=8)
    third = bench.client(0)
    first.ask()
    second.ask()
    assert (list(first.tasks), list(second.tasks)) == (["1_0_0"], ["1_0_1"])
    first.finish("1_0_0", output(1))
    second.finish("1_0_1", output(2))
    first.ask()
    second.ask()
    assert (first.tasks, second.tasks) == ({}, {})
    third.ask()
    third.finish("1_0_2", output(2))
    third.ask()

    assert (bench.path / "new/1_0.out").read_bytes() == output(2)


def test_master_is_told_once_that_a_job_waits_for_another_host(bench: ServedBench) -> None:
    def notes() -> list[str]:
        return [text for text in bench.jobs.first_errors if text.startswith("note: ")]

    bench.create(quorum=2)
    first = bench.client(1, cpus=8)
    second = bench.client(2, cpus=8)
    first.ask()
    second.ask()
    first.finish("1_0_0", output(1))
    first.ask()
    assert notes() == []

    second.finish("1_0_1", output(2))
    second.ask()
    first.ask()
    (note,) = notes()
    assert "job 1_0 has no quorum yet" in note
    assert "waits until another host" in note


def test_job_that_failed_on_all_hosts_is_retried_on_one(bench: ServedBench) -> None:
    """BOINC would wait for another host, so with a single host the batch would hang."""
    bench.create(max_errors=2)
    client = bench.client(1)
    for _ in range(5):
        client.ask()
        for name in list(client.tasks):
            client.fail(name)
    assert bench.states() == [(OVER, "CLIENT_ERROR")] * 3
    assert (bench.path / "new/1_0.error").exists()


def test_failed_job_prefers_another_available_host(bench: ServedBench) -> None:
    first = bench.client(1)
    second = bench.client(2)

    def fail_new_job_on_first() -> None:
        bench.create()
        first.ask()
        first.fail(*first.tasks)
        first.ask()
        assert first.tasks == {}, "the other host has just asked"

    second.ask()
    fail_new_job_on_first()
    second.ask()
    assert list(second.tasks) == ["1_0_1"]

    fail_new_job_on_first()
    bench.jobs._clock_offset += 60
    second.ask(seconds=0)
    first.ask()
    assert first.tasks == {}, "the other host has work, and will want more"
    second.finish("1_0_1", output(1))
    second.ask(seconds=0)
    first.ask()
    assert list(first.tasks) == ["1_1_1"], "the other host wants none"

    first.fail("1_1_1")
    second.ask()
    assert second.tasks == {}
    first.ask()
    assert first.tasks == {}
    bench.jobs._clock_offset += 60
    first.ask()
    assert list(first.tasks) == ["1_1_2"], "the other host is gone"


@pytest.mark.parametrize("quorum", [1, 2])
def test_rerun_job_may_go_to_same_hosts(bench: ServedBench, quorum: int) -> None:
    bench.create(quorum=quorum)
    clients = [bench.client(number + 1, cpus=8) for number in range(quorum)]
    for value in (1, 2):
        for client in clients:
            client.ask()
            (name,) = client.tasks
            client.finish(name, output(value))
        for client in clients:
            client.ask(seconds=0)
        assert (bench.path / "new/1_0.out").read_bytes() == output(value)
        reruns.reissue(bench.jobs, [0])
        bench.jobs.commit()


def test_lost_results_are_sent_again(bench: ServedBench) -> None:
    bench.create(2)
    client = bench.client(1, cpus=2)
    client.ask()
    client.tasks.clear()
    client.ask(seconds=0)

    assert sorted(client.tasks) == ["1_0_0", "1_1_0"]
    assert bench.states() == [(IN_PROGRESS, "INIT")]


def test_a_cancelled_job_is_aborted_on_its_host(bench: ServedBench) -> None:
    bench.create()
    client = bench.client(1)
    client.ask()
    bench.jobs.cancel()
    bench.jobs.commit()
    assert names_in_reply(client.ask(seconds=0), "result_abort") == ["1_0_0"]
    client.reports[0].stderr = "aborted by project - no longer usable"
    client.ask(seconds=0)

    assert bench.jobs.first_errors.take() == []
    assert bench.states() == [(OVER, "CLIENT_ERROR")]
    assert client.tasks == {}


def test_rerun_of_cancelled_job_does_not_wait_for_old_host(bench: ServedBench) -> None:
    bench.create()
    gone = bench.client(1)
    other = bench.client(2)
    gone.ask()
    bench.jobs.cancel()
    bench.jobs.commit()
    reruns.reissue(bench.jobs, [0])
    bench.jobs.commit()
    other.ask()

    assert list(other.tasks) == ["1_0_1"]
    other.finish("1_0_1", output(1))
    other.ask(seconds=0)
    assert bench.states() == [(OVER, "NO_REPLY"), (OVER, "SUCCESS")]


@pytest.mark.parametrize("is_late", [False, True])
def test_slave_change_withdraws_instances_of_old_slave(bench: ServedBench, is_late: bool) -> None:
    bench.create()
    client = bench.client(1)
    client.ask()
    before = client.tasks["1_0_0"]
    if is_late:
        bench.pass_deadlines()
    client.finish("1_0_0", output(1))
    bench.change_slave()
    client.ask()

    assert bench.states() == [(OVER, "CLIENT_DETACHED"), (IN_PROGRESS, "INIT")]
    attempt, _ = attempts_of(bench.jobs.job(workunit_id(1, 0)))
    assert (attempt.outcome, bench.jobs.tally.retries) == ("withdrawn", 0)
    after = client.tasks["1_0_1"]
    assert after.files["slave.zip"] != before.files["slave.zip"]
    assert after.workunit != before.workunit, "or the client would take it for the one it knows"


def test_reset_client_becomes_new_host(bench: ServedBench) -> None:
    bench.create()
    bench.client(1).ask()
    reset_client = bench.client(1, cpid="f" * 32)
    reset_client.ask()

    assert reset_client.hostid == 2
    assert bench.states() == [(OVER, "CLIENT_DETACHED"), (IN_PROGRESS, "INIT")]


def test_copied_client_directory_becomes_new_host(bench: ServedBench) -> None:
    """A copy has the same host ID, but another CPID, and a lower count of requests (``seqno``)."""
    first = bench.client(0)
    copy = bench.client(0, cpid="d" * 32)
    first.ask()
    first.ask()
    first.ask()
    copy.hostid = first.hostid
    copy.ask()
    assert (first.hostid, copy.hostid) == (1, 2)
    # A lower count with the same CPID is no copy, but a client that was killed before it saved it.
    first.seqno = 0
    first.ask()
    assert first.hostid == 1


def test_host_is_identified_by_latest_cpid(bench: ServedBench) -> None:
    """A client's CPID can change.  Another client with the old CPID is then a new host."""
    bench.create()
    first = bench.client(cpid="a" * 32)
    first.ask()
    first.cpid = "b" * 32
    first.ask(seconds=0)
    other = bench.client(cpid="a" * 32)
    other.ask(seconds=0)

    assert (first.hostid, other.hostid) == (1, 2)
    assert bench.states() == [(IN_PROGRESS, "INIT")]


def test_batch_is_shared_among_known_hosts(bench: ServedBench) -> None:
    small = bench.client(cpid="1" * 32)
    large = bench.client(cpid="3" * 32, cpus=3)
    finish_one_job(bench, small, elapsed=10)
    small.ask()
    large.ask()
    bench.create(12)
    for client in (large, small):
        client.ask()

    assert (len(small.tasks), len(large.tasks)) == (2, 7)


def test_long_jobs_are_not_queued_on_clients(bench: ServedBench) -> None:
    first = bench.client(cpid="1" * 32, cpus=2)
    second = bench.client(cpid="2" * 32, cpus=2)
    bench.create(12)
    first.ask()
    first.ask()
    assert len(first.tasks) == 2
    bench.jobs._clock_offset += 3600
    for name in list(first.tasks):
        first.finish(name, output(1), elapsed=3600)
    first.ask()
    first.ask()
    second.ask()
    assert (len(first.tasks), len(second.tasks)) == (2, 2)


def test_short_jobs_are_queued_on_clients(bench: ServedBench) -> None:
    """The queue holds two minutes of work.  An absurd reported run time does not change it."""
    client = bench.client(cpus=2)
    finish_one_job(bench, client, elapsed=100)
    bench.create(30)
    client.ask()
    assert len(client.tasks) == 4
    bench.jobs._clock_offset += 100
    client.finish(next(iter(client.tasks)), output(1), elapsed=1e9)
    client.ask()
    assert len(client.tasks) == 4


def test_job_that_would_miss_deadline_is_not_sent(bench: ServedBench) -> None:
    bench.create(delay_bound=60, fpops=1e12)
    client = bench.client(1)
    client.ask()

    assert client.tasks == {}
    assert "lower fpops" in bench.jobs.first_errors[0]
    bench.create(delay_bound=60, fpops=Limits().fpops)  # the default, which is no estimate
    answer = client.ask()
    assert list(client.tasks) == ["1_1_0"]
    assert element_text(answer, "rsc_fpops_est") == "30000000000.0"


def test_lost_task_is_not_resent_if_it_would_miss_deadline(bench: ServedBench) -> None:
    bench.create(delay_bound=60)
    client = bench.client(1)
    client.ask()
    client.tasks.clear()
    change_limits(bench.jobs, workunit_id(1, 0), Limits(delay_bound=60, fpops=1e12))
    client.ask()
    assert client.tasks == {} and "lower fpops" in bench.jobs.first_errors[0]

    change_limits(bench.jobs, workunit_id(1, 0), Limits(delay_bound=60, fpops=1e9))
    client.ask()
    assert list(client.tasks) == ["1_0_0"]


def test_exceeded_limit_error_suggests_setting(bench: ServedBench) -> None:
    limits = with_given({"memory": 500e6}, Limits())
    bench.jobs.batch_limits = BatchLimits(limits.asdict())
    bench.create(delay_bound=15, memory=limits.memory)
    client = bench.client(1)
    client.ask()
    bench.jobs._clock_offset += 16
    bench.project.held_results.expire_overdue()
    bench.jobs.commit()
    assert bench.states()[0] == (OVER, "NO_REPLY")
    assert "<result_abort" not in client.ask(seconds=0)
    client.fail("1_0_0", 197, stderr="deadline missed")
    client.ask()
    client.fail("1_0_1", 198, stderr="")
    client.ask(seconds=0)

    first, second = bench.jobs.first_errors
    assert first == '1_0_0: time limit 15 s reached; give delay_bound="30s" in the program'
    assert second == "1_0_1: memory limit 500 MB reached; give --memory 1GB"


def test_resource_bounds_let_a_job_run_until_its_deadline(bench: ServedBench) -> None:
    """A client aborts a job after ``rsc_fpops_bound / flops`` seconds.

    It also aborts one that exceeds ``rsc_disk_bound``, which must leave room for Python itself.
    """
    bench.create(delay_bound=7 * 86_400, fpops=1e9, disk=1e8)
    answer = bench.client(1).ask()
    seconds = float(element_text(answer, "rsc_fpops_bound")) / float(element_text(answer, "flops"))
    assert seconds >= 7 * 86_400
    assert float(element_text(answer, "rsc_disk_bound")) >= 1e8 + 200e6


# ---------------------------------------------------------------- uploads


def test_interrupted_upload_resumes(bench: ServedBench) -> None:
    bench.create()
    client = bench.client(1)
    client.ask()
    data = output(bytes(range(256)) * 100)
    (bench.path / ".pyboinc/local/incoming/1_0_0_r0").write_bytes(data[:10_000] + b"torn")

    assert "<file_size>10004</file_size>" in client.size("1_0_0")
    assert "<status>0</status>" in client.upload("1_0_0", data, start=10_000)
    assert "<status>0</status>" in client.upload("1_0_0", data, start=10_000)
    client.reports.append(Report("1_0_0", output=data))
    client.ask(seconds=0)
    assert (bench.path / "new/1_0.out").read_bytes() == data
    client.tasks = {"1_0_0": bench.client(1).tasks.get("1_0_0", None) or _first_task(client)}
    assert "<status>0</status>" in client.upload("1_0_0", data), "reported already: said once more"


def _first_task(client: FakeClient) -> object:
    """Return the instance 1_0_0 as a client would hold it, although no request has fetched it.

    It has a valid *upload certificate*: the project's signature that permits its output's upload.
    """
    from job_hosts.fake_client import Task

    bench = client.post.__self__  # post is a method of the bench
    signature = bench.project.transfer_secret.upload_certificate("1_0_0_r0", MAX_OUTPUT)
    return Task("1_0_0", "1_0", 0, "1_0_0_r0", MAX_OUTPUT, signature)


@pytest.mark.parametrize(
    ("false_fields", "status", "message"),
    [
        ({"name": "1_1_0_r0"}, -1, "invalid signature"),
        ({"name": "../../../new/1_0.out"}, -1, "invalid file name"),
        ({"name": "1_0_0_r0/../x"}, -1, "invalid file name"),
        ({"name": "/etc/passwd"}, -1, "invalid file name"),
        ({"xml_signature": "00" * 128 + "\n."}, -1, "invalid signature"),
        ({"max_nbytes": 10**9}, -1, "invalid signature"),
        ({"nbytes": 10**9}, -1, "file too big"),
        ({"nbytes": 3}, -1, "longer than announced"),
        ({"nbytes": 500}, 1, "ended too soon"),
        ({"offset": 5}, 1, "before the offset are missing"),
        ({"offset": -1}, -1, "invalid offset"),
        ({"offset": 10**12}, -1, "invalid offset"),
        ({"md5_cksum": "0" * 32}, 1, "does not match its MD5"),
    ],
)
def test_upload_with_false_metadata_is_rejected(
    bench: ServedBench, false_fields: dict[str, object], status: int, message: str
) -> None:
    """Status -1 tells the client that the error is permanent, and status 1 that it may retry."""
    bench.create(2)
    client = bench.client(1)
    client.ask()
    answer = client.upload("1_0_0", output("an output of some length"), **false_fields)

    assert f"<status>{status}</status>" in answer and message in answer
    assert set(bench.uploads.incoming.names()) <= {"1_0_0_r0"}
    client.finish("1_0_0", output(1))
    client.ask(seconds=0)
    assert bench.states() == [(OVER, "SUCCESS")]


def test_lowered_output_limit_applies_to_sent_instances(
    bench: ServedBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Status -1 is BOINC's permanent error, after which the client stops retrying."""
    bench.create()
    client = bench.client(1)
    client.ask()
    monkeypatch.setattr(served_bench, "MAX_OUTPUT", 1000)
    bench.reopen()
    assert "<status>-1</status>" in client.upload("1_0_0", b"x" * 1001)
    assert "<status>0</status>" in client.upload("1_0_0", b"x" * 1000)


def test_reported_output_cannot_be_overwritten(bench: ServedBench) -> None:
    """The client reports the output in the middle of its upload, and then sends more bytes."""
    bench.create()
    client = bench.client(1)
    client.ask()
    post = client.post
    whole = output(1)
    answers = list[bytes]()

    async def pieces(body: bytes) -> AsyncIterator[bytes]:
        yield body.removesuffix(b"more")
        client.reports.append(Report("1_0_0", output=whole))
        client.post = post
        client.ask(seconds=0)
        yield b"more"

    def upload(address: str, body: bytes) -> bytes:
        answers.append(asyncio.run(answer_upload(bench.uploads, pieces(body))))
        return answers[0]

    client.post = upload
    client.upload("1_0_0", whole + b"more")
    assert (bench.path / "new/1_0.out").read_bytes() == whole
    assert b"<status>1</status>" in answers[0]


def test_upload_for_unsent_instance_is_rejected(bench: ServedBench) -> None:
    bench.create()
    client = bench.client(1)
    client.tasks = {"1_0_0": _first_task(client)}

    assert "not expected" in client.upload("1_0_0", output(1))
    assert bench.uploads.incoming.names() == []


# ---------------------------------------------------------------- hostile clients


def test_an_unknown_key_gets_nothing(bench: ServedBench) -> None:
    bench.create()
    stranger = FakeClient("0" * 32, bench.post)
    stranger.reports.append(Report("1_0_0", 1, 3))

    answer = stranger.ask()
    assert "Invalid or missing account key" in answer
    assert "command that pyboinc serve prints" in answer
    assert (stranger.tasks, stranger.hostid, bench.project.registry.hosts) == ({}, 0, {})


def test_report_of_another_hosts_result_is_ignored(bench: ServedBench) -> None:
    bench.create(2)
    honest = bench.client(1)
    liar = bench.client(2)
    honest.ask()
    liar.ask()
    liar.reports = [Report("1_0_0", 1, 3), Report("1_0_0", output=b"x")]
    liar.tasks["1_0_0"] = honest.tasks["1_0_0"]

    assert names_in_reply(liar.ask(seconds=0), "result_ack") == ["1_0_0", "1_0_0"]
    assert bench.states() == [(IN_PROGRESS, "INIT")]
    honest.finish("1_0_0", output(1))
    honest.ask(seconds=0)
    assert bench.states() == [(OVER, "SUCCESS")]


@pytest.mark.parametrize(
    "name",
    [
        "",
        "x",
        "1_0",
        "1_9_0",
        "1_0_9",
        "2_0_0",
        "../1_0_0",
        "1_0_0\n",
        "1_0_-1",
        "1_0_0_0",
        "9" * 300,
    ],
)
def test_unknown_result_is_acknowledged_and_aborted(bench: ServedBench, name: str) -> None:
    bench.create()
    client = bench.client(1)
    client.reports = [Report(name, output=b"x")]
    client.tasks = {"1_7_0": _first_task(client)}
    answer = client.ask()

    assert answer.count("<result_ack>") == 1 and names_in_reply(answer, "result_abort") == ["1_7_0"]
    assert b"not expected" in bench.uploads._reserve_or_reply(f"{name}_r0", 1)
    secret = bench.project.transfer_secret.input_token(f"{name}.in")
    assert (bench.project.find_input(f"{name}.in", secret) is not None) == (name == "1_0")


def test_host_id_of_another_account_gives_no_access(bench: ServedBench) -> None:
    bench.create()
    honest = bench.client(1)
    liar = bench.client(0, hostid=1, seqno=50)
    honest.ask()
    liar.ask()

    assert (liar.hostid, liar.tasks) == (2, {})
    assert bench.states() == [(IN_PROGRESS, "INIT")]


# ---------------------------------------------------------------- comparison with emulated hosts


def _comparable_rows(jobs: BatchJobs) -> list[object]:
    """Return the rows of all jobs and instances, without their hosts, times and file names."""
    rows: list[object] = []
    for job_id in (1 << 40 | n for n in range(jobs.tally.total)):  # the IDs of batch 1's jobs
        (job,) = jobs.store.load_jobs([job_id])
        workunit = job.workunit
        rows.append((workunit.canonical_instance, workunit.error_mask, workunit.assimilate_state))
        for result in job.results:
            states = result.server_state, result.outcome, result.client_state, result.validate_state
            rows.append((*states, result.exit_status, result.output, result.file_delete_state))
    return rows


EVENTS = (
    ("answer", 0, 1),
    ("fail", 1, 1),
    ("answer", 2, 5),
    ("answer", 2, 6),
    ("vanish", 3, 0),
    ("send", 4, 0),
    ("fail", 1, 11),
    ("answer", 1, 1),
    ("answer", 2, 6),
    ("answer", 3, 1),
    ("cancel", 4, 0),
)
"""The history of five jobs, as (event, job, output or exit status).

Job 0 succeeds, job 1 fails twice first, job 2 has disagreeing outputs, job 3 misses its deadline,
and job 4 is cancelled.  Retries come after every job has been sent once.
"""


def _limits(sequence: int) -> dict[str, int]:
    return {"quorum": 2} if sequence == 2 else {"max_errors": 3}


def test_clients_and_emulated_hosts_produce_same_rows(tmp_path: Path) -> None:
    (tmp_path / "emulated").mkdir()
    emulated = Bench(tmp_path / "emulated")
    served = ServedBench(tmp_path / "served")
    for sequence in range(5):
        limits = Limits(**{"fpops": 1e9, **_limits(sequence)})
        for jobs, slave in ((emulated.jobs, "s.py"), (served.jobs, "app_slave.py")):
            size = len(INPUT), checksum(INPUT)
            call = SpooledCall(sequence, slave, served.bundle, 1, {}, 0, *size)
            jobs.create_job(call, limits)
            jobs.commit()
    _play_events_on_emulated_hosts(emulated)
    _play_events_on_clients(served)

    assert _comparable_rows(served.jobs) == _comparable_rows(emulated.jobs)
    served.check()
    for bench_to_close in (emulated, served):
        bench_to_close.jobs.store.close()


def _play_events_on_emulated_hosts(bench: Bench) -> None:
    hosts = 0
    for event, sequence, value in EVENTS:
        if event == "cancel":
            bench.jobs.cancel()
            bench.jobs.commit()
            continue
        hosts += 1
        job, instance = bench.send(f"host-{hosts}")
        assert job.details.sequence == sequence
        if event == "answer":
            bench.answer(job, instance, value)
        elif event == "fail":
            bench.jobs.report(job.workunit.id, ProjectReport.error(instance, value))
        elif event == "vanish":
            bench.jobs.expire(job.workunit.id, instance)
        bench.jobs.commit()


def _play_events_on_clients(bench: ServedBench) -> None:
    busy_client = bench.client()
    for number, (event, sequence, value) in enumerate(EVENTS):
        if event == "cancel":
            bench.jobs.cancel()
            bench.jobs.commit()
            busy_client.ask(seconds=0)  # it is told to abort its task
            busy_client.ask(seconds=0)  # it reports the abort
            continue
        client = bench.client(0, cpid=f"{number:032x}")
        client.ask()
        (name,) = client.tasks
        assert name.startswith(f"1_{sequence}_")
        if event == "answer":
            bench.jobs._clock_offset += 1000  # long jobs, so that a host gets only one at a time
            client.finish(name, output(value), elapsed=1e9)
        elif event == "fail":
            client.fail(name, status=value)
        elif event == "vanish":
            bench.pass_deadlines()
        elif event == "send":
            busy_client = client
        if client.reports:
            client.ask(seconds=0)


def test_output_that_is_too_large_to_upload_is_explained_at_once(bench: ServedBench) -> None:
    bench.create()
    client = bench.client(1)
    client.ask()
    message = "<message>upload failure: -131 (file size too big)</message>"
    client.reports.append(Report("1_0_0", state=7, message=message))
    client.ask(seconds=0)
    (error,) = bench.jobs.first_errors
    assert error.startswith("1_0_0: the output is larger than the project allows")


@pytest.mark.parametrize(
    ("limits", "room"), [({}, MAX_OUTPUT), ({"disk": 400}, 100), ({"quorum": 2}, 0)]
)
def test_slave_has_room_for_undeclared_files_unless_hosts_must_agree(
    bench: ServedBench, limits: dict[str, int], room: int
) -> None:
    bench.create(**limits)
    offers = re.findall("<open_name>pyboinc_file_room_([0-9]+)<", bench.client().ask())
    assert offers == ([str(room)] if room else [])
