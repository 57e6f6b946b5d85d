"""Tests what a task tells its server while it runs.  The tests act as the BOINC client."""

import os
import zlib
from base64 import b64decode, b64encode

import pytest
from job_hosts.clients import Client

from pyboinc.errors import SlaveError
from pyboinc.jobs.backend_api.statuses import CallStatus
from pyboinc.slave import current_call, inline_input, stdout
from pyboinc.slave.boinc_api import EXIT_MEMORY_EXCEEDED, Task
from pyboinc.slave.status_reports import INTERVAL_FILE_PREFIX, MAX_PRINTED_BYTES


@pytest.fixture
def client(tmp_path):
    client = Client(tmp_path)
    client.tell(project_dir=client.project, result_name="pyb_1_0_0")
    client.give(f"{INTERVAL_FILE_PREFIX}5", b"")
    yield client
    client.close()


def report_of(task, client):
    """Return the lines of the report that *task* sends now; None if it sends none."""
    task.status_reporter.send()
    if client.receive("trickle_up") is None:
        return None
    _, progress, call, printed = (client.slot / "trickle_up.xml").read_text().split("\n")
    return progress, CallStatus.parse(call), b64decode(printed)


def test_report_is_sent_only_when_something_has_changed(client):
    task = Task(str(client.slot))
    assert report_of(task, client) is None
    task.report_progress(0.25)
    (client.slot / "stderr.txt").write_text("step 1\n")
    current_call.CurrentCall(task.slot, 1).begin(0, False)
    assert report_of(task, client) == ("0.250000 0.000000000", CallStatus(0, 1), b"step 1\n")
    assert report_of(task, client) is None


def test_report_has_the_last_whole_lines_of_endless_output(client):
    with open(client.slot / "stderr.txt", "wb") as stderr:
        raw = stdout.ToStderr(stderr.fileno(), str(client.slot / stdout.TAIL_FILE))
        for step in range(20_000):
            raw.write(b"step %-94d\n" % step)
    *_, printed = report_of(Task(str(client.slot)), client)
    assert printed.split()[::2] == [b"step"] * (MAX_PRINTED_BYTES // 100 - 1)
    assert printed.split()[-1] == b"19999"
    assert (client.slot / stdout.TAIL_FILE).stat().st_size <= 2 * stdout.TAIL_BYTES


def test_report_does_not_replace_a_message_of_the_job(client):
    task = Task(str(client.slot))
    task.report_progress(0.5)
    (client.slot / "trickle_up.xml").write_text("the job's own")
    task.report_trickle_up()
    task.status_reporter.send()
    assert (client.slot / "trickle_up.xml").read_text() == "the job's own"


def test_undelivered_messages_are_counted_by_task(client):
    for name in ("pyb_1_0_0_17.xml.sent", "pyb_1_0_01_17.xml"):
        (client.project / f"trickle_up_{name}").touch()
    task = Task(str(client.slot))
    assert task.count_undelivered_trickles("pyb_1_0_0") == 1
    assert task.count_undelivered_trickles() == 2


def test_no_call_is_blamed_once_the_calls_have_ended(tmp_path):
    current = current_call.CurrentCall(str(tmp_path), 5)
    current.begin(3, True)
    assert CallStatus.parse(current_call.read(str(tmp_path)))[:3] == (3, 5, True)
    current.close()
    assert current_call.read(str(tmp_path)) == ""


@pytest.mark.parametrize(
    ("status", "call_count", "blamed"),
    [(-11, 5, (3, 5)), (3, 5, (3, 5)), (-11, 1, None), (EXIT_MEMORY_EXCEEDED, 5, None)],
)
def test_crashing_call_is_named_in_stderr_if_the_server_takes_no_reports(
    client, capfd, status, call_count, blamed
):
    (client.slot / f"{INTERVAL_FILE_PREFIX}5").unlink()
    current_call.CurrentCall(str(client.slot), call_count).begin(min(3, call_count - 1), False)
    Task(str(client.slot)).report_exit(status)
    assert CallStatus.at_crash(capfd.readouterr().err) == (blamed and CallStatus(*blamed))


@pytest.mark.parametrize(
    "data", [b"not zlib", zlib.compress(bytes(10**6)), zlib.compress(b"a")[:-3]], ids=len
)
def test_invalid_inline_input_is_refused(tmp_path, monkeypatch, data):
    monkeypatch.setenv(inline_input.VARIABLE, f"input={b64encode(data).decode()}")
    with pytest.raises(SlaveError, match="damaged or too large"):
        inline_input.write_into(str(tmp_path))
    assert inline_input.VARIABLE not in os.environ
