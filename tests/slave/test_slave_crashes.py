"""What a client is told of a slave whose process crashes, and that nothing of it stays behind."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from clients import Client, cpu_seconds, state_of, until
from computers import Fifo
from cryptography.hazmat.primitives.asymmetric import rsa

from pyboinc import codec
from pyboinc.archive import signing
from pyboinc.archive.zip_writer import uncompressed_zip
from pyboinc.backends.client_stderr import read_task_report

pytestmark = pytest.mark.slow

SAY = """
import ctypes, os, signal, subprocess, sys
from pyboinc import *
def say(*numbers):
    with open("../signpost", "w") as file:
        print(*numbers, file=file)
"""
COMPUTE = {
    "in Python": "while True: pass\n",
    "in C": "sum(range(10**12))\n",  # with Python's lock
}


class Workdir:
    """A slot whose client runs signed slaves."""

    def __init__(self, client: Client, key: rsa.RSAPrivateKey) -> None:
        self.client = client
        self.signpost = Fifo(client.slot / "signpost")
        self._key = key
        (client.slot / "key").write_text(signing.public_key(key))
        client.give("in", codec.encode(7))
        self.out = client.give("out", None)

    def start(self, program: str) -> subprocess.Popen[str]:
        """Start a slave with this *program*, as an app version does."""
        zipped = uncompressed_zip({"app_slave.py": (SAY + program).encode()})
        self.client.give("slave.zip", signing.sign_archive(zipped, "app_slave.py", self._key))
        command = [sys.executable, "-m", "pyboinc.slave.volunteer", "--public-key", "key"]
        return self.client.start(command)

    def pids(self) -> list[int]:
        """The numbers that the slave has said."""
        return list(map(int, self.signpost.line().split()))


@pytest.fixture(scope="module")
def key() -> rsa.RSAPrivateKey:
    return signing.generate()


@pytest.fixture
def workdir(tmp_path: Path, key: rsa.RSAPrivateKey) -> Iterator[Workdir]:
    client = Client(tmp_path)
    yield Workdir(client, key)
    client.close()


@pytest.mark.parametrize(
    ("crash", "number", "status", "said"),
    [
        ("ctypes.string_at(0)", 11, 0, "so far\nended by signal 11\n"),
        ("os._exit(3)", 0, 3, "so far\n"),
    ],
)
def test_crash_is_not_reported_as_client_error(
    workdir: Workdir, crash: str, number: int, status: int, said: str
) -> None:
    """Crashes: after an error the client would keep away from the project; its people see why."""
    task = workdir.start(f"pyboinc_return_output(1)\nprint('so far')\n{crash}\n")
    ended, stderr = workdir.client.ended(task)
    assert ended == 0
    assert (workdir.client.slot / "boinc_finish_called").read_text() == "0\n"
    assert not workdir.out.exists(), "it would count"
    report = read_task_report(f"<stderr_txt>{stderr}</stderr_txt>")
    assert (report.signal, report.status, report.stderr) == (number, status, said)


def test_exceeded_limit_is_reported_like_crash(workdir: Workdir) -> None:
    """Limits: the slave ends itself, and the client learns of no error."""
    workdir.client.tell(rsc_memory_bound=2e8)
    ended, stderr = workdir.client.ended(
        workdir.start("data = bytes(10**6) * 250\nwhile True: pass\n")
    )
    assert (ended, stderr.partition(" (")[0]) == (0, "memory limit 200 MB reached")
    assert read_task_report(f"<stderr_txt>{stderr}</stderr_txt>").status == 198


def test_crash_without_finish_file_is_client_error(workdir: Workdir) -> None:
    """Crashes: if the finish file can not be written, the client has to see an exit status."""
    (workdir.client.slot / "boinc_finish_called").mkdir()
    assert workdir.client.ended(workdir.start("os._exit(3)\n"))[0] == 3


def test_client_gets_total_cpu_time(workdir: Workdir) -> None:
    """Status: the slave's own time, and that of earlier processes of the task."""
    workdir.client.tell(wu_cpu_time=50)
    workdir.client.ended(workdir.start("sum(range(10**7))\nos.abort()\n"))
    told = workdir.client.status()
    assert told is not None and told["current_cpu_time"] > 50.05


def test_no_process_outlives_parent(workdir: Workdir) -> None:
    """Orphans: if the process that the client knows is killed, the slave and its processes end."""
    task = workdir.start(
        "child = subprocess.Popen([sys.executable, '-c', 'while True: pass'])\n"
        f"say(os.getpid(), child.pid)\n{COMPUTE['in C']}"
    )
    pids = workdir.pids()
    assert task.pid not in pids
    task.kill()
    until(lambda: all(state_of(pid) in ("", "Z") for pid in pids))
    assert not (workdir.client.slot / "boinc_finish_called").exists()


def test_no_process_outlives_slave(workdir: Workdir) -> None:
    """Ends: what a slave has started and left ends with it."""
    task = workdir.start(
        "child = subprocess.Popen([sys.executable, '-c', 'while True: pass'])\n"
        "say(child.pid)\npyboinc_return_output(1)\n"
    )
    (pid,) = workdir.pids()
    assert workdir.client.ended(task) == (0, "")
    until(lambda: state_of(pid) in ("", "Z"))


def test_slave_obeys_suspend_resume_and_abort(workdir: Workdir) -> None:
    """Orders: suspend, resume and abort reach the slave, and the client sees how it ends."""
    task = workdir.start(f"say(os.getpid())\n{COMPUTE['in Python']}")
    (pid,) = workdir.pids()
    workdir.client.send("<suspend/>")
    until(lambda: state_of(pid) == "T")
    workdir.client.send("<resume/>")
    used = cpu_seconds(pid)
    until(lambda: cpu_seconds(pid) > used + 0.1)
    workdir.client.send("<abort/>")
    assert workdir.client.ended(task) == (194, "")
    assert not (workdir.client.slot / "boinc_finish_called").exists()


def test_volunteers_ctrl_c_does_not_reach_task(workdir: Workdir) -> None:
    """Orders: it ends the client, which then lets its tasks quit in order."""
    task = workdir.start(f"say(os.getpid())\n{COMPUTE['in Python']}")
    (pid,) = workdir.pids()
    assert len({os.getpgid(each) for each in (os.getpid(), task.pid, pid)}) == 3
