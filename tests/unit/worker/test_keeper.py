"""Tests the keeper in this process, with the test acting as its parent and its fork server.

The tests of slots and of process helpers at the end cover rare error paths.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from job_hosts.computers import TIMEOUT

from pyboinc.system import lifetimes, process_table
from pyboinc.worker import keeper, processes, slots
from pyboinc.worker.boot import EXIT_SYSTEM_FAILED
from pyboinc.worker.framing import NonBlockingConnection, Receiver, pack
from pyboinc.worker.keeper import Keeper
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.server_pipes import PipeEnds, ServerHandle
from pyboinc.worker.slots import Slot
from pyboinc.worker.supervised_instance import SupervisedInstance


class Harness:
    """A keeper, with the far ends of its socket and of its fork server's pipes.

    ``master`` is the socket of the keeper's parent, which in real use is the emulator's server.
    ``server`` stands for the fork server.  That reads the keeper's instructions from the pipe
    ``orders``, and writes each slave's process ID, exit status and stderr to the other three.
    """

    def __init__(self) -> None:
        self.master, keeper_end = socket.socketpair()
        self.connection = keeper_end.detach()
        stderr, self.stderr = os.pipe()
        pids, self.pids = os.pipe()
        statuses, self.statuses = os.pipe()
        self.orders, orders = os.pipe()
        self.server = ServerHandle(1, PipeEnds(orders, pids, statuses, stderr))
        self.keeper = Keeper(self.server, self.connection)
        self.test_descriptors = [self.stderr, self.pids, self.statuses, self.orders]
        self.keeper_descriptors = [self.connection, stderr, pids, statuses]

    def close(self) -> None:
        """Close the descriptors that are still open; the keeper closes its end of ``orders``."""
        self.master.close()
        for descriptor in (*self.test_descriptors, *self.keeper_descriptors):
            os.close(descriptor)


@pytest.fixture
def harness(monkeypatch: pytest.MonkeyPatch) -> Iterator[Harness]:
    monkeypatch.setattr(keeper, "SERVER_END_SECONDS", 0.0)
    monkeypatch.setattr(processes, "kill_children", lambda *known: None)
    harness = Harness()
    yield harness
    harness.close()


def make_request(name: str, slot: str = "/slot") -> RunRequest:
    limits: Any = {"time_limit": 1.0, "memory": 1.0, "disk": 1.0, "max_output": 1}
    return RunRequest(name, slot, archive="/program.zip", slave="s.py", input=b"", **limits)


def run_order(name: str) -> bytes:
    """Return the message with which the parent tells the keeper to run the instance *name*."""
    return pack(("run", vars(make_request(name))))


@pytest.mark.parametrize("status", [0, 1, EXIT_SYSTEM_FAILED])
def test_exit_status_reports_why_fork_server_ended(harness: Harness, status: int) -> None:
    with subprocess.Popen(["sh", "-c", f"exit {status}"]) as server:
        harness.server.pid = server.pid
        os.close(harness.statuses)
        harness.test_descriptors.remove(harness.statuses)
        assert harness.keeper.serve() == status


def test_neither_side_can_block_the_other(harness: Harness) -> None:
    """The keeper must keep reading orders while its parent is not reading the reports."""
    serving = threading.Thread(target=harness.keeper.serve)
    serving.start()
    names = [f"run_{number}_{'x' * 200}" for number in range(3000)]
    for name in names:
        harness.master.sendall(run_order(name) + pack(("kill", name)))
    receiver = Receiver()
    reported_names = []
    harness.master.settimeout(TIMEOUT)
    while len(reported_names) < len(names):
        reported_names += [
            fields["name"] for _, fields in receiver.unpack(harness.master.recv(1 << 16))
        ]
    assert reported_names == names
    harness.master.shutdown(socket.SHUT_RDWR)
    serving.join()


def test_connection_reset_is_treated_as_parent_exit(harness: Harness) -> None:
    connection = NonBlockingConnection(harness.connection, select.poll())
    connection.send("never read")  # closing a socket with unread data resets the connection
    assert connection.exchange() == []
    assert not connection.is_closed
    harness.master.close()
    assert connection.exchange() == []
    assert connection.is_closed


def test_keeper_exits_if_report_cannot_be_sent(harness: Harness) -> None:
    harness.master.close()
    harness.keeper._parent.send("x")
    assert not harness.keeper._is_connected()


def test_keeper_exits_if_fork_server_is_gone(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    os.close(harness.test_descriptors.pop())  # the fork server's end of `orders`
    harness.keeper._start_instance(SupervisedInstance(make_request("run", str(tmp_path / "slot"))))
    assert not harness.keeper._is_connected()


def test_keeper_exits_if_parent_changes(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    parents = iter([10, 10, 1])  # process 1 adopts a process whose parent has died
    monkeypatch.setattr(os, "getppid", lambda: next(parents))
    monkeypatch.setattr(keeper, "PARENT_CHECK_SECONDS", 0.001)
    harness.keeper.serve()
    assert list(parents) == []


def test_fork_server_stderr_is_forwarded_until_ready(
    harness: Harness, capfd: pytest.CaptureFixture[str]
) -> None:
    os.write(harness.stderr, b"no such module\n")
    harness.keeper._read_stderr()
    assert capfd.readouterr().err == "no such module\n"
    harness.keeper._is_ready = True
    os.write(harness.stderr, b"from a slave that is gone\n")
    harness.keeper._read_stderr()
    assert capfd.readouterr().err == ""


# -- slots


def test_slot_permissions_are_restored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    refusals = [PermissionError(13, "no")]
    real_chdir: Callable[[Any], None] = os.chdir

    def chdir(path: Any) -> None:
        if refusals:
            raise refusals.pop()
        real_chdir(path)

    monkeypatch.setattr(os, "chdir", chdir)
    (tmp_path / "slot").mkdir(mode=0)
    Slot(str(tmp_path / "slot")).prepare(b"input")
    assert (tmp_path / "slot").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "slot" / "in").read_bytes() == b"input"


@pytest.mark.linux  # /dev/full
def test_stderr_write_error_is_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "stderr.txt").symlink_to("/dev/full")
    slot = Slot(str(tmp_path))
    slot.stderr.write(b"words")
    slot.stderr.close()
    assert slot.stderr.total_bytes == 5


def test_disk_usage_ignores_vanishing_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Covers what the functions for slots do when a file or the slot itself is missing."""

    class Gone:
        def stat(self, follow_symlinks: bool) -> os.stat_result:
            raise FileNotFoundError

    assert slots._blocks_of(Gone()) == 0  # type: ignore[arg-type]  # a stand-in for a DirEntry
    with pytest.raises(FileNotFoundError):
        slots._remove(str(tmp_path / "missing"))
    monkeypatch.chdir(tmp_path)
    assert not slots.has_begun(".", 100.0)
    assert Slot(str(tmp_path)).output_size() is None
    (tmp_path / "out").mkdir()
    assert Slot(str(tmp_path)).output_size() is None
    monkeypatch.chdir(tmp_path / "out")
    (tmp_path / "out").rmdir()
    assert Slot(str(tmp_path / "out")).disk_usage() == 0


