"""Tests how a running slave (a *task*) reacts to its BOINC client's orders and death.

``Client`` is a fake BOINC client; its ``tell`` writes fields into ``init_data.xml``.  The process
state "T" means stopped, and "Z" means exited but not yet reaped.  An *orphan* is a task whose
client or parent process has died.

``Watcher.poll()`` handles the client's next order.  A task exits with status 0 if the client should
start it again later.  BOINC's other exit statuses are 194 (aborted), 197 (out of time) and 198 (out
of memory).
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from job_hosts.clients import Client
from job_hosts.computers import TIMEOUT

from pyboinc import codec
from pyboinc.slave import client_orders as slave_watcher
from pyboinc.slave import memory_use
from pyboinc.slave.boinc_api import Task
from pyboinc.slave.client_orders import Watcher
from pyboinc.system import posix_task
from pyboinc.system.task import task_system


@pytest.fixture
def client(tmp_path: Path) -> Iterator[Client]:
    client = Client(tmp_path)
    client.give("in", codec.encode(7))
    client.give("out", None)
    yield client
    client.close()


def test_an_orphan_writes_nothing(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    exit_statuses: list[int] = []

    def fake_exit(status: int) -> None:
        exit_statuses.append(status)
        raise SystemExit

    monkeypatch.setattr(os, "_exit", fake_exit)
    task = Task(str(client.slot))
    assert not task.is_orphan()
    monkeypatch.setattr(os, "getppid", lambda: 1)
    with pytest.raises(SystemExit):
        task.checkpoint(lambda: pytest.fail("written"))
    with pytest.raises(SystemExit):
        task.finish()
    assert exit_statuses == [0, 0]
    assert not (client.slot / "boinc_finish_called").exists()


def test_client_of_another_user_counts_as_alive(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``os.kill(pid, 0)`` raises PermissionError for a live process of another user."""

    def refuse(pid: int, number: int) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "kill", refuse)
    assert not Task(str(client.slot)).is_orphan()


# -- single polls, in this process


