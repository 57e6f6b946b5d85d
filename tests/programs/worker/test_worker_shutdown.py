"""Tests that no process outlives its worker, whichever process is killed with SIGKILL.

Most tests start a slave with two descendants: a *child* in its process group, and a *stray*, which
has moved into its own session by a double fork.  They then kill one process, and wait for all the
others to end.  They wait on Linux's process descriptors (pidfds), so they never sleep.

A ``Computer`` is a test helper around one worker, which names its instances run_1, run_2 and so on.
``HEAD`` is a slave's import line.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from job_hosts.computers import HEAD, TIMEOUT, Computer, Fifo, await_end, pack
from runs.other_processes import parent

from pyboinc import codec
from pyboinc.errors import BackendError
from pyboinc.system.process_table import children, children_by_search, memory_used
from pyboinc.worker import boot
from pyboinc.worker import worker as workers

SLAVE_WITH_DESCENDANTS = (
    HEAD
    + """
import os, signal, sys
def stay(post, *words):
    post.write(" ".join([str(os.getpid()), *words]) + "\\n")
    post.flush()
    os.write(told, b"x")
    while True:
        signal.pause()
hear, told = os.pipe()
with open(pyboinc_get_input(), "w") as post:
    if os.fork() == 0:
        stay(post, "child")
    if os.fork() == 0:
        if sys.platform == "linux":
            os.setsid()
        if os.fork() == 0:
            stay(post, "stray")
        os._exit(0)
    os.waitpid(-1, 0)
    os.read(hear, 1), os.read(hear, 1)
    {end}
"""
)
"""A slave that starts a child and a stray, waits until both run, and then executes ``{end}``.

