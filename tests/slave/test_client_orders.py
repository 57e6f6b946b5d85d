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
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from clients import Client, until
from computers import TIMEOUT, Fifo
from other_processes import cpu_seconds, state_of

from pyboinc import codec
from pyboinc.slave import boinc_api, memory_use
from pyboinc.slave import client_orders as slave_watcher
from pyboinc.slave.boinc_api import Task
from pyboinc.slave.client_orders import Watcher
from pyboinc.system import posix_task
from pyboinc.system.task import task_system

SLAVE = """
import os, subprocess, sys
from pyboinc import *
def say(text):
    with open("signpost", "w") as file:
        file.write(text + "\\n")
state = pyboinc_load_checkpoint()
say(f"{os.getpid()} {state}")
"""

BUSY_LOOPS = {
    "in Python": "while True:\n    pass\n",
    "in C, with Python's lock": "while True:\n    sum(range(10**6))\n",
    "in threads": "import threading\n"
    "for _ in range(3):\n    threading.Thread(target=lambda: [0 for _ in iter(int, 1)]).start()\n",
    "in a process of its own": "subprocess.run([sys.executable, '-c', 'while True: pass'])\n",
}


@pytest.fixture
def client(tmp_path: Path) -> Iterator[Client]:
    client = Client(tmp_path)
    client.give("in", codec.encode(7))
    client.give("out", None)
    yield client
    client.close()


class SlaveUnderClient:
    """A client with a slave that reports to the test through a FIFO."""

    def __init__(self, client: Client, program: str) -> None:
        self.client = client
        self.fifo = Fifo(client.slot / "signpost")
        (client.slot / "app_slave.py").write_text(SLAVE + program)

    def start(self) -> tuple[subprocess.Popen[str], str]:
        """Start the slave; return its process and what its checkpoint held."""
        process = self.client.start([sys.executable, "app_slave.py"])
        pid, _, state = self.fifo.line().partition(" ")
        assert int(pid) == process.pid
        return process, state


@pytest.mark.slow
@pytest.mark.parametrize("work", ["in threads", "in a process of its own"])
def test_quit_exits_0_without_finishing(client: Client, work: str) -> None:
    slave = SlaveUnderClient(client, BUSY_LOOPS[work])
    process, _ = slave.start()
    client.send("<quit/>")
    assert client.ended(process) == (0, "")
    assert not (client.slot / "boinc_finish_called").exists()


@pytest.mark.slow
def test_task_resumes_from_state_at_quit(client: Client) -> None:
    """The last checkpoint is written at quit, although the volunteer allows only one per hour."""
    client.tell(checkpoint_period=3600, wu_cpu_time=50)
    slave = SlaveUnderClient(
        client,
        "if state is None:\n"
        "    for step in range(10):\n"
        "        sum(range(10**6))\n"
        "        pyboinc_save_checkpoint(step)\n"
        "    say('saved')\n"
        "    while True: pass\n"
        "pyboinc_return_output(state)\n",
    )
    process, state = slave.start()
    assert state == "None"
    assert slave.fifo.line() == "saved"
    client.send("<quit/>")
    assert client.ended(process) == (0, "")
    status = client.status()
    assert status is not None and status["checkpoint_cpu_time"] > 50
    client.tell(checkpoint_period=3600, wu_cpu_time=status["checkpoint_cpu_time"])
    process, state = slave.start()
    assert state == "9"
    assert client.ended(process) == (0, "")
    assert (client.slot / "boinc_finish_called").read_text() == "0\n"
    last = client.status()
    assert last is not None and last["current_cpu_time"] > status["checkpoint_cpu_time"]


MEMORY_HOG = "data = bytearray(10**6) * 250\nwhile True: pass\n"
MEMORY_HOG_STARTED_BY_THREAD = f"""import threading
thread = threading.Thread(target=subprocess.run, args=[[sys.executable, '-c', {MEMORY_HOG!r}]])
thread.start()
thread.join()
"""


@pytest.mark.slow
def test_task_exceeding_memory_limit_is_stopped(client: Client) -> None:
    """The task enforces this limit itself, because a BOINC client does not."""
    client.tell(rsc_memory_bound=2e8)
    process, _ = SlaveUnderClient(client, MEMORY_HOG_STARTED_BY_THREAD).start()
    status, stderr = client.ended(process)
    assert status == 198
    assert stderr.startswith("memory limit 200 MB reached (it used ")