@pytest.fixture
def exit_statuses(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Replace ``os._exit``; return the list of the statuses that it is called with."""
    statuses: list[int] = []

    def fake_exit(status: int) -> None:
        statuses.append(status)
        raise SystemExit

    monkeypatch.setattr(os, "_exit", fake_exit)
    return statuses


def poll_until_exit(task: Task) -> None:
    with pytest.raises(SystemExit):
        Watcher(task).poll()


@pytest.mark.parametrize("order", ["<quit/>", "<abort/>"])
def test_quit_and_abort_wait_for_writes(
    client: Client, exit_statuses: list[int], order: str
) -> None:
    task = Task(str(client.slot))
    client.send(order)
    # A task holds this lock while it writes files.  Take it twice, because it must be reentrant.
    with task.critical, task.critical:
        thread = threading.Thread(target=poll_until_exit, args=[task])
        thread.start()
        thread.join(0.05)
        assert exit_statuses == []
    thread.join(TIMEOUT)
    assert exit_statuses == [0 if order == "<quit/>" else 194]


def test_finished_task_ignores_client_messages(client: Client, exit_statuses: list[int]) -> None:
    task = Task(str(client.slot))
    task.finish()
    client.send("<abort/>")
    thread = threading.Thread(target=poll_until_exit, args=[task])
    thread.start()
    thread.join(0.05)
    assert exit_statuses == [] and client.is_unread("process_control_request")
    # finish() took this lock for good.  Release it, so that the thread can end.
    task.critical.__exit__()
    thread.join(TIMEOUT)
    assert exit_statuses == [194]


def test_a_full_disk_does_not_keep_a_task_from_quitting(
    client: Client, exit_statuses: list[int]
) -> None:
    """The second checkpoint comes too soon to be written, so it is only attempted at quit."""
    client.tell(checkpoint_period=3600)
    task = Task(str(client.slot))
    task.checkpoint(lambda: None)

    def fail() -> None:
        raise OSError("full")

    task.checkpoint(fail)
    client.send("<quit/>")
    with pytest.raises(SystemExit):
        Watcher(task).poll()
    assert exit_statuses == [0]


def test_preferences_may_change_while_a_task_runs(client: Client) -> None:
    client.tell(checkpoint_period=3600)
    task = Task(str(client.slot))
    assert task.time_to_checkpoint()
    task.checkpoint(lambda: None)
    assert not task.time_to_checkpoint()
    client.tell(checkpoint_period=0)
    task.read_init_data()
    assert not task.time_to_checkpoint(), "BOINC's own API takes 0 for 300 s"
    client.tell(checkpoint_period=1e-6)
    client.send("<reread_app_info/>")
    Watcher(task).poll()
    assert task.time_to_checkpoint()
    (client.slot / "init_data.xml").unlink()
    client.send("<reread_app_info/>")
    Watcher(task).poll()
    assert task.init_data["wu_name"] == "pyb_1_0"


def test_poll_detects_orphan_and_exits(
    client: Client, exit_statuses: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The parent is checked only every ``REPORT_SECONDS``, so its first change goes unnoticed."""
    monkeypatch.setattr(slave_watcher, "REPORT_SECONDS", 3600.0)
    watcher = Watcher(Task(str(client.slot)))
    watcher.poll()
    assert exit_statuses == []
    monkeypatch.setattr(os, "getppid", lambda: 1)
    watcher.poll()
    assert exit_statuses == []
    monkeypatch.setattr(slave_watcher, "REPORT_SECONDS", 0.0)
    watcher = Watcher(Task(str(client.slot)))
    monkeypatch.setattr(os, "getppid", lambda: 2)
    with pytest.raises(SystemExit):
        watcher.poll()
    assert exit_statuses == [0]


@pytest.mark.parametrize(("due_in", "allowed"), [(1_000, 1_000), (-1_000, 86_400)])
def test_hung_task_exits_after_deadline(
    client: Client,
    exit_statuses: list[int],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    due_in: int,
    allowed: int,
) -> None:
    """A task that starts after its deadline gets one day, because the clock may be wrong."""
    scheduling = {"major_version": 7, "cpu_scheduling_period_minutes": 60}
    # A client announces a deadline that is at least 180 s early, and the task adds that back.
    client.tell(computation_deadline=time.time() + due_in - 180, work_buf_min_days=0, **scheduling)
    watcher = Watcher(Task(str(client.slot)))
    began = time.monotonic()
    monkeypatch.setattr(time, "monotonic", lambda: began + allowed - 100)
    watcher.poll()
    monkeypatch.setattr(time, "monotonic", lambda: began + allowed + 100)
    with pytest.raises(SystemExit):
        watcher.poll()
    monkeypatch.undo()
    assert exit_statuses == [197]
    assert capsys.readouterr().err == "deadline missed: the project no longer waits for this\n"


def test_poll_interval_backs_off(
    client: Client, monkeypatch: pytest.MonkeyPatch, exit_statuses: list[int]
) -> None:
    """A suspended task pauses, and polls for the order to resume after each pause, or *nap*.

    The first naps are short, because a client that limits its CPU use does so by suspending tasks
    only briefly.
    """
    naps: list[float] = []

    def nap(group: posix_task.PosixProcessGroup, seconds: float, *_: object) -> None:
        naps.append(seconds)
        if len(naps) == 31:
            client.send("<resume/>")

    monkeypatch.setattr(posix_task.PosixProcessGroup, "pause", nap)
    client.send("<suspend/>")
    Watcher(Task(str(client.slot))).poll()
    assert naps == [0.2] * 25 + [0.4, 0.8, 1.6, 1.6, 1.6, 1.6]
    assert exit_statuses == []


def test_new_preferences_reach_a_suspended_task(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    orders = iter(["<reread_app_info/>", "<resume/>"])
    monkeypatch.setattr(posix_task.PosixProcessGroup, "pause", lambda *_: client.send(next(orders)))
    task = Task(str(client.slot))
    before = task.init_data
    client.send("<suspend/>")
    Watcher(task).poll()
    assert task.init_data is not before


def test_forked_child_does_not_report_status(client: Client) -> None:
    task = Task(str(client.slot), is_subprocess=True)
    task._parent_pid += 1  # in the task's main process, a changed parent would mean an orphan
    task.report_status()
    assert client.status() is None
    assert not task.is_orphan()


def test_task_runs_without_shared_memory(client: Client) -> None:
    (client.slot / "boinc_mmap_file").unlink()
    task = Task(str(client.slot))
    Watcher(task).poll()
    assert task.receive("process_control_request") == ""


def test_task_may_exceed_its_reservation_up_to_the_limit_in_its_slot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "init_data.xml").write_text("<rsc_memory_bound>5e8</rsc_memory_bound>")
    (tmp_path / f"{memory_use.LIMIT_FILE_PREFIX}2000000000").touch()
    monkeypatch.setattr(task_system, "memory_used", iter([8e8, 1e8, 3e9]).__next__)
    monkeypatch.setattr(task_system, "peak_memory", lambda: 0)
    task = Task(str(tmp_path))
    messages = [task.memory_limit_message() for _ in range(3)]
    assert messages == [None, None, "memory limit 2000 MB reached (it used 3000 MB)"]
    task.finish_successfully()
    assert memory_use.read_use(capfd.readouterr().err) == 8e8