Its input is the path of a named pipe.  ``stay`` writes a process's ID and role there, and blocks.
The stray leaves the slave's session only on Linux, because other systems could not find it then.
"""
HANGING_SLAVE = SLAVE_WITH_DESCENDANTS.format(end="stay(post, 'slave')")


@dataclass
class ProcessTree:
    """The IDs of all processes of a worker that is running a slave."""

    keeper: int
    server: int  # the fork server
    slave: int = 0
    child: int = 0
    stray: int = 0

    def await_end(self, *survivors: str) -> None:
        """Wait until all processes have ended, except those with the roles *survivors*."""
        await_end(*(pid for role, pid in vars(self).items() if role not in survivors))


@pytest.fixture
def fifo(tmp_path: Path) -> Iterator[Fifo]:
    fifo = Fifo(tmp_path / "signpost")
    yield fifo
    fifo.close()


@pytest.fixture(params=["fork", "spawn"])
def computer(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Computer]:
    computer = Computer(tmp_path, request.param)
    yield computer
    computer.close()


def start_process_tree(computer: Computer, fifo: Fifo) -> ProcessTree:
    """Start a slave that has descendants and never ends; return all the processes."""
    computer.start(HANGING_SLAVE, fifo.path)
    return read_process_tree(computer.worker._keeper.pid, fifo)


def read_process_tree(keeper: int, fifo: Fifo) -> ProcessTree:
    pids_by_role = {role: int(pid) for pid, role in (fifo.line().split() for _ in range(3))}
    # On a Mac, the keeper may have another child: `ps`.
    server = parent(pids_by_role["slave"])
    return ProcessTree(keeper, server, **pids_by_role)


# -- killing each process


def test_closed_worker_leaves_no_processes(computer: Computer, fifo: Fifo) -> None:
    tree = start_process_tree(computer, fifo)
    computer.close()
    computer.close()
    tree.await_end()
    assert not computer.worker.alive()


def test_killed_slave_leaves_no_processes(computer: Computer, fifo: Fifo) -> None:
    tree = start_process_tree(computer, fifo)
    os.kill(tree.slave, signal.SIGKILL)
    ended = computer.wait("run_1")
    assert (ended.exit_status, ended.signal, ended.reason) == (9, True, None)
    tree.await_end("keeper", "server")
    assert computer.answer("pyboinc_return_output(1)") == 1


def test_finished_slave_leaves_no_processes(computer: Computer, fifo: Fifo) -> None:
    program = SLAVE_WITH_DESCENDANTS.format(end="pyboinc_return_output(1)")
    computer.start(program, fifo.path)
    others = [int(fifo.line().split()[0]) for _ in range(2)]
    assert computer.wait("run_1").exit_status == 0
    if sys.platform != "linux":  # without subreapers, init reaps the orphans in its own time
        await_end(*others)
        return
    for other in others:
        with pytest.raises(ProcessLookupError):
            os.kill(other, 0)


def test_killed_fork_server_leaves_no_processes(computer: Computer, fifo: Fifo) -> None:
    tree = start_process_tree(computer, fifo)
    queued = computer.start(HEAD)
    os.kill(tree.server, signal.SIGKILL)
    tree.await_end()
    for name, reason in (("run_1", "worker died"), (queued, "taken back")):
        ended = computer.wait(name)
        assert (ended.exit_status, ended.signal, ended.reason) == (9, True, reason)
    assert not computer.worker.alive()
    late = computer.start(HEAD)
    computer.worker.kill(late)
    assert computer.wait(late).reason == "worker died"


def test_killed_keeper_leaves_no_processes(computer: Computer, fifo: Fifo) -> None:
    tree = start_process_tree(computer, fifo)
    os.kill(tree.keeper, signal.SIGKILL)
    tree.await_end()
    assert computer.wait("run_1").reason == "worker died"


def test_idle_fork_server_exits_with_killed_keeper(computer: Computer) -> None:
    assert computer.answer("pyboinc_return_output(1)") == 1
    keeper = computer.worker._keeper.pid
    (server,) = children(keeper)
    os.kill(keeper, signal.SIGKILL)
    await_end(server)


def test_slave_dies_when_keeper_and_fork_server_are_killed(tmp_path: Path, fifo: Fifo) -> None:
    computer = Computer(tmp_path)
    tree = start_process_tree(computer, fifo)
    os.kill(tree.keeper, signal.SIGSTOP)
    os.kill(tree.server, signal.SIGKILL)
    os.kill(tree.keeper, signal.SIGKILL)
    tree.await_end("stray")
    # This is the known limit: a process that has left the slave's session survives.
    if sys.platform == "linux":
        os.kill(tree.stray, signal.SIGKILL)
    tree.await_end()
    computer.close()


MASTER = """
import sys, os
sys.path[:] = {path!r}
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.worker import Worker
worker = Worker({isolation!r})
rest = dict(input={data!r}, time_limit=60, memory=1e9, disk=1e9, max_output=10**6)
run = RunRequest("run", {slot!r}, archive={archive!r}, slave="app_slave.py", **rest)
worker.start(run)
if {child}:
    if os.fork() == 0:  # holds the master's end of the socket
        os.write(1, b"holder %d\\n" % os.getpid())
        os.read(0, 1)
        os._exit(0)
