"""Tests that the scheduler's state survives kills, restarts, and replayed or fuzzed requests.

The quick tests are in ``test_scheduler_rpc.py``.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from servers.served_bench import ServedBench, checked_bench, finish_one_job, output

from pyboinc.errors import RejectedRequest
from pyboinc.server.batch import reruns


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[ServedBench]:
    """A served project with three accounts; its consistency is checked at the end."""
    yield from checked_bench(tmp_path, clients=2)


OVER = "OVER"


# ---------------------------------------------------------------- a job's life


def test_failure_before_cancel_or_slave_change_bars_no_host(bench: ServedBench) -> None:
    bench.create(3, max_errors=1)
    first = bench.client(1, cpus=3)
    second = bench.client(2)
    first.ask()
    first.fail("1_2_0")
    first.ask(seconds=0)
    bench.change_slave()
    second.ask()  # it gets a job, and will want more
    first.ask()
    first.ask()
    assert sorted(first.tasks) == ["1_1_1", "1_2_1"], "one was withdrawn, and one failed"

    first.fail("1_2_1")
    first.ask(seconds=0)
    assert bench.states(2)[-1] == ("UNSENT", "INIT"), "the new slave may fail as often"
    bench.jobs.cancel()
    bench.jobs.commit()
    reruns.reissue(bench.jobs, [0, 1, 2])
    bench.jobs.commit()
    second.ask()
    first.tasks.clear()
    first.ask()
    assert sorted(first.tasks) == ["1_0_2", "1_1_2", "1_2_3"]


def test_results_per_reply_and_host_are_limited(bench: ServedBench) -> None:
    """A reply has at most 50 jobs, and a host gets at most about half of the remaining ones."""
    client = bench.client(0, cpus=8)
    finish_one_job(bench, client, elapsed=0.2)
    bench.create(200)
    counts = []
    for _ in range(3):
        client.ask()
        counts.append(len(client.tasks))
    assert counts == [50, 83, 83]


# ---------------------------------------------------------------- kills of the server


def test_kill_before_commit_rolls_back_request(bench: ServedBench) -> None:
    bench.create(2)
    client = bench.client(1, cpus=2)
    lost = client.request()
    bench.scheduler.answer(_parse(lost))
    bench.reopen()
    client.ask()
    assert sorted(client.tasks) == ["1_0_0", "1_1_0"]

    client.finish("1_0_0", output(1))
    # The output is moved into upload/, but the server is killed before the commit.
    bench.scheduler.answer(_parse(client.request()))
    bench.reopen()
    client.ask()
    assert bench.states() == [(OVER, "SUCCESS")]
    assert (bench.path / "new/1_0.out").read_bytes() == output(1)


def test_state_survives_restart(bench: ServedBench) -> None:
    bench.create(2)
    client = bench.client(1)
    client.ask()
    before = bench.keys, bench.project.identity.url, bench.project.catalogue.code_sign_key.public
    bench.reopen()

    assert (
        bench.keys,
        bench.project.identity.url,
        bench.project.catalogue.code_sign_key.public,
    ) == before
    assert "<hostid>" not in client.ask(seconds=0)
    client.finish("1_0_0", output(1))
    client.ask(seconds=0)
    assert bench.states() == [(OVER, "SUCCESS")]
    assert len(client.post("cgi", client.request())) > 0


def _parse(body: bytes) -> object:
    from pyboinc.server.scheduler.protocol.scheduler_request import parse_request

    return parse_request(body)


# ---------------------------------------------------------------- hostile clients


def test_replayed_requests_lose_and_duplicate_no_job(bench: ServedBench, seed: int) -> None:
    """Old requests are sent again at random.  "cgi" is the scheduler's address."""
    rng = random.Random(seed)
    bench.create(12)
    clients = [bench.client(n, cpus=4) for n in (1, 2)]
    requests: list[bytes] = []
    for turn in range(60):
        client = rng.choice(clients)
        requests.append(client.request())
        client.ask()
        for _ in range(rng.randrange(3)):
            bench.post("cgi", rng.choice(requests))
        for name in list(client.tasks)[: rng.randrange(3)]:
            if any(report.name == name for report in client.reports):
                continue
            if rng.random() < 0.2:
                client.fail(name)
            else:
                client.finish(name, output(turn))
        if rng.random() < 0.1:
            bench.reopen()
        bench.check()
    for _ in range(20):
        for client in clients:
            client.ask()
            for name in list(client.tasks):
                if all(report.name != name for report in client.reports):
                    client.finish(name, output(0))
    assert bench.jobs.tally.done + bench.jobs.tally.failed == 12


def test_fuzzed_requests_and_uploads_keep_rows_consistent(bench: ServedBench, seed: int) -> None:
    rng = random.Random(seed)
    bench.create(5)
    client = bench.client(1, cpus=5)
    client.ask()
    client.finish("1_0_0", output(0))
    client.fail("1_1_0")
    task = client.tasks["1_2_0"]
    upload = (
        f"<data_server_request>\n<file_upload>\n<file_info>\n<name>{task.output}</name>\n"
        f"<xml_signature>\n{task.signature}</xml_signature>\n<max_nbytes>{task.max_nbytes}"
        "</max_nbytes>\n</file_info>\n<nbytes>4</nbytes>\n<offset>0</offset>\n<data>\nabcd"
    ).encode()
    valid = {"cgi": client.request(), "file_upload_handler": upload}
    for _ in range(int(os.environ.get("PYBOINC_TEST_FUZZ", "200"))):
        address = rng.choice(list(valid))
        body = bytearray(valid[address])
        for _ in range(rng.randrange(1, 6)):
            _mutate(rng, body)
        try:
            answer = bench.post(address, bytes(body))
        except RejectedRequest:
            continue
        assert b"_reply>" in answer
    bench.check()


def _mutate(rng: random.Random, body: bytearray) -> None:
    start = rng.randrange(len(body) or 1)
    stop = min(len(body), start + rng.randrange(40))
    match rng.randrange(5):
        case 0:
            body[start:stop] = rng.randbytes(rng.randrange(20))
        case 1:
            body[start:stop] = b""
        case 2:
            body[start:start] = body[start:stop] * rng.randrange(1, 5)
        case 3:
            body[start:start] = rng.choice(
                [b"<name>1_0_0</name>", b"]]>", b"<![CDATA[", b"</result>", b"-1", b"99999999999"]
            )
        case _:
            other = rng.randrange(len(body) or 1)
            body[start:stop], body[other : other + 9] = body[other : other + 9], body[start:stop]
