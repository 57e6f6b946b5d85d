"""Forks a *copy* of the user's program, from which a pool's local processes start (Linux).

    program  --fork-->  copy  --multiprocessing-->  workers                     real files
                              --fork-->  job server  --fork-->  job             private files

The copy preserves the program's state as of a function's first call, and runs none of its code.
It serves *keepers*, the processes that supervise jobs, at one address for each function.  It exits
with the program.
"""

from __future__ import annotations

import atexit
import gc
import multiprocessing
import os
import queue
import signal
import socket
import sys
import threading
import warnings
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from multiprocessing.connection import Connection, wait
from typing import Any

from pyboinc.executor import job_server
from pyboinc.executor.local_runner import LocalRunner
from pyboinc.executor.workers import WorkerOptions, Workers
from pyboinc.reuse.function_keys import reach
from pyboinc.worker import processes
from pyboinc.worker.copy_socket import copy_address, is_same_user
from pyboinc.worker.processes import exit_after
from pyboinc.worker.server_pipes import PipeEnds

MASTER_THREAD_NAME = "pyboinc executor"

_PACKAGES_BROKEN_BY_FORK = frozenset({"polars", "jax", "jaxlib", "tensorflow"})
"""Packages that hang in a fork, waiting for threads that do not exist there."""

_LOCK_TIMEOUT_SECONDS = 5.0
_KILL_TIMEOUT_SECONDS = 2.0

_CHECK_SECONDS = 0.5
"""How often the copy looks for dead processes whose pipes are kept open by their forks."""


class ProgramCopy:
    """A fork of this process in which *runner* executes the jobs of the function in *archive*.

    All *locks* are held during the fork, so that no other thread is in the middle of what they
    guard.  If the program uses a package that can't survive a fork, *spawn* is called instead,
    with the descriptors for a :class:`CopyServer`.  It must start one and return its process ID.
    """

    def __init__(
        self,
        archive: str,
        runner: LocalRunner,
        options: WorkerOptions,
        locks: Sequence[Any],
        spawn: Callable[[int, int], int],
    ) -> None:
        self._program_pid = os.getpid()
        self._has_workers = not runner.private_files
        self._lock = threading.RLock()
        self._control, control = multiprocessing.Pipe()
        with control, _listen(self._program_pid, archive) as listener:
            if options.forks and _is_fork_unsafe():
                self._pid = spawn(listener.fileno(), control.fileno())
            else:
                self._pid = _fork_holding(locks)
            if self._pid == 0:
                self._control.close()
                server = partial(CopyServer, self._program_pid, control, runner, options)
                exit_after(lambda: server(archive, listener).serve())
        atexit.register(self.stop)  # as in Python, workers are joined even without a shutdown

    def adopt(self, archive: str, runner: LocalRunner, key: bytes) -> bool:
        """Give the workers another function; return False if it needs a copy of its own.

        *key* is the hash of all that the function refers to.  Its results are stored under that
        hash, so it must be the same in the copy.
        """
        if not self._has_workers:
            return False
        try:
            function = runner.pickle_function()
            with self._lock:
                self._control.send((archive, function, key))
                return bool(self._control.recv() == archive)
        except Exception:  # noqa: BLE001  # it can't be pickled, or the copy has died
            return False

    def stop(self, signal_number: int | None = None) -> None:
        """End the copy and wait for its workers, which are first sent a signal if one is given.

        Job servers keep running until their keepers stop them.
        """
        if os.getpid() != self._program_pid:
            return
        with self._lock:
            if not self._pid:
                return
            try:
                with self._control, suppress(OSError):
                    if self._has_workers:
                        self._control.send(signal_number)
                        is_killed = signal_number == signal.SIGKILL
                        self._control.poll(_KILL_TIMEOUT_SECONDS if is_killed else None)
            finally:
                pid = self._pid
                self._pid = 0
                atexit.unregister(self.stop)
                with suppress(ProcessLookupError, ChildProcessError):  # the program has reaped it
                    os.kill(pid, signal.SIGKILL)
                    os.waitpid(pid, 0)