os.write(1, b"keeper %d\\n" % worker._keeper.pid)
os.read(0, 1)
"""


@pytest.mark.parametrize("isolation", ["fork", "spawn"])
@pytest.mark.parametrize("kill_mode", ["alone", "group", "held"])
def test_killed_master_leaves_no_processes(
    tmp_path: Path, fifo: Fifo, isolation: str, kill_mode: str
) -> None:
    """The master is killed alone, with its group, or while a fork of it holds its socket open."""
    program = MASTER.format(
        path=sys.path,
        isolation=isolation,
        slot=str(tmp_path / "slot"),
        archive=str(pack(tmp_path / "a.zip", {"app_slave.py": HANGING_SLAVE})),
        data=codec.encode(fifo.path),
        child=kill_mode == "held",
    )
    with subprocess.Popen(
        [sys.executable, "-c", program],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
        text=True,
    ) as master:
        assert master.stdout is not None
        lines = [master.stdout.readline().split() for _ in range(2 if kill_mode == "held" else 1)]
        pids_by_role = {role: int(pid) for role, pid in lines}
        tree = read_process_tree(pids_by_role["keeper"], fifo)
        kill = os.killpg if kill_mode == "group" else os.kill
        kill(master.pid, signal.SIGKILL)
        tree.await_end()
        if "holder" in pids_by_role:
            os.kill(pids_by_role["holder"], signal.SIGKILL)
        master.communicate(timeout=TIMEOUT)


@pytest.mark.parametrize("broken", ["keeper", "forkserver"])
def test_startup_failure_is_reported(
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    broken: str,
) -> None:
    library = tmp_path / "pyboinc"
    shutil.copytree(workers._PACKAGE_PARENT / "pyboinc", library)
    (library / "worker" / f"{broken}.py").write_text("raise RuntimeError('bad disk')\n")
    monkeypatch.setattr(workers, "_PACKAGE_PARENT", tmp_path)
    computer = Computer(tmp_path)
    assert computer.run(HEAD).reason == "worker died"
    computer.close()
    assert "RuntimeError: bad disk" in capfd.readouterr().err


# -- process helpers and system errors


@pytest.mark.linux  # /proc
def test_children_are_found_with_and_without_proc_children() -> None:
    """``children_by_search`` is for kernels whose /proc does not list a process's children."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in children(os.getpid())
        assert child.pid in children_by_search(os.getpid())
        child.communicate()
    assert child.pid not in children_by_search(os.getpid())


def test_exited_process_has_no_memory_or_children() -> None:
    with subprocess.Popen(["true"]) as child:
        child.wait()
    assert memory_used(child.pid) == 0
    assert children(child.pid) == []
    assert memory_used(os.getpid()) > 0


BOOT = """
import os, sys
boot = {boot!r}
sys.argv = [boot, {root!r}, "keeper", "{connection}", "spawn", ""]
exec(compile(open(boot).read(), boot, "exec"))
"""


def test_system_error_in_worker_is_reported_in_one_line() -> None:
    """The keeper is told that its connection is the descriptor 77, which is not open."""
    text = BOOT.format(
        boot=str(workers._BOOT_SCRIPT), root=str(workers._PACKAGE_PARENT), connection=77
    )
    run = subprocess.run([sys.executable, "-P", "-c", text], capture_output=True, text=True)
    assert run.stderr == "pyboinc: a worker of the emulator ends: Bad file descriptor\n"
    assert run.returncode == boot.EXIT_SYSTEM_FAILED


@pytest.mark.linux  # only a server that forks slaves reads the program itself
def test_unreadable_program_directory_ends_worker(tmp_path: Path) -> None:
    computer = Computer(tmp_path)
    archive = pack(tmp_path / "a.zip", {"one.py": HEAD + "pyboinc_return_output(1)", "two.py": ""})
    assert computer.run(archive=archive, slave="one.py").exit_status == 0
    shutil.rmtree(tmp_path / "a")  # where the worker has unpacked a.zip
    assert computer.run(archive=archive, slave="two.py").reason == "worker died"
    cause = f"No such file or directory ({tmp_path / 'a'})"
    with pytest.raises(BackendError, match=re.escape(f"slaves fail: {cause}; nothing is lost")):
        computer.worker.check_system(computer.stderr())
    with pytest.raises(
        BackendError, match="slaves fail with the error shown above; nothing is lost"
    ):
        computer.worker.check_system("words of a slave\n")


def test_process_limit_is_not_blamed_on_job_directory(monkeypatch: pytest.MonkeyPatch) -> None:

    def fail_with_eagain(*arguments: object, **options: object) -> None:
        raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    monkeypatch.setattr(subprocess, "Popen", fail_with_eagain)
    with pytest.raises(BackendError, match="that runs slaves cannot be started: Resource temp"):
        workers.Worker()
