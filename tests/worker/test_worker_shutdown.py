"""Nothing outlives a computer: who is killed, by SIGKILL, and who is then gone, too.

Every test starts a slave with a child in its group, and a grandchild that has put itself
into a session of its own by the usual double fork; kills some process; and waits for the
end of all others.  Nothing here waits by sleeping: the kernel tells of the end of any
process (pidfd).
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
from computers import HEAD, TIMEOUT, Computer, Fifo, await_end, pack

from pyboinc import codec
from pyboinc.errors import BackendError
from pyboinc.slave.posix import children, children_by_search, memory_used
from pyboinc.worker import boot
from pyboinc.worker import worker as workers

FAMILY = (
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
        os.setsid()
        if os.fork() == 0:
            stay(post, "stray")
        os._exit(0)
    os.waitpid(-1, 0)
    os.read(hear, 1), os.read(hear, 1)
    {end}
"""
)
STAYING = FAMILY.format(end="stay(post, 'slave')")


@dataclass
class Family:
    """The processes of a computer with a slave: all that may be left over."""

    keeper: int
    server: int
    slave: int = 0
    child: int = 0
    stray: int = 0

    def await_end(self, *but: str) -> None:
        """Return when all are gone, except *but*."""
        await_end(*(pid for role, pid in vars(self).items() if role not in but))


@pytest.fixture
def signpost(tmp_path: Path) -> Iterator[Fifo]:
    signpost = Fifo(tmp_path / "signpost")
    yield signpost
    signpost.close()


@pytest.fixture(params=["fork", "spawn"])
def computer(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Computer]:
    computer = Computer(tmp_path, request.param)
    yield computer
    computer.close()


def family(computer: Computer, signpost: Fifo) -> Family:
    """Start a slave with relatives and return them all."""
    computer.start(STAYING, signpost.path)
    return relatives(computer.worker._keeper.pid, signpost)


def relatives(keeper: int, signpost: Fifo) -> Family:
    told = {role: int(pid) for pid, role in (signpost.line().split() for _ in range(3))}
    (server,) = children(keeper)
    return Family(keeper, server, **told)


# -- each death


def test_closed_worker_leaves_no_processes(computer: Computer, signpost: Fifo) -> None:
    """No leak: closing a worker ends all, and waits for it; to close twice is no error."""
    members = family(computer, signpost)
    computer.close()
    computer.close()
    members.await_end()
    assert not computer.worker.alive()


def test_killed_slave_leaves_no_processes(computer: Computer, signpost: Fifo) -> None:
    """No leak: with a slave go its children and those that left its session."""
    members = family(computer, signpost)
    os.kill(members.slave, signal.SIGKILL)
    ended = computer.wait("run_1")
    assert (ended.exit_status, ended.signal, ended.reason) == (9, True, None)
    members.await_end("keeper", "server")
    assert computer.answer("pyboinc_return_output(1)") == 1


def test_finished_slave_leaves_no_processes(computer: Computer, signpost: Fifo) -> None:
    """No leak: when the end of a slave is reported, its relatives are gone."""
    program = FAMILY.format(end="pyboinc_return_output(1)")
    computer.start(program, signpost.path)
    others = [int(signpost.line().split()[0]) for _ in range(2)]
    assert computer.wait("run_1").exit_status == 0
    for other in others:
        with pytest.raises(ProcessLookupError):
            os.kill(other, 0)


def test_killed_fork_server_leaves_no_processes(computer: Computer, signpost: Fifo) -> None:
    """No leak: with the fork server go its slave and all relatives; what waited is given back."""
    members = family(computer, signpost)
    queued = computer.start(HEAD)
    os.kill(members.server, signal.SIGKILL)
    members.await_end()
    for name, reason in (("run_1", "worker died"), (queued, "taken back")):
        ended = computer.wait(name)
        assert (ended.exit_status, ended.signal, ended.reason) == (9, True, reason)
    assert not computer.worker.alive()
    late = computer.start(HEAD)
    computer.worker.kill(late)
    assert computer.wait(late).reason == "worker died"


def test_killed_keeper_leaves_no_processes(computer: Computer, signpost: Fifo) -> None:
    """No leak: the fork server learns of its keeper's death and clears up in its place."""
    members = family(computer, signpost)
    os.kill(members.keeper, signal.SIGKILL)
    members.await_end()
    assert computer.wait("run_1").reason == "worker died"


def test_idle_fork_server_exits_with_killed_keeper(computer: Computer) -> None:
    """No leak: a fork server without a slave ends with its keeper, too."""
    assert computer.answer("pyboinc_return_output(1)") == 1
    keeper = computer.worker._keeper.pid
    (server,) = children(keeper)
    os.kill(keeper, signal.SIGKILL)
    await_end(server)


