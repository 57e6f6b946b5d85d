"""What a task needs from Linux and macOS; :mod:`pyboinc.slave.windows` has the same for Windows."""

from __future__ import annotations

import fcntl
import os
import signal
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from mmap import mmap

assert sys.platform != "win32"  # otherwise mypy checks this file for Windows, too

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def parent_pid() -> int:
    """Return the number of the process that started this one; it changes if that is gone."""
    return os.getppid()


def run_child() -> int | None:
    """Start a child of this process, and return None there: it is to run the slave.

    Here return how the child has ended: its exit status, or the number of a signal, below 0.
    Nothing of the slave outlives either process.
    """
    parent = os.getpid()
    if os.getpgrp() != parent:
        os.setpgid(0, 0)  # a volunteer may end the client with Ctrl+C, which is not for us
    from_parent, to_child = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(to_child)
        _die_with_parent(parent, from_parent)
        return None
    _, status = os.waitpid(child, 0)
    try:
        os.killpg(child, signal.SIGKILL)
    except OSError:
        pass  # nothing that the slave has started is left
    if os.WIFEXITED(status):
        return os.WEXITSTATUS(status)
    time.sleep(1)  # if all processes of the computer are being ended, this one is, too
    return -os.WTERMSIG(status)


def _die_with_parent(parent: int, from_parent: int) -> None:
    """Have Linux kill this process and its group when nobody can write to *from_parent* any more.

    They may be in C code, where nothing else stops them.  On macOS only the thread that obeys the
    client sees that the parent is gone.
    """
    os.setpgid(0, 0)
    if sys.platform == "linux":
        fcntl.fcntl(from_parent, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(from_parent, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(from_parent, fcntl.F_SETFL, os.O_ASYNC)
    if os.getppid() != parent:
        os._exit(0)


def shared_memory(slot: str, name: str, size: int) -> mmap:
    """Return the memory that a task in *slot* shares with its client.

    It is a file there, and *name* is for Windows.  Raises ``FileNotFoundError`` if there is none.
    """
    from mmap import mmap  # each slave of the emulator would carry it along

    with open(os.path.join(slot, "boinc_mmap_file"), "r+b") as file:
        return mmap(file.fileno(), size)


def lock(path: str) -> None:
    """Take the lock file *path* until this process ends; ``OSError`` if another process has it."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, 0o666)
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise


def is_alive(process: int) -> bool:
    try:
        os.kill(process, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        pass  # there it is, and it is another user's
    return True


def memory_used(process: int | None = None) -> int:
    """Return the bytes of memory that *process*, or this one, and its descendants have now.

    It is 0 where that can't be told (macOS).
    """
    process = os.getpid() if process is None else process
    try:
        with open(f"/proc/{process}/statm", "rb") as file:
            pages = int(file.read().split()[1])
    except OSError:
        return 0
    return pages * _PAGE_BYTES + sum(map(memory_used, children(process)))


def children(process: int) -> list[int]:
    """Return the processes whose parent is *process* (Linux)."""
    pids: list[int] = []
    try:
        for thread in os.listdir(f"/proc/{process}/task"):
            with open(f"/proc/{process}/task/{thread}/children", "rb") as file:
                pids += map(int, file.read().split())
    except OSError:
        return list(children_by_search(process))
    return pids


def children_by_search(process: int) -> Iterator[int]:
    """As :func:`children`, for kernels without CONFIG_PROC_CHILDREN."""
    for name in os.listdir("/proc") if os.path.isdir("/proc") else ():
        if name.isdigit():
            try:
                with open(f"/proc/{name}/stat", "rb") as file:
                    # The command's name may hold anything, so count from its end.
                    fields = file.read().rpartition(b")")[2].split()
            except OSError:
                continue  # it has just ended
            if int(fields[1]) == process:
                yield int(name)


class ProcessGroup:
    """This process and those that the slave starts: they are paused and ended together."""

    def __init__(self) -> None:
        self._group = 0
        self._shells_cpu_time = 0.0  # of the shells that `pause` has started: not the task's

    def create(self) -> None:
        """Make a process group, to which all belong that this process starts from now on."""
        try:
            os.setpgid(0, 0)
        except PermissionError:
            pass  # it has a group, as the leader of a session
        if os.getpgrp() == os.getpid():
            self._group = os.getpid()

    def cpu_time(self) -> float:
        """Return the CPU time of this process and of its children that have ended."""
        times = os.times()
        return (
            time.process_time()
            + times.children_user
            + times.children_system
            - self._shells_cpu_time
        )

    def pause(self, seconds: float, name: str, client: int) -> None:
        """Pause all of them for so many *seconds*; *name* and *client* are for Windows.

        This thread is paused, too.  So a shell stops the whole process group, and wakes it up.  (A
        fork of this process could not do that: libraries have handlers for a fork, which would run
        in the middle of their work.)
        """
        target = -self._group if self._group else os.getpid()
        # The shell does both, one after the other, and has ended when we go on: whenever each
        # of its signals reaches us, none of them can come too late.
        shell = self._shell(
            f"exec 2> /dev/null; kill -s STOP -- {target}; sleep {seconds:.1f} || sleep 2; "
            f"kill -s CONT -- {target}"
        )
        try:
            _, _, usage = os.wait4(shell, 0)
            self._shells_cpu_time += usage.ru_utime + usage.ru_stime
        except ChildProcessError:
            pass  # the slave waits for any child, and this was one

    def end(self) -> None:
        """Have the slave's processes killed in a second; this process ends by itself."""
        if self._group:
            try:
                self._shell(f"sleep 1; kill -s KILL -- -{self._group} 2> /dev/null")
            except OSError:
                pass  # the client does the same, if there is one

    def _shell(self, script: str) -> int:
        """Start a shell that runs *script*, outside of this process group."""
        return os.posix_spawn("/bin/sh", ["sh", "-c", script], {}, setpgroup=0)
