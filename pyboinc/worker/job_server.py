"""The job server: a fork of the user's program that forks an ``Executor``'s jobs, one at a time.

It takes its orders from a *keeper*, which supervises one worker's jobs (see ``server_pipes.py``).
Two *lifelines*, pipes whose closing makes the kernel kill a process, leave nothing behind: one
kills this server when its keeper dies, and the other kills the running job when this server dies.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from socket import socket
from typing import NoReturn, Protocol, TextIO

from pyboinc import slave
from pyboinc.slave.posix import memory_used
from pyboinc.worker import processes, slave_faults
from pyboinc.worker.framing import pack
from pyboinc.worker.native_threads import use_one_thread
from pyboinc.worker.private_view import PrivateView, create_private_view
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.server_pipes import PipeEnds, read_orders, wait_for_slave
from pyboinc.worker.slots import PRINTED_FILES, read_printed

SCRATCH_DIRECTORY = "own"
"""The directory in ``.pyboinc`` that holds the files written by jobs until they are applied."""

_NO_RESULT = b"the call ended its process (os._exit, or another program?)\n"

_is_in_job = False


class JobRunner(Protocol):
    """Executes jobs; ``state_directory`` is the job directory's ``.pyboinc``."""

    writable_directories: list[str]
    state_directory: str

    def run_job(self, job: slave.Instance, view: PrivateView | None) -> None:
        """Run *job*; *view* is None if the system can't keep a job's files private."""


def serve_jobs(runner: JobRunner, connection: socket, pipes: PipeEnds, lifeline: int) -> None:
    """Introduce this process on *connection*, then run jobs until the keeper closes the *pipes*."""
    _prepare_process(pipes, lifeline)
    state = runner.state_directory
    view = create_private_view(
        runner.writable_directories, [".pyboinc", state], f"{state}/{SCRATCH_DIRECTORY}"
    )
    job_lifeline, job_lifeline_writer = os.pipe()
    connection.sendall(pack((os.getpid(), memory_used())))
    connection.close()
    server_pid = os.getpid()
    server_descriptors = pipes.orders, pipes.pids, pipes.statuses, lifeline, job_lifeline_writer

    def run_forked_job() -> int:
        os.setpgid(0, 0)
        processes.kill_on_pipe_close(job_lifeline, os.getpid(), whole_group=True)
        if os.getppid() != server_pid:  # it died before the lifeline was armed
            return 1
        for descriptor in server_descriptors:
            os.close(descriptor)
        return _run_job(runner, view, request)

    for request in read_orders(pipes):
        pid = os.fork()
        if pid == 0:
            exit_after(run_forked_job)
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
    use_one_thread()


def _run_job(runner: JobRunner, view: PrivateView | None, request: RunRequest) -> int:
    _redirect_output(request.slot)
    job = begin_job(request.slot, request.max_output)

    def run_without_fault() -> int:
        runner.run_job(job, view)
        return 0

    return slave_faults.run(run_without_fault, request.fault, request.salt)


def begin_job(slot: str, max_output: int) -> slave.Instance:
    """Mark this process as running the job in the working directory *slot*; return that job."""
    global _is_in_job
    _is_in_job = True
    job = slave.Instance(slot, slave.ModuleRegistry(()), max_output)  # no classes: it uses pickles
    slave.set_current(job)
    return job


def is_in_job() -> bool:
    """Whether this process is running an ``Executor``'s job."""
    return _is_in_job


def exit_after(function: Callable[[], int | None]) -> NoReturn:
    """Call *function*, then exit with its status without returning to the user's program."""
    status = 1
    try:
        status = function() or 0
    except BaseException as error:  # noqa: BLE001  # reported as Python would at the top level
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        with suppress(BaseException):
            flush_streams()
        os._exit(status)


def flush_streams() -> None:
    """Flush stdout and stderr, if they exist."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        stream.flush()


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
