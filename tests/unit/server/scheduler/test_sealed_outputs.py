"""Tests that a sealed output ends its task at the upload, and that no other output does.

``bench`` is a served project in this process, and ``client.ask()`` makes one scheduler request.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from job_hosts.fake_client import FakeClient, Report
from servers import served_bench
from servers.served_bench import ServedBench, output

from pyboinc.slave.seal import MAX_SEALED_BYTES, Seal

TASK = "1_0_0"
SEALED = output(49) + Seal("café\n".encode(), 2.5, 1.5).to_bytes()


@pytest.fixture
def bench(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ServedBench:
    monkeypatch.setattr(served_bench, "MAX_OUTPUT", MAX_SEALED_BYTES)
    return ServedBench(tmp_path)


def client_with_task(bench: ServedBench, **limits: int) -> FakeClient:
    bench.create(1, **limits)
    client = bench.client()
    client.ask()
    return client


def delivered(bench: ServedBench) -> list[bytes]:
    return [path.read_bytes() for path in (bench.path / "new").iterdir()]


def test_output_is_delivered_before_the_report(bench: ServedBench) -> None:
    client = client_with_task(bench)
    assert "<status>0</status>" in client.upload_sealed(TASK, SEALED)
    assert (delivered(bench), bench.work.run_times()) == ([output(49)], {})
    bench.reopen()
    execution = bench.jobs.store.find_job("1_0").executions[0]
    assert (execution.elapsed, execution.stderr) == (2.5, "café\n")
    assert execution.measurements == '{"cpu_seconds": 1.5}'

    assert "result_abort" not in client.ask(), "the client has not yet seen its upload end"
    assert "<status>0</status>" in client.upload_sealed(TASK, SEALED)
    client.reports.append(Report(TASK, output=SEALED, suffix="_r1"))
    client.ask()
    assert (client.tasks, bench.uploads.incoming.names()) == ({}, [])
    assert bench.states() == [("OVER", "SUCCESS")]
    bench.check()


def test_ordinary_output_of_a_failed_task_is_never_accepted(bench: ServedBench) -> None:
    """This holds even if the output happens to end like a sealed one."""
    client = client_with_task(bench)
    client.upload(TASK, SEALED)
    assert bench.states() == [("IN_PROGRESS", "INIT")]
    client.fail(TASK)
    client.ask(seconds=0)
    assert (bench.states()[0], delivered(bench)) == (("OVER", "CLIENT_ERROR"), [])


def test_quorum_needs_another_host(bench: ServedBench) -> None:
    """The outputs agree, although their seals differ."""
    first = client_with_task(bench, quorum=2)
    first.upload_sealed(TASK, SEALED)
    assert delivered(bench) == []
    second = bench.client(cpid="2" * 32)
    second.ask()
    second.upload_sealed("1_0_1", output(49) + Seal(b"", 9, 9).to_bytes())
    assert delivered(bench) == [output(49)]


@pytest.mark.parametrize(("data", "outputs"), [(SEALED, [output(49)]), (SEALED[:-1], [])])
def test_upload_that_was_not_accepted_is_judged_at_the_report(
    bench: ServedBench, data: bytes, outputs: list[bytes]
) -> None:
    """An intact file is left waiting by a crash of the server or, as here, for lack of an MD5."""
    client = client_with_task(bench)
    client.upload_sealed(TASK, data, **({"md5_cksum": ""} if outputs else {}))
    assert bench.states() == [("IN_PROGRESS", "INIT")]
    bench.reopen()
    client.reports.append(Report(TASK, output=data, suffix="_r1"))
    client.ask(seconds=0)
    assert (bench.states()[0][0], delivered(bench)) == ("OVER", outputs)


def test_certificate_of_the_ordinary_output_does_not_permit_a_sealed_one(
    bench: ServedBench,
) -> None:
    client = client_with_task(bench)
    assert "invalid signature" in client.upload(TASK, SEALED, name=f"{TASK}_r1")


def test_vanished_upload_ends_no_task(bench: ServedBench) -> None:
    client_with_task(bench)
    bench.scheduler.record_sealed(f"{TASK}_r1", "0" * 32)
    assert bench.states() == [("IN_PROGRESS", "INIT")]


def test_no_seal_is_offered_below_its_size_limit(tmp_path: Path) -> None:
    """A sealed output could otherwise exceed the project's limit."""
    assert client_with_task(ServedBench(tmp_path)).tasks[TASK].sealed == {}