# -- processes


def run_python(program: str) -> subprocess.CompletedProcess[str]:
    """Run *program* in a new interpreter that has imported ``processes``."""
    head = f"import os, signal, sys\nsys.path[:] = {sys.path!r}\n"
    head += "from pyboinc.system import lifetimes\nfrom pyboinc.worker import processes\n"
    return subprocess.run(
        [sys.executable, "-c", head + program], capture_output=True, text=True, check=False
    )


@pytest.mark.linux  # prctl
def test_missed_parent_death_signal_is_sent_immediately() -> None:
    """The ID is not that of the real parent, as if the expected parent had died already."""
    ended = run_python("lifetimes.signal_when_parent_dies(os.getppid() + 1, signal.SIGTERM)\n")
    assert ended.returncode == -signal.SIGTERM


def test_unkillable_children_are_skipped() -> None:
    program = """
import subprocess
child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
processes.os.kill = refuse = lambda *_: (_ for _ in ()).throw(PermissionError())
processes.kill_children()
assert child.poll() is None
child.communicate()
print("left")
"""
    assert run_python(program).stdout == "left\n"


def test_missing_or_changing_proc_yields_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process listed in /proc has ended before it is examined, and a file there is refused."""
    monkeypatch.setattr(os, "listdir", lambda path: ["1000000000", "self"])
    assert process_table.children_by_search(1) == []

    def refuse(*_: Any, **__: Any) -> None:
        raise PermissionError

    monkeypatch.setattr(lifetimes, "open", refuse, raising=False)
    lifetimes.offer_to_oom_killer()
