"""Tests what a served project makes of status reports, trickled outputs and requests to stop."""

from base64 import b64encode

import pytest
from job_hosts.fake_client import element_text
from servers import served_bench
from servers.served_bench import INPUT, ServedBench, output

from pyboinc.jobs.backend_api.statuses import InstanceStatus
from pyboinc.server.batch_database import running_progress, trickles
from pyboinc.server.batch_database.attempts_from_rows import live_attempts_of
from pyboinc.slave import inline_input
from pyboinc.slave.seal import MAX_SEALED_BYTES, Seal
from pyboinc.slave.status_reports import MAX_PRINTED_BYTES, OUTPUT_VARIETY, STATUS_VARIETY

TASK = "1_0_0"
LINUX = "x86_64-pc-linux-gnu"
SEALED = output(49) + Seal(b"", 2.5, 1.5).to_bytes()


@pytest.fixture
def bench(tmp_path, monkeypatch):
    monkeypatch.setattr(served_bench, "MAX_OUTPUT", MAX_SEALED_BYTES)
    bench = ServedBench(tmp_path, clients=1)
    bench.create()
    return bench


@pytest.fixture
def client(bench):
    client = bench.client()
    client.ask()
    return client


def send(client, variety, *lines):
    client.trickles[1] = TASK, "\n".join([f"<variety>{variety}</variety>", *lines])
    return client.ask(seconds=0)


def stored(bench):
    bench.work.review()
    bench.jobs.commit()
    store = bench.jobs.store
    printed = live_attempts_of(store.find_job("1_0"), "")[0].stderr
    return printed, running_progress.instance_statuses(store, 1, "")


def test_report_is_stored_and_counted_but_is_no_message_of_the_job(bench, client):
    reply = send(client, STATUS_VARIETY, "0.25 0.01", "3 20 0 1.5 4.6", b64encode(b"a\n").decode())
    assert "<message_ack/>" in reply
    assert stored(bench) == ("a\n", [InstanceStatus(0, 0, False, 0.25, "3 20 0 1.5 4.6")])
    assert (bench.counts().partial, bench.counts().pace) == (0.25, 0.01)
    assert trickles.latest_of_batch(bench.jobs.store, 1) is None


@pytest.mark.parametrize(
    "lines",
    [(), ("nan 1", "20 20 0 1 1"), ("2", "0 2 0 inf inf"), ("x", "0 2"), ("0.5", "0 1 0 0 0", "A")],
)
def test_invalid_report_is_ignored(bench, client, lines):
    send(client, STATUS_VARIETY, *lines)
    assert stored(bench) == ("", [])


def test_printed_text_is_limited(bench, client):
    send(client, STATUS_VARIETY, "", "", b64encode(b"x" * 30_000).decode())
    assert stored(bench)[0] == "x" * MAX_PRINTED_BYTES


def test_failed_instance_keeps_its_last_call(bench, client):
    client.fail(TASK)
    send(client, STATUS_VARIETY, "", "3 20 0 1 4")
    assert stored(bench)[1] == [InstanceStatus(0, 0, True, 0.0, "3 20 0 1 4")]


def test_trickled_output_is_delivered_without_its_upload(bench, client):
    send(client, OUTPUT_VARIETY, b64encode(SEALED).decode())
    assert [path.read_bytes() for path in (bench.path / "new").iterdir()] == [output(49)]
    assert "<status>0</status>" in client.upload_sealed(TASK, SEALED)
    assert (bench.states(), bench.uploads.incoming.names()) == ([("OVER", "SUCCESS")], [])


@pytest.mark.parametrize("text", ["A", b64encode(output(49)).decode()])
def test_trickled_output_without_a_seal_leaves_the_task_running(bench, client, text):
    send(client, OUTPUT_VARIETY, text)
    assert bench.states() == [("IN_PROGRESS", "INIT")]


def test_another_host_of_the_account_cannot_speak_for_a_task(bench, client):
    other = bench.client(cpid="f" * 32)
    send(other, STATUS_VARIETY, "0.5", "")
    send(other, OUTPUT_VARIETY, b64encode(SEALED).decode())
    assert (stored(bench), bench.states()) == (("", []), [("IN_PROGRESS", "INIT")])


def test_request_to_stop_is_sent_once(bench, client):
    bench.jobs.unsent_stops.add(TASK)
    assert element_text(client.ask(), "result_name") == TASK
    assert "trickle_down" not in client.ask()


def test_stock_client_gets_a_small_input_in_the_command_line(bench, tmp_path, monkeypatch):
    reply = bench.client(cpus=4).ask()
    assert "1_0.in" not in reply
    monkeypatch.setenv(inline_input.VARIABLE, element_text(reply, "command_line"))
    inline_input.write_into(str(tmp_path))
    assert (tmp_path / "in").read_bytes() == INPUT


@pytest.mark.parametrize(
    ("account", "cores", "platforms"),
    [(1, 4, [LINUX]), (0, 2, [LINUX]), (0, 4, [LINUX, "pyboinc-glibc-2.31"])],
    ids=["managed", "small", "lent"],
)
def test_client_with_a_transfer_for_each_core_downloads_its_input(bench, account, cores, platforms):
    reply = bench.client(account, cpus=cores, platforms=platforms).ask()
    assert "1_0.in" in reply and "command_line" not in reply


@pytest.mark.parametrize(
    ("cores", "request_seconds", "interval"),
    [(4, 5, 5), (4, 20, 20), (1_000, 5, 20), (8_000, 5, 45)],
)
def test_interval_grows_with_the_cores(bench, cores, request_seconds, interval):
    bench.client(cpus=cores).ask(seconds=0)
    assert bench.project.statuses.interval(request_seconds) == interval
