"""What a client is told of a slave whose process crashes, and that nothing of it stays behind."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from clients import Client, cpu_seconds, state_of, until
from computers import Signpost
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


class Place:
    """A slot whose client runs signed slaves."""

    def __init__(self, client: Client, key: rsa.RSAPrivateKey) -> None:
        self.client = client
        self.signpost = Signpost(client.slot / "signpost")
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
def place(tmp_path: Path, key: rsa.RSAPrivateKey) -> Iterator[Place]:
    client = Client(tmp_path)
    yield Place(client, key)
    client.close()


@pytest.mark.parametrize(
    ("crash", "number", "status", "said"),
    [
        ("ctypes.string_at(0)", 11, 0, "so far\nended by signal 11\n"),
        ("os._exit(3)", 0, 3, "so far\n"),
    ],
)
def test_crash_is_not_reported_as_client_error(
    place: Place, crash: str, number: int, status: int, said: str
) -> None:
    """Crashes: after an error the client would keep away from the project; its people see why."""
    task = place.start(f"pyboinc_return_output(1)\nprint('so far')\n{crash}\n")
    ended, stderr = place.client.ended(task)
    assert ended == 0
    assert (place.client.slot / "boinc_finish_called").read_text() == "0\n"
    assert not place.out.exists(), "it would count"
    report = read_task_report(f"<stderr_txt>{stderr}</stderr_txt>")
    assert (report.signal, report.status, report.stderr) == (number, status, said)


def test_exceeded_limit_is_reported_like_crash(place: Place) -> None:
    """Limits: the slave ends itself, and the client hears of no error."""
    place.client.tell(rsc_memory_bound=2e8)
    ended, stderr = place.client.ended(place.start("data = bytes(10**6) * 250\nwhile True: pass\n"))
    assert (ended, stderr.partition(" (")[0]) == (0, "memory limit 200 MB reached")
    assert read_task_report(f"<stderr_txt>{stderr}</stderr_txt>").status == 198


def test_crash_without_finish_file_is_client_error(place: Place) -> None:
    """Crashes: if the finish file can not be written, the client has to see an exit status."""
    (place.client.slot / "boinc_finish_called").mkdir()
    assert place.client.ended(place.start("os._exit(3)\n"))[0] == 3


def test_client_gets_total_cpu_time(place: Place) -> None:
    """Status: the slave's own time, and that of earlier processes of the task."""
    place.client.tell(wu_cpu_time=50)
    place.client.ended(place.start("sum(range(10**7))\nos.abort()\n"))
    told = place.client.status()
    assert told is not None and told["current_cpu_time"] > 50.05


def test_no_process_outlives_parent(place: Place) -> None:
    """Orphans: if the process that the client knows is killed, the slave and its processes end."""
    task = place.start(
        "child = subprocess.Popen([sys.executable, '-c', 'while True: pass'])\n"
        f"say(os.getpid(), child.pid)\n{COMPUTE['in C']}"
    )
    pids = place.pids()
    assert task.pid not in pids
    task.kill()
    until(lambda: all(state_of(pid) in ("", "Z") for pid in pids))
    assert not (place.client.slot / "boinc_finish_called").exists()


def test_no_process_outlives_slave(place: Place) -> None:
    """Ends: what a slave has started and left ends with it."""
    task = place.start(
        "child = subprocess.Popen([sys.executable, '-c', 'while True: pass'])\n"
        "say(child.pid)\npyboinc_return_output(1)\n"
    )
    (pid,) = place.pids()
    assert place.client.ended(task) == (0, "")
    until(lambda: state_of(pid) in ("", "Z"))


def test_slave_obeys_suspend_resume_and_abort(place: Place) -> None:
    """Orders: suspend, resume and abort reach the slave, and the client sees how it ends."""
    task = place.start(f"say(os.getpid())\n{COMPUTE['in Python']}")
    (pid,) = place.pids()
    place.client.send("<suspend/>")
    until(lambda: state_of(pid) == "T")
    place.client.send("<resume/>")
    used = cpu_seconds(pid)
    until(lambda: cpu_seconds(pid) > used + 0.1)
    place.client.send("<abort/>")
    assert place.client.ended(task) == (194, "")
    assert not (place.client.slot / "boinc_finish_called").exists()


def test_volunteers_ctrl_c_does_not_reach_task(place: Place) -> None:
    """Orders: it ends the client, which then lets its tasks quit in order."""
    task = place.start(f"say(os.getpid())\n{COMPUTE['in Python']}")
    (pid,) = place.pids()
    assert len({os.getpgid(each) for each in (os.getpid(), task.pid, pid)}) == 3
