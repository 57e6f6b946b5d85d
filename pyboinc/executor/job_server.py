"""The job server: a fork of the user's program that forks an ``Executor``'s jobs, one at a time.

It takes its orders from a *keeper*, which supervises one worker's jobs (see ``server_pipes.py``).
Two *lifelines*, pipes whose closing makes the kernel kill a process, leave nothing behind: one
kills this server when its keeper dies, and the other kills the running job when this server dies.
"""

from __future__ import annotations

import ctypes
import os
import re
import signal
import sys
from functools import partial
from socket import socket
from typing import Protocol, TextIO

from pyboinc import slave
from pyboinc.executor.private_files.private_view import PrivateView, create_private_view
from pyboinc.slave.posix import memory_used
from pyboinc.worker import processes, restarts, slave_faults
from pyboinc.worker.framing import pack
from pyboinc.worker.server_pipes import PipeEnds, read_orders, wait_for_slave
from pyboinc.worker.slots import PRINTED_FILES, read_printed

SCRATCH_DIRECTORY = "own"
"""The directory in ``.pyboinc`` that holds the files written by jobs until they are applied."""

_NO_RESULT = b"the call ended its process (os._exit, or another program?)\n"

_THREADED_LIBRARY_PATTERN = re.compile(
    r"/\S*(?:openblas|gomp|iomp|libomp|mkl_rt|blis)\S*\.so\S*$", re.MULTILINE
)
_THREAD_COUNT_SETTERS = (
    "omp_set_num_threads",
    "MKL_Set_Num_Threads",
    "bli_thread_set_num_threads",
    *(
        f"{prefix}openblas_set_num_threads{suffix}"
        for prefix in ("", "scipy_")
        for suffix in ("", "64_", "_64")
    ),
)

is_in_job = False
"""Whether this process is running an ``Executor``'s job."""


class JobRunner(Protocol):
    """Executes jobs; ``state_directory`` is the job directory's ``.pyboinc``."""

    writable_directories: list[str]
    state_directory: str
    private_files: bool

    def run_job(self, job: slave.Instance, view: PrivateView | None) -> int:
        """Run *job*, and return the exit status; *view* is None if files can't be kept private."""


def serve_jobs(runner: JobRunner, connection: socket, pipes: PipeEnds, lifeline: int) -> None:
    """Introduce this process on *connection*, then run jobs until the keeper closes the *pipes*."""
    _prepare_process(pipes, lifeline)
    state = runner.state_directory
    view = None
    if runner.private_files:
        scratch = f"{state}/{SCRATCH_DIRECTORY}"
        view = create_private_view(runner.writable_directories, [".pyboinc", state], scratch)
    job_lifeline, job_lifeline_writer = os.pipe()
    connection.sendall(pack((os.getpid(), memory_used())))
    connection.close()
    server_pid = os.getpid()

    def run_forked_job() -> int:
        os.setpgid(0, 0)
        processes.kill_on_pipe_close(job_lifeline, os.getpid(), whole_group=True)
        if os.getppid() != server_pid:  # it died before the lifeline was armed
            return 1
        processes.close_all(pipes.orders, pipes.pids, pipes.statuses, lifeline, job_lifeline_writer)
        _redirect_output(request.slot)
        run_job = partial(runner.run_job, begin_job(request.slot, request.max_output), view)
        restarts.kill_at(request.restart_point, request.slot)
        return slave_faults.run(run_job, request.fault, request.salt)

    for request in read_orders(pipes):
        pid = os.fork()
        if pid == 0:
            processes.exit_after(run_forked_job)
        status, peak_memory = wait_for_slave(pipes, request, pid)
        if status:
            os.write(pipes.stderr, read_printed(request.slot))
            if os.waitstatus_to_exitcode(status) > 1:  # otherwise a traceback or signal says why
                os.write(pipes.stderr, _NO_RESULT)
        os.write(pipes.statuses, pack((status, peak_memory)))
        if view:
            view.reset()


def _prepare_process(pipes: PipeEnds, lifeline: int) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    processes.kill_on_pipe_close(lifeline, os.getpid())
    processes.become_subreaper()
    processes.offer_to_oom_killer()
    processes.empty_stdin()
    os.dup2(pipes.stderr, 2)
    _use_one_thread()


def _use_one_thread() -> None:
    """Limit each loaded numerical library to one thread, because a fork inherits no others."""
    with open("/proc/self/maps", encoding="utf-8", errors="replace") as maps:
        paths = set(_THREADED_LIBRARY_PATTERN.findall(maps.read()))
    for path in paths:
        library = ctypes.CDLL(path)
        for name in _THREAD_COUNT_SETTERS:
            if hasattr(library, name):
                getattr(library, name)(1)
    for name in ("torch", "numba"):
        if name in sys.modules:
            sys.modules[name].set_num_threads(1)


def begin_job(slot: str, max_output: int) -> slave.Instance:
    """Mark this process as running the job in the working directory *slot*; return that job."""
    global is_in_job
    is_in_job = True
    job = slave.Instance(slot, slave.ModuleRegistry(()), max_output)  # no classes: it uses pickles
    slave.set_current(job)
    return job


def _redirect_output(slot: str) -> None:
    """Redirect stdout and stderr to files, so that the output of two jobs never interleaves."""
    for standard_descriptor, name in enumerate(PRINTED_FILES, start=1):
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND
        descriptor = os.open(f"{slot}/{name}", flags, 0o600)
        os.dup2(descriptor, standard_descriptor)
        os.close(descriptor)
    # A notebook's own streams need a thread, which this fork does not have.
    sys.stdout, sys.stderr = _open_stream(1), _open_stream(2)


def _open_stream(descriptor: int) -> TextIO:
    """Return a line-buffered stream, so that no finished line is lost if the job is killed."""
    return open(
        descriptor, "w", buffering=1, encoding="utf-8", errors="backslashreplace", closefd=False
    )
