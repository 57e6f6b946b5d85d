"""Tests how a running slave (a *task*) reacts to its BOINC client's orders and death.

The quick tests are in ``test_client_orders.py``.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from job_hosts.clients import Client, until
from job_hosts.computers import Fifo
from runs.other_processes import cpu_seconds, state_of

from pyboinc import codec
from pyboinc.slave import boinc_api
from pyboinc.slave.boinc_api import Task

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


@pytest.mark.parametrize("work", ["in threads", "in a process of its own"])
def test_quit_exits_0_without_finishing(client: Client, work: str) -> None:
    slave = SlaveUnderClient(client, BUSY_LOOPS[work])
    process, _ = slave.start()
    client.send("<quit/>")
    assert client.ended(process) == (0, "")
    assert not (client.slot / "boinc_finish_called").exists()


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


def test_task_exceeding_memory_limit_is_stopped(client: Client) -> None:
    """The task enforces this limit itself, because a BOINC client does not."""
    client.tell(rsc_memory_bound=2e8)
    process, _ = SlaveUnderClient(client, MEMORY_HOG_STARTED_BY_THREAD).start()
    status, stderr = client.ended(process)
    assert status == 198
    assert stderr.startswith("memory limit 200 MB reached (it used ")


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


def test_suspended_task_obeys_exit_request(client: Client) -> None:
    process, _ = SlaveUnderClient(client, BUSY_LOOPS["in Python"]).start()
    client.send("<suspend/>")
    until(lambda: state_of(process.pid) == "T")
    client.send("<heartbeat/>", "heartbeat")
    until(lambda: not client.is_unread("heartbeat"))
    client.send("<abort/>")
    assert client.ended(process) == (194, "")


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


def test_task_exits_when_parent_is_gone(client: Client) -> None:
    """The task's parent may be a launcher rather than the client, and may be killed on its own."""
    slave = SlaveUnderClient(client, BUSY_LOOPS["in Python"])
    script = f"{sys.executable} app_slave.py & read forever"
    wrapper = subprocess.Popen(["sh", "-c", script], cwd=client.slot, stdin=subprocess.PIPE)
    pid = int(slave.fifo.line().split()[0])
    wrapper.kill()
    wrapper.communicate()
    until(lambda: state_of(pid) in ("", "Z"))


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


def test_restarted_task_waits_for_slot(client: Client) -> None:
    slave = SlaveUnderClient(client, BUSY_LOOPS["in Python"])
    first, _ = slave.start()
    second = client.start([sys.executable, "app_slave.py"])
    first.kill()
    assert int(slave.fifo.line().split()[0]) == second.pid
    second.kill()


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
