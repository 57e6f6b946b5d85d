"""Tests what a BOINC client learns when a slave crashes, and that no process is left behind.

``Client`` is a fake BOINC client; its ``tell`` writes fields into ``init_data.xml``.  The process
state "T" means stopped, and "Z" means exited but not yet reaped.

The *task* is the process that the client starts.  It runs the slave as a child, and exits with 0
even if the slave crashes.  It writes the file ``boinc_finish_called`` to tell the client that the
job is over, and not merely interrupted.  The exit status 194 means aborted, and 198 that the memory
limit was reached.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from job_hosts.clients import Client, until
from job_hosts.computers import Fifo
from runs.other_processes import cpu_seconds, state_of

from pyboinc import codec
from pyboinc.jobs.backend_api.client_stderr import read_task_report
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.seal import SEALED_OUTPUT

SLAVE_PREAMBLE = """
import ctypes, os, signal, subprocess, sys
from pyboinc import *
def say(*numbers):
    with open("../signpost", "w") as file:
        print(*numbers, file=file)
"""
BUSY_LOOPS = {
    "in Python": "while True: pass\n",
    "in C": "sum(range(10**12))\n",  # holds the GIL
}


class FakeHost:
    """A fake client and its slot, in which signed slaves run."""

    def __init__(self, client: Client, key: rsa.RSAPrivateKey) -> None:
        self.client = client
        self.fifo = Fifo(client.slot / "signpost")
        self._key = key
        (client.slot / "key").write_text(signing.public_key(key))
        client.give("in", codec.encode(7))
        self.out = client.give("out", None)

    def start(self, program: str) -> subprocess.Popen[str]:
        """Start a slave with this *program*, as an app version does."""
        zipped = uncompressed_zip({"app_slave.py": (SLAVE_PREAMBLE + program).encode()})
        self.client.give("slave.zip", signing.sign_archive(zipped, "app_slave.py", self._key))
        command = [sys.executable, "-m", "pyboinc.slave.volunteer", "--public-key", "key"]
        return self.client.start(command)

    def pids(self) -> list[int]:
        """Return the process IDs that the slave has reported with ``say``."""
        return list(map(int, self.fifo.line().split()))


@pytest.fixture(scope="module")
def key() -> rsa.RSAPrivateKey:
    return signing.generate()


@pytest.fixture
def host(tmp_path: Path, key: rsa.RSAPrivateKey) -> Iterator[FakeHost]:
    client = Client(tmp_path)
    yield FakeHost(client, key)
    client.close()


@pytest.mark.parametrize(
    ("crash", "signal_number", "status", "expected_stderr"),
    [
        ("ctypes.string_at(0)", 11, 0, "so far\nended by signal 11\n"),
        ("os._exit(3)", 0, 3, "so far\n"),
    ],
)
def test_crash_is_not_reported_as_client_error(
    host: FakeHost, crash: str, signal_number: int, status: int, expected_stderr: str
) -> None:
    """After an error, the client would stop asking the project for work for a while."""
    task = host.start(f"pyboinc_return_output(1)\nprint('so far')\n{crash}\n")
    ended, stderr = host.client.ended(task)
    assert ended == 0
    assert (host.client.slot / "boinc_finish_called").read_text() == "0\n"
    # The output that was returned before the crash must be gone, or it would count as a success.
    assert not host.out.exists(), "it would count"
    report = read_task_report(f"<stderr_txt>{stderr}</stderr_txt>")
    assert (report.signal, report.status, report.stderr) == (signal_number, status, expected_stderr)


def test_exceeded_limit_is_reported_like_crash(host: FakeHost) -> None:
    host.client.tell(rsc_memory_bound=2e8)
    ended, stderr = host.client.ended(host.start("data = bytes(10**6) * 250\nwhile True: pass\n"))
    assert (ended, stderr.partition(" (")[0]) == (0, "memory limit 200 MB reached")
    assert read_task_report(f"<stderr_txt>{stderr}</stderr_txt>").status == 198


def test_crash_without_finish_file_is_client_error(host: FakeHost) -> None:
    """A directory of that name keeps the task from writing ``boinc_finish_called``."""
    (host.client.slot / "boinc_finish_called").mkdir()
    assert host.client.ended(host.start("os._exit(3)\n"))[0] == 3


def test_client_gets_total_cpu_time(host: FakeHost) -> None:
    """``wu_cpu_time`` is the CPU time that the job had used before this start."""
    host.client.tell(wu_cpu_time=50)
    host.client.ended(host.start("sum(range(10**7))\nos.abort()\n"))
    status = host.client.status()
    assert status is not None and status["current_cpu_time"] > 50.05


def test_no_process_outlives_a_killed_task(host: FakeHost) -> None:
    task = host.start(
        "child = subprocess.Popen([sys.executable, '-c', 'while True: pass'])\n"
        f"say(os.getpid(), child.pid)\n{BUSY_LOOPS['in C']}"
    )
    pids = host.pids()
    assert task.pid not in pids
    task.kill()
    until(lambda: all(state_of(pid) in ("", "Z") for pid in pids))
    assert not (host.client.slot / "boinc_finish_called").exists()


def test_no_process_outlives_slave(host: FakeHost) -> None:
    task = host.start(
        "child = subprocess.Popen([sys.executable, '-c', 'while True: pass'])\n"
        "say(child.pid)\npyboinc_return_output(1)\n"
    )
    (pid,) = host.pids()
    assert host.client.ended(task) == (0, "")
    until(lambda: state_of(pid) in ("", "Z"))


def test_slave_obeys_suspend_resume_and_abort(host: FakeHost) -> None:
    task = host.start(f"say(os.getpid())\n{BUSY_LOOPS['in Python']}")
    (pid,) = host.pids()
    host.client.send("<suspend/>")
    until(lambda: state_of(pid) == "T")
    host.client.send("<resume/>")
    used = cpu_seconds(pid)
    until(lambda: cpu_seconds(pid) > used + 0.1)
    host.client.send("<abort/>")
    assert host.client.ended(task) == (194, "")
    assert not (host.client.slot / "boinc_finish_called").exists()


def test_volunteers_ctrl_c_does_not_reach_task(host: FakeHost) -> None:
    """Ctrl-C goes to a process group, and must reach only the client, which stops its tasks."""
    task = host.start(f"say(os.getpid())\n{BUSY_LOOPS['in Python']}")
    (pid,) = host.pids()
    assert len({os.getpgid(process_id) for process_id in (os.getpid(), task.pid, pid)}) == 3


@pytest.mark.parametrize(
    ("ending", "is_sealed"),
    [("pass", True), ("1 / 0", False), ("import atexit; atexit.register(os.abort)", False)],
)
def test_only_a_successful_slave_seals_its_output(
    host: FakeHost, ending: str, is_sealed: bool
) -> None:
    sealed = host.client.give(SEALED_OUTPUT, None)
    (host.client.slot / "stderr.txt").touch()
    host.client.ended(host.start(f"pyboinc_return_output(1)\n{ending}\n"))
    assert (sealed.exists(), host.out.exists()) == (is_sealed, False)


def test_fork_of_a_slave_seals_nothing(host: FakeHost) -> None:
    sealed = host.client.give(SEALED_OUTPUT, None)
    (host.client.slot / "stderr.txt").touch()
    fork = "if os.fork() == 0:\n    sys.exit(0)\nos.wait()\n"
    task = host.start(f"pyboinc_return_output(1)\n{fork}say(0)\nsignal.pause()\n")
    host.pids()
    assert not sealed.exists()
    host.client.send("<abort/>")
    host.client.ended(task)
    assert not sealed.exists()


def test_killed_task_leaves_no_sealed_output(host: FakeHost) -> None:
    """A client that kills a task still uploads its files, even one from an earlier start."""
    sealed = host.client.give(SEALED_OUTPUT, b"from an earlier start")
    task = host.start("pyboinc_return_output(1)\nsay(0)\nsignal.pause()\n")
    host.pids()
    task.kill()
    host.client.ended(task)
    assert (sealed.exists(), host.out.exists()) == (False, True)


@pytest.mark.parametrize("ending", ["pyboinc_return_output(1)", "raise ValueError"])
def test_task_reports_a_peak_that_is_too_short_to_be_sampled(host: FakeHost, ending: str) -> None:
    _, stderr = host.start(f"len(b'x' * 10**8)\n{ending}\n").communicate(timeout=60)
    assert 1e8 < read_task_report(f"<stderr_txt>{stderr}</stderr_txt>").peak_memory < 2e8