@pytest.mark.slow
def test_a_suspended_task_does_not_compute(client: Client) -> None:
    process, _ = SlaveUnderClient(client, BUSY_LOOPS["in threads"]).start()
    client.send("<suspend/>")
    until(lambda: state_of(process.pid) == "T")
    began = time.monotonic()
    used = cpu_seconds(process.pid)
    until(lambda: time.monotonic() > began + 2 and state_of(process.pid) == "T")
    elapsed = time.monotonic() - began
    used = cpu_seconds(process.pid) - used
    assert used < elapsed / 4
    client.send("<resume/>")
    until(lambda: not client.is_unread("process_control_request"))
    until(lambda: cpu_seconds(process.pid) > used + 0.1)
    client.send("<quit/>")
    assert client.ended(process) == (0, "")


@pytest.mark.slow
def test_the_processes_of_a_suspended_task_stop_too(client: Client) -> None:
    slave = SlaveUnderClient(
        client,
        "child = subprocess.Popen([sys.executable, '-c', 'while True: pass'])\n"
        "say(str(child.pid))\nchild.wait()\n",
    )
    process, _ = slave.start()
    child = int(slave.fifo.line())
    client.send("<suspend/>")
    until(lambda: state_of(process.pid) == state_of(child) == "T")
    client.send("<resume/>")
    used = cpu_seconds(child)
    until(lambda: cpu_seconds(child) > used + 0.1)
    os.kill(child, 9)
    client.send("<quit/>")
    assert client.ended(process)[0] == 0


@pytest.mark.slow
def test_suspended_task_obeys_exit_request(client: Client) -> None:
    process, _ = SlaveUnderClient(client, BUSY_LOOPS["in Python"]).start()
    client.send("<suspend/>")
    until(lambda: state_of(process.pid) == "T")
    client.send("<heartbeat/>", "heartbeat")
    until(lambda: not client.is_unread("heartbeat"))
    client.send("<abort/>")
    assert client.ended(process) == (194, "")


@pytest.mark.slow
@pytest.mark.parametrize("suspended", [False, True])
def test_task_exits_when_client_is_gone(client: Client, suspended: bool) -> None:
    client_process = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    client.tell(client_pid=client_process.pid)
    process, _ = SlaveUnderClient(client, BUSY_LOOPS["in Python"]).start()
    if suspended:
        client.send("<suspend/>")
        until(lambda: state_of(process.pid) == "T")
    client_process.kill()
    client_process.communicate()
    assert client.ended(process) == (0, "")
    assert not (client.slot / "boinc_finish_called").exists()


@pytest.mark.slow
def test_task_exits_when_parent_is_gone(client: Client) -> None:
    """The task's parent may be a launcher rather than the client, and may be killed on its own."""
    slave = SlaveUnderClient(client, BUSY_LOOPS["in Python"])
    script = f"{sys.executable} app_slave.py & read forever"
    wrapper = subprocess.Popen(["sh", "-c", script], cwd=client.slot, stdin=subprocess.PIPE)
    pid = int(slave.fifo.line().split()[0])
    wrapper.kill()
    wrapper.communicate()
    until(lambda: state_of(pid) in ("", "Z"))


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


@pytest.mark.slow
def test_cpu_time_is_reported_automatically(client: Client) -> None:
    client.tell(wu_cpu_time=50)
    process, _ = SlaveUnderClient(client, BUSY_LOOPS["in C, with Python's lock"]).start()
    first = until(client.status)
    second = until(client.status)
    assert 50 < first["current_cpu_time"] < second["current_cpu_time"]
    assert first["checkpoint_cpu_time"] == second["checkpoint_cpu_time"] == 50
    assert "fraction_done" not in first
    client.send("<quit/>")
    client.ended(process)


@pytest.mark.slow
def test_restarted_task_waits_for_slot(client: Client) -> None:
    slave = SlaveUnderClient(client, BUSY_LOOPS["in Python"])
    first, _ = slave.start()
    second = client.start([sys.executable, "app_slave.py"])
    first.kill()
    assert int(slave.fifo.line().split()[0]) == second.pid
    second.kill()


@pytest.mark.slow
def test_a_slot_that_stays_occupied_is_tried_again_later(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    process, _ = SlaveUnderClient(client, BUSY_LOOPS["in Python"]).start()
    monkeypatch.setattr(os, "_exit", lambda status: (_ for _ in ()).throw(SystemExit(status)))
    monkeypatch.setattr(boinc_api, "SLOT_TIMEOUT_SECONDS", 0)
    with pytest.raises(SystemExit, match="^0$"):
        Task(str(client.slot)).lock_slot()
    text = (client.slot / "boinc_temporary_exit").read_text()
    assert text == "600\nanother process of this task is still running\n"
    process.kill()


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
        until(lambda: not client.is_unread("process_control_request"))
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
    until(lambda: not client.is_unread("process_control_request"))
    thread.join(0.05)
    assert exit_statuses == []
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
