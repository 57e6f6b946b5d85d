"""Ends processes when the process that started them dies, even if it dies of SIGKILL.

A *lifeline* is a pipe to which nothing is ever written.  When the process that holds its write end
dies, the process group at its read end is killed (:func:`kill_on_pipe_close`).  That works even
while the group is busy in C code.

On Linux, a *subreaper* also adopts its orphaned descendants, so that it can find and kill those
that have left their process group.  Other systems have no subreapers, and such orphans survive.
"""

from __future__ import annotations

import fcntl
import os
import signal
import struct
import sys

from pyboinc.system import LINUX
from pyboinc.system.descriptors import open_descriptors

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from collections.abc import Callable

# From Linux's fcntl.h and prctl.h.
_F_SETOWN_EX = 15
_F_OWNER_PGRP = 2
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36

_PARENT_CHECK_SECONDS = 0.2

_GUARD_SCRIPT = """\
trap '' HUP INT TERM
exec 3<&0 > /dev/null 2>&1
cd /
{ read -r line <&3; kill -s KILL 0; } &
"""
"""Leaves a *guard* behind: a shell that kills its own process group at the end of its input.

The first shell exits, so the guard is not a child that a program could wait for by mistake.
"""


def kill_on_pipe_close(reader: int, leader: int) -> None:
    """Have the process group of *leader* killed when a pipe's last writer closes.

    *leader* is this process or its child, and must keep the read end, *reader*, open.  Kill the
    group when it has done its work, or else its guard stays until the pipe closes.
    """
    if sys.platform == "linux":
        # Linux can send a signal when a pipe becomes readable, which a lifeline does at its end.
        fcntl.fcntl(reader, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(reader, _F_SETOWN_EX, struct.pack("ii", _F_OWNER_PGRP, leader))
        fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)
    else:
        _start_guard(reader, leader)


def _start_guard(reader: int, leader: int) -> None:
    actions: list[tuple[int, ...]] = [(os.POSIX_SPAWN_DUP2, reader, 0)]
    # The guard must not keep other pipes open, because their closing shows that a process is gone.
    actions += [(os.POSIX_SPAWN_CLOSE, descriptor) for descriptor in _inheritable_descriptors()]
    command = ["sh", "-c", _GUARD_SCRIPT]
    try:
        if leader != os.getpid():  # the child may not have created its group yet
            os.setpgid(leader, leader)
        shell = os.posix_spawn("/bin/sh", command, {}, file_actions=actions, setpgroup=leader)
    except ProcessLookupError, PermissionError:
        if leader == os.getpid():
            raise
        return  # the child has already exited
    os.waitpid(shell, 0)


def _inheritable_descriptors() -> list[int]:
    descriptors = []
    for descriptor in open_descriptors():
        try:
            if descriptor > 2 and os.get_inheritable(descriptor):
                descriptors.append(descriptor)
        except OSError:
            continue  # that of the listing
    return descriptors


def call_when_parent_dies(parent: int, callback: Callable[[], object]) -> None:
    """Call *callback* in this process, but not in its forks, once the process *parent* is gone."""
    pid = os.getpid()
    if sys.platform == "linux":
        unused_signal = signal.SIGRTMIN + 7
        signal.signal(unused_signal, lambda *_: os.getpid() == pid and callback())
        signal_when_parent_dies(parent, unused_signal)
        return

    # A thread would make this process unsafe to fork, so a timer looks for the parent.
    def on_alarm(*_: object) -> None:
        if os.getpid() != pid:  # a fork has no such timer, and has set an alarm of its own
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            signal.raise_signal(signal.SIGALRM)
        elif os.getppid() != parent:
            signal.setitimer(signal.ITIMER_REAL, 0)
            callback()

    signal.signal(signal.SIGALRM, on_alarm)
    signal.setitimer(signal.ITIMER_REAL, _PARENT_CHECK_SECONDS, _PARENT_CHECK_SECONDS)


def signal_when_parent_dies(parent: int, signal_number: int) -> None:
    """Have the kernel send this process a signal when *parent* dies, even after an exec (Linux)."""
    if LINUX:
        _prctl(_PR_SET_PDEATHSIG, signal_number)
        if os.getppid() != parent:  # it died before we asked
            os.kill(os.getpid(), signal_number)


def become_subreaper() -> None:
    """Adopt every descendant of this process that becomes an orphan (Linux)."""
    if LINUX:
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def offer_to_oom_killer() -> None:
    """Make Linux prefer to kill this process and its children when memory runs out."""
    if LINUX:
        try:
            with open("/proc/self/oom_score_adj", "w", encoding="ascii") as file:
                file.write("500")
        except OSError:
            pass  # the score is already higher


def _prctl(option: int, value: int) -> None:
    import ctypes  # only now, because a forked slave must start quickly

    ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value))