class CopyServer:
    """The main loop of the copy; *control* leads to the :class:`ProgramCopy`.

    *locks* are held during the fork of a job server, because a spawned copy may have threads.
    """

    def __init__(
        self,
        program_pid: int,
        control: Connection,
        runner: LocalRunner,
        options: WorkerOptions,
        archive: str,
        listener: socket.socket,
        locks: Sequence[Any] = (),
    ) -> None:
        _detach_from_program()
        if options.forks:
            _use_one_thread()
        self._program_pid = program_pid
        self._control = control
        self._runner = runner
        self._forks = options.forks
        self._listeners = [listener]
        self._locks = locks
        self._workers = Workers(runner, options, archive)
        self._is_stopped = False

    def serve(self) -> None:
        try:
            while not self._is_stopped and os.getppid() == self._program_pid:
                handlers = self._workers.handlers()
                handlers |= {each: partial(self._accept, each) for each in self._listeners}
                handlers[self._control] = self._read_command
                # One at a time, because a handler may close the descriptors of others.
                for ready in wait(list(handlers), _CHECK_SECONDS)[:1]:
                    handlers[ready]()
                self._workers.update()
        finally:
            for listener in self._listeners:
                listener.close()
            processes.kill_children()  # including those that calls started in separate sessions
            job_server.run_multiprocessing_finalizers()

    def _read_command(self) -> None:
        try:
            command = self._control.recv()
        except (EOFError, OSError):  # the program has died
            command = signal.SIGKILL
        if not isinstance(command, tuple):
            self._workers.stop(command)
            self._is_stopped = True
            return
        archive, function, key = command
        is_adopted = not self._forks or self._has_same_state(function, key)
        if is_adopted:
            self._workers.functions[archive] = function
            self._listeners.append(_listen(self._program_pid, archive))
        self._control.send(archive if is_adopted else None)

    def _has_same_state(self, function: bytes, key: bytes) -> bool:
        """Whether a pickled function has this *key* here, and finds its locks free."""
        if pid := os.fork():  # unpickling may run the user's code
            return os.waitpid(pid, 0)[1] == 0
        is_same = False
        try:
            found = reach(self._runner.with_function(function).function, self._runner.initializer)
            are_free = all(lock.acquire(blocking=False) for lock in found.locks.values())
            is_same = are_free and found.key() == key
        finally:
            os._exit(0 if is_same else 1)

    def _accept(self, listener: socket.socket) -> None:
        connection, _ = listener.accept()
        with connection:
            if not is_same_user(connection):
                return
            _, descriptors, _, _ = socket.recv_fds(connection, 1, 5)  # four pipes, one lifeline
            if not descriptors:  # the keeper has died
                return
            pipes = PipeEnds(*descriptors[:-1])
            lifeline = descriptors[-1]
            if not self._runner.private_files:
                os.close(lifeline)
                with suppress(OSError):  # a dead keeper is noticed on its pipes
                    connection.sendall(self._workers.add_keeper(pipes))
                return
            if _fork_holding(self._locks) == 0:
                listener.close()
                self._control.close()
                exit_after(
                    partial(job_server.serve_jobs, self._runner, connection, pipes, lifeline)
                )
            processes.close_all(*descriptors)


def _listen(program_pid: int, archive: str) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(copy_address(program_pid, archive))
    listener.listen(64)
    return listener


def _is_fork_unsafe() -> bool:
    with suppress(KeyError, AttributeError, ValueError):  # numba has started no threads
        if sys.modules["numba"].threading_layer() == "omp":  # it would terminate the fork
            return True
    return bool(_PACKAGES_BROKEN_BY_FORK & sys.modules.keys())


def _fork_holding(locks: Sequence[Any]) -> int:
    """Fork while no other thread holds one of the *locks*, if possible; the child's are free."""
    with _holding(locks), warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # our own threads are harmless
        processes.flush_streams()  # or every job would print the buffered text again
        pid = os.fork()
    if pid == 0:
        for lock in locks:
            lock._at_fork_reinit()
    return pid


@contextmanager
def _holding(locks: Sequence[Any]) -> Iterator[None]:
    """Hold those *locks* that can be acquired; the calling thread may hold the others itself."""
    others = set(threading.enumerate()) - {threading.current_thread()}
    can_be_released = any(thread.name != MASTER_THREAD_NAME for thread in others)
    timeout = _LOCK_TIMEOUT_SECONDS if can_be_released else 0
    held = [lock for lock in locks if lock.acquire(timeout=timeout)]
    try:
        yield
    finally:
        for lock in held:
            lock.release()


def _detach_from_program() -> None:
    os.setpgid(0, 0)  # leave the program's group, so that Ctrl-C reaches only the program
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    processes.become_subreaper()
    if module := sys.modules.get("multiprocessing.forkserver"):  # only its parent can use one
        module._forkserver._forkserver_pid = None
    _reset_thread_pools()
    gc.freeze()  # or the first collection in each job would copy all of the program's memory


def _reset_thread_pools() -> None:
    """Make each ``ThreadPoolExecutor`` start new threads, instead of waiting for the program's."""
    threads = sys.modules[ThreadPoolExecutor.__module__]._threads_queues
    for pool in gc.get_objects() if threads else ():
        if issubclass(type(pool), ThreadPoolExecutor):
            pool._threads = set()
            pool._work_queue = queue.SimpleQueue()
            pool._idle_semaphore = threading.Semaphore(0)
    threads.clear()


def _use_one_thread() -> None:
    """Limit each loaded numerical library to one thread, because a fork inherits no others."""
    variables = set(os.environ)
    import threadpoolctl  # imported late, because that sets an environment variable

    for name in os.environ.keys() - variables:
        del os.environ[name]
    with warnings.catch_warnings(action="ignore"):  # about the program's choice of libraries
        threadpoolctl.threadpool_limits(1)
    if "torch" in sys.modules:
        sys.modules["torch"].set_num_threads(1)
