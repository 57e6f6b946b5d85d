"""Tests that trickle messages, which running slaves send, are stored and shown to the user.

``bench`` is a served project in this process.  ``client.ask()`` makes one scheduler request from a
fake BOINC client, and sends ``client.trickles``, which maps times to (instance name, text).  With
``seconds=0`` it asks for no work.  The *variety* of a trickle is BOINC's label for its kind.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest.mock import MagicMock

import pytest
from job_hosts.clients import Client
from servers.served_bench import ServedBench, checked_bench

from pyboinc import slave
from pyboinc.errors import SlaveError
from pyboinc.server.batch_database import trickles
from pyboinc.server.web.page_jobs import JobQueries
from pyboinc.slave.boinc_api import Task


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[ServedBench]:
    """A served project with accounts for two clients; its consistency is checked at the end."""
    yield from checked_bench(tmp_path, clients=2)


def shown_trickles(bench: ServedBench, sequence: int = 0) -> list[tuple[int, float, str]]:
    """Return (instance, time, text) for each trickle on the web page of a job."""
    job = JobQueries(bench.path, 1).describe_job(sequence)
    assert job is not None
    return [
        (instance["instance"], trickle["time"], trickle["text"])
        for instance in job["instances"]
        for trickle in instance["trickles"]
    ]


def test_trickle_is_stored_before_acknowledgement(bench: ServedBench) -> None:
    bench.create()
    client = bench.client(1)
    client.ask()
    client.trickles = {
        100: ("1_0_0", "<variety>v</variety>\nhalf &lt; way"),
        200: ("1_0_0", "more"),
    }
    request = client.request(seconds=0)
    assert "<message_ack/>" in client.ask(seconds=0)
    bench.post("cgi", request)  # the same trickles again, which must not be stored twice
    assert "<message_ack/>" not in client.ask(seconds=0)
    bench.reopen()

    assert shown_trickles(bench) == [(0, 100, "half < way"), (0, 200, "more")]
    # 1 << 40 is the ID of job 0 of batch 1.
    assert trickles.load_for_job(bench.jobs.store, 1 << 40)[0].variety == "v"


def test_trickle_for_instance_that_the_host_lacks_is_dropped(bench: ServedBench) -> None:
    bench.create(2)
    client = bench.client(1)
    stranger = bench.client(2)
    client.ask()
    for name in ("1_0_0", "1_1_0", "1_7_0", "2_0_0", "../x", ""):
        stranger.trickles = {100: (name, "a lie")}
        assert "<message_ack/>" in stranger.ask(seconds=0)
    bench.reopen()

    assert shown_trickles(bench) == [] and shown_trickles(bench, 1) == []


def test_only_latest_trickles_are_kept(bench: ServedBench) -> None:
    bench.create()
    client = bench.client(1)
    client.ask()
    for start in (0, 1000):
        client.trickles = {start + n: ("1_0_0", "x" * 10_000) for n in range(200)}
        client.ask(seconds=0)

    stored = shown_trickles(bench)
    assert [time for _, time, _ in stored] == [1180 + n for n in range(trickles.MAX_TRICKLES)]
    assert {len(text) for _, _, text in stored} == {slave.MAX_TRICKLE_BYTES}


def test_status_shows_sanitized_trickle() -> None:
    from pyboinc.backends import Counts
    from pyboinc.cli.status import BatchStatus, describe

    trickle = ("1_7_0", 100.0, "step 3\n\x1b[31m of 9")
    counts = Counts(9, 9, 0, 0, 0, 0)
    status = BatchStatus(counts, 0, 0, True, True, 99, trickle)
    lines = describe(status, MagicMock(record=MagicMock(limits={})), now=112.0).splitlines()
    assert lines[-1] == "  1_7_0 said 12 s ago: step 3 \\x1b[31m of 9"


def test_trickle_is_xml_escaped_for_client(tmp_path: Path) -> None:
    """A BOINC client copies the text into its request without escaping it."""
    client = Client(tmp_path)
    try:
        task = Task(str(client.slot))
        instance = slave.ClientInstance(str(client.slot), slave.ModuleRegistry([]), task)
        instance.send_trickle_up("</msg_from_host> & \udcff")
        written = (client.slot / "trickle_up.xml").read_text()
        assert written == "<variety>pyboinc</variety>\n&lt;/msg_from_host&gt; &amp; ?"
        assert client.receive("trickle_up") == "<have_new_trickle_up/>\n"
        with pytest.raises(SlaveError, match="8193 bytes; the limit is 8192"):
            instance.send_trickle_up("x" * 8193)
    finally:
        client.close()


@pytest.mark.parametrize(
    ("written", "variety", "text"),
    [
        ("", "", ""),
        ("plain", "", "plain"),
        ("<variety>v</variety>", "v", ""),
        ("<variety>v</variety>\n<a>1</a>", "v", "<a>1</a>"),
        ("<variety>never closed", "", "<variety>never closed"),
    ],
)
def test_any_trickle_file_is_parsed(written: str, variety: str, text: str) -> None:
    assert trickles.parse(0, 1.0, written) == (0, 1.0, variety, text)


def test_missing_or_invalid_trickle_file_is_ignored(tmp_path: Path) -> None:
    assert trickles.read_from_slot(str(tmp_path), 0) is None
    (tmp_path / "trickle_up.xml").mkdir()
    assert trickles.read_from_slot(str(tmp_path), 0) is None
    (tmp_path / "trickle_up.xml").rmdir()
    (tmp_path / "trickle_up.xml").write_bytes(b"x" * 100_000)
    assert trickles.read_from_slot(str(tmp_path), 0) is None