def test_slave_dies_when_keeper_and_fork_server_are_killed(tmp_path: Path, signpost: Fifo) -> None:
    """No leak: then the kernel kills the slave and its group, by the lifeline."""
    computer = Computer(tmp_path)
    members = family(computer, signpost)
    os.kill(members.keeper, signal.SIGSTOP)
    os.kill(members.server, signal.SIGKILL)
    os.kill(members.keeper, signal.SIGKILL)
    members.await_end("stray")
    # What can not be promised: one that left the slave's session survives this.
    os.kill(members.stray, signal.SIGKILL)
    members.await_end()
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
@pytest.mark.parametrize("how", ["alone", "group", "held"])
def test_killed_master_leaves_no_processes(
    tmp_path: Path, signpost: Fifo, isolation: str, how: str
) -> None:
    """No leak: with the master, killed alone or with its group, go its computers.

    So also if a process that the master forked still holds the socket ("held").
    """
    program = MASTER.format(
        path=sys.path,
        isolation=isolation,
        slot=str(tmp_path / "slot"),
        archive=str(pack(tmp_path / "a.zip", {"app_slave.py": STAYING})),
        data=codec.encode(signpost.path),
        child=how == "held",
    )
    with subprocess.Popen(
        [sys.executable, "-c", program],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
        text=True,
    ) as master:
        assert master.stdout is not None
        lines = [master.stdout.readline().split() for _ in range(2 if how == "held" else 1)]
        told = {role: int(pid) for role, pid in lines}
        members = relatives(told["keeper"], signpost)
        kill = os.killpg if how == "group" else os.kill
        kill(master.pid, signal.SIGKILL)
        members.await_end()
        if "holder" in told:
            os.kill(told["holder"], signal.SIGKILL)
        master.communicate(timeout=TIMEOUT)


@pytest.mark.parametrize("broken", ["keeper", "forkserver"])
def test_startup_failure_is_reported(
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    broken: str,
) -> None:
    """No leak: if keeper or fork server die at their start, their last words are not lost."""
    library = tmp_path / "pyboinc"
    shutil.copytree(workers._PACKAGE_PARENT / "pyboinc", library)
    (library / "worker" / f"{broken}.py").write_text("raise RuntimeError('bad disk')\n")
    monkeypatch.setattr(workers, "_PACKAGE_PARENT", tmp_path)
    computer = Computer(tmp_path, measure=False)
    assert computer.run(HEAD).reason == "worker died"
    computer.close()
    assert "RuntimeError: bad disk" in capfd.readouterr().err


# -- the means


def test_children_are_found_with_and_without_proc_children() -> None:
    """Processes: with and without CONFIG_PROC_CHILDREN a process's children are found."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in children(os.getpid())
        assert child.pid in children_by_search(os.getpid())
        child.communicate()
    assert child.pid not in children_by_search(os.getpid())


def test_exited_process_has_no_memory_or_children() -> None:
    """Processes: a process that has just ended has no memory, no children, and no error."""
    with subprocess.Popen(["true"]) as child:
        child.wait()
    assert memory_used(child.pid) == 0
    assert children(child.pid) == []
    assert memory_used(os.getpid()) > 0


@pytest.mark.slow
def test_slave_exits_with_parent_without_death_signal(tmp_path: Path, signpost: Fifo) -> None:
    """Processes: without a parent-death signal a slave looks for its parent, and ends with it."""
    child = f"""
import os, sys, signal
sys.path[:] = {sys.path!r}
from pyboinc.worker import processes
os.setpgid(0, 0)
parent = os.getppid()
if os.fork() == 0:
    signal.pause()
processes.watch_parent(parent)
open({signpost.path!r}, "w").write(f"{{os.getpid()}} {{processes.children(os.getpid())[0]}}\\n")
signal.pause()
"""
    parent = f"import subprocess, sys; subprocess.Popen([sys.executable, '-c', {child!r}]).wait()"
    with subprocess.Popen([sys.executable, "-c", parent]) as process:
        pids = signpost.numbers()
        process.kill()
        await_end(*pids)


BOOT = """
import os, sys
boot = {boot!r}
sys.argv = [boot, {root!r}, "keeper", "{connection}", "spawn", ""]
exec(compile(open(boot).read(), boot, "exec"))
"""


def test_system_error_in_worker_is_reported_in_one_line() -> None:
    """Processes: one line, no traceback, and a status of its own: no slave is to blame."""
    text = BOOT.format(
        boot=str(workers._BOOT_SCRIPT), root=str(workers._PACKAGE_PARENT), connection=77
    )
    run = subprocess.run([sys.executable, "-P", "-c", text], capture_output=True, text=True)
    assert run.stderr == "pyboinc: a worker of the emulator ends: Bad file descriptor\n"
    assert run.returncode == boot.EXIT_SYSTEM_FAILED


def test_unreadable_program_directory_ends_worker(tmp_path: Path) -> None:
    """Processes: a disk that fails a fork server is no slave's fault; it is said what failed."""
    computer = Computer(tmp_path)
    archive = pack(tmp_path / "a.zip", {"one.py": HEAD + "pyboinc_return_output(1)", "two.py": ""})
    assert computer.run(archive=archive, slave="one.py").exit_status == 0
    shutil.rmtree(tmp_path / "a")
    assert computer.run(archive=archive, slave="two.py").reason == "worker died"
    said = f"No such file or directory ({tmp_path / 'a'})"
    with pytest.raises(BackendError, match=re.escape(f"slaves fail: {said}; nothing is lost")):
        computer.worker.check_system(computer.stderr())
    with pytest.raises(
        BackendError, match="slaves fail with the error shown above; nothing is lost"
    ):
        computer.worker.check_system("words of a slave\n")


def test_process_limit_is_not_blamed_on_job_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    """Errors: if no worker can be started, the job directory is not to blame."""

    def full(*arguments: object, **options: object) -> None:
        raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    monkeypatch.setattr(subprocess, "Popen", full)
    with pytest.raises(BackendError, match="that runs slaves cannot be started: Resource temp"):
        workers.Worker()
