"""Tests when a task seals its output, which lets the server accept it before the client's report.

The tests act as the BOINC client.  ``test_slave_crashes.py`` has the cases with whole processes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from job_hosts.clients import Client

from pyboinc.slave.boinc_api import EXIT_ABORTED, Task
from pyboinc.slave.seal import MAX_SEALED_BYTES, MAX_STDERR_BYTES, SEALED_OUTPUT, Seal


@pytest.fixture
def client(tmp_path: Path) -> Iterator[Client]:
    """A client whose task has written an output."""
    client = Client(tmp_path)
    client.give("out", b"an output")
    client.give(SEALED_OUTPUT, None)
    (client.slot / "stderr.txt").write_bytes(b"start" + b"." * MAX_STDERR_BYTES + b"end")
    yield client
    client.close()


def uploads(client: Client) -> dict[str, bytes]:
    return {path.name[len("pyb_1_0_") :]: path.read_bytes() for path in client.project.iterdir()}


def test_seal_has_what_a_report_would_bring(client: Client) -> None:
    client.tell(starting_elapsed_time=1000, wu_cpu_time=500)
    Task(str(client.slot)).finish_successfully()
    ((name, data),) = uploads(client).items()
    seal = Seal.at_end_of(data)
    assert (name, data[: -len(seal)]) == (SEALED_OUTPUT, b"an output")
    assert (len(seal.stderr), seal.stderr[-4:]) == (MAX_STDERR_BYTES, b".end")
    assert seal.elapsed >= 1000 and seal.cpu_seconds >= 500
    assert (client.slot / "boinc_finish_called").exists()


OBSTACLES: dict[str, Callable[[Client, Task], object]] = {
    "the server offers no such file": lambda client, _: (client.slot / SEALED_OUTPUT).unlink(),
    "an order to abort is unread": lambda client, _: client.send("<abort/>"),
    "the task will be restarted": lambda client, _: client.send("<quit/>"),
    "a trickle may be on its way": lambda _, task: task.report_trickle_up(),
    "another process has sent it": lambda client, _: Task(str(client.slot)).report_trickle_up(),
    "the output is large": lambda client, _: client.give("out", bytes(MAX_SEALED_BYTES)),
    "a file can't be read": lambda client, _: (client.slot / "stderr.txt").unlink(),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_output_waits_for_the_report(client: Client, obstacle: str) -> None:
    task = Task(str(client.slot))
    OBSTACLES[obstacle](client, task)
    task.finish_successfully()
    assert list(uploads(client)) == ["out"]


@pytest.mark.parametrize("can_ask", [True, False])
def test_upload_is_requested_after_a_clean_exit(client: Client, can_ask: bool) -> None:
    task = Task(str(client.slot))
    assert (task.report_exit(0), client.receive("trickle_up")) == (0, None), "as after <quit/>"
    task.finish_successfully()
    request = client.slot / "boinc_ufr_sealed_out"
    if not can_ask:
        request.mkdir()
    assert task.report_exit(0) == 0
    message = "<have_new_upload_file/>\n" if can_ask else None
    assert (request.is_file(), client.receive("trickle_up")) == (can_ask, message)


@pytest.mark.parametrize(("status", "reported"), [(1, 0), (EXIT_ABORTED, EXIT_ABORTED)])
def test_failure_after_sealing_takes_the_output_back(
    client: Client, status: int, reported: int
) -> None:
    """Another thread may crash the process just before it exits."""
    task = Task(str(client.slot))
    task.finish_successfully()
    assert (task.report_exit(status), uploads(client)) == (reported, {})


@pytest.mark.parametrize(
    "data",
    [b"", b"x" * 100, Seal(b"stderr", 1, 1).to_bytes()[1:], Seal(bytes(70_000), 1, 1).to_bytes()],
    ids=["empty", "no footer", "cut off", "too much stderr"],
)
def test_other_data_have_no_seal(data: bytes) -> None:
    assert Seal.at_end_of(data) is None
