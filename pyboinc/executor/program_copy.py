"""Forks a *copy* of the user's program, from which the jobs of an ``Executor`` are forked (Linux).

    program  --fork-->  copy  --fork-->  job server, one for each keeper  --fork-->  job

The copy preserves the program's state as of a function's first call.  It only waits for *keepers*,
the processes that supervise each worker's jobs, and forks a job server for each one that connects.
It watches the program through a ``pidfd``, and exits with it.
"""

from __future__ import annotations

import gc
import os
import select
import signal
import socket
import sys
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from pyboinc.errors import PyboincError
from pyboinc.executor.job_server import JobRunner, serve_jobs
from pyboinc.worker import processes
from pyboinc.worker.copy_socket import copy_address, is_same_user
from pyboinc.worker.processes import exit_after, open_pidfd
from pyboinc.worker.server_pipes import PipeEnds

_PACKAGES_BROKEN_BY_FORK = frozenset({"polars", "jax", "jaxlib", "tensorflow"})
"""Packages that hang in a fork, waiting for threads that do not exist there."""

_LOCK_TIMEOUT_SECONDS = 5.0


class ProgramCopy:
    """A fork of this process in which *runner* executes the jobs of one function's archive.

    All *locks* are held during the fork, so that no other thread is in the middle of what they
    guard.  If the program has imported a package that can't survive a fork, *spawn* is called
    instead.  It must start a process that calls :func:`serve_keepers`, and return its ID.
    """

    def __init__(
        self,
        archive_directory: str,
        runner: JobRunner,
        locks: Sequence[Any],
        spawn: Callable[[socket.socket], int],
    ) -> None:
        self._program_pid = os.getpid()
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(copy_address(self._program_pid, archive_directory))
            listener.listen(64)
            if _PACKAGES_BROKEN_BY_FORK & sys.modules.keys():
                self._pid = spawn(listener)
                return
            with _holding(locks), warnings.catch_warnings():
                warnings.simplefilter("ignore", DeprecationWarning)  # our own threads are harmless
                processes.flush_streams()  # or every job would print the buffered text again
                self._pid = os.fork()
            if self._pid == 0:
                exit_after(partial(serve_keepers, listener, self._program_pid, runner))

    def kill(self) -> None:
        """Kill the copy; its job servers keep running until their keepers stop them."""
        if self._pid and os.getpid() == self._program_pid:
            os.kill(self._pid, signal.SIGKILL)
            os.waitpid(self._pid, 0)
            self._pid = 0


def serve_keepers(
    listener: socket.socket, program_pid: int, runner: JobRunner, locks: Sequence[Any] = ()
) -> None:
    """In the copy: fork a job server for each keeper that connects, until the program exits.

    *locks* are held during each fork, because a spawned copy may have threads.
    """
    _detach_from_program()
    try:
        program_exit = open_pidfd(program_pid)  # readable when the program has ended
    except ProcessLookupError:
        return
    poller = select.poll()
    poller.register(program_exit, select.POLLIN)
    poller.register(listener, select.POLLIN)
    while os.getppid() == program_pid and program_exit not in dict(poller.poll()):
        connection, _ = listener.accept()
        with connection:
            if not is_same_user(connection):
                continue
            _, descriptors, _, _ = socket.recv_fds(connection, 1, 5)  # four pipes, one lifeline
            if not descriptors:  # the keeper has died
                continue
            with _holding(locks):
                server_pid = os.fork()
            if server_pid == 0:
                os.close(program_exit)
                listener.close()
                *pipes, lifeline = descriptors
                exit_after(partial(serve_jobs, runner, connection, PipeEnds(*pipes), lifeline))
            processes.close_all(*descriptors)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    processes.kill_children()  # including those that jobs started in separate sessions


def _detach_from_program() -> None:
    os.setpgid(0, 0)  # leave the program's group, so that Ctrl-C reaches only the program
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # job servers leave no zombies
    processes.become_subreaper()
    gc.freeze()  # or the first collection in each job would copy all of the program's memory


@contextmanager
def _holding(locks: Sequence[Any]) -> Iterator[None]:
    """Acquire *locks* for this context; a child forked inside it also releases its copies."""
    with ExitStack() as stack:
        for lock in locks:
            if not lock.acquire(timeout=_LOCK_TIMEOUT_SECONDS):
                raise PyboincError(
                    f"a thread holds {lock!r} for longer than {_LOCK_TIMEOUT_SECONDS:g} s, and the "
                    "function may wait for it: submit the calls while no thread holds that lock"
                )
            stack.callback(lock.release)
        yield
