"""Runs each of a pool's local jobs in a fresh fork that has private files.

Setting up private files is slow, so it is done once, in a *job server*.  The job server is a fork
of the program copy, and forks one job at a time.  It receives these jobs from a keeper.  Long-lived
workers also use the functions here that start and end a job.

Two lifelines ensure that no process is left behind: one kills the job server when its keeper dies,
and the other kills the running job when the job server dies.
"""

from __future__ import annotations

import multiprocessing.util
import os
import signal
import sys
from functools import partial
from socket import socket
from typing import Any, TextIO

from pyboinc import slave
from pyboinc.executor.local.local_runner import LocalRunner
from pyboinc.executor.local.private_files.private_view import PrivateView, create_private_view
from pyboinc.jobs.state_names import STATE_DIRECTORY
from pyboinc.slave.calls.worker_name import name_as_worker
from pyboinc.system import lifetimes
from pyboinc.system.process_table import memory_used
from pyboinc.worker import processes, restarts, slave_faults
from pyboinc.worker.framing import pack
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.server_pipes import PipeEnds, SlaveExit, read_orders, send_exit, wait_for_slave
from pyboinc.worker.slots import PRINTED_FILES, read_printed

SCRATCH_DIRECTORY = "own"
"""The directory in ``.pyboinc`` that holds the files written by jobs until they are applied."""

_NO_RESULT_MESSAGE = b"the call ended its process (os._exit, or another program?)\n"

_multiprocessing_util: Any = multiprocessing.util
"""The module with the private functions that ``multiprocessing`` calls when one of its processes
starts or ends.  They have no type stubs."""

is_in_job = False
"""Whether this process is running a job of a pool."""


def serve_jobs(runner: LocalRunner, connection: socket, pipes: PipeEnds, lifeline: int) -> None:
    """Run jobs until the keeper closes the *pipes*.

    First this process sends its ID and its memory use to the keeper, on *connection*.
    """
    _prepare_process(pipes, lifeline)

    state = runner.state_directory
    scratch = f"{state}/{SCRATCH_DIRECTORY}"
    view = None
    if not runner.runs_alone:
        view = create_private_view(runner.writable_directories, [STATE_DIRECTORY, state], scratch)

    job_lifeline, job_lifeline_writer = os.pipe()
    connection.sendall(pack((os.getpid(), memory_used())))
    connection.close()
    server_pid = os.getpid()

    def run_forked_job() -> int:
        os.setpgid(0, 0)
        processes.die_with_parent(job_lifeline, server_pid)
        processes.close_all(pipes.orders, pipes.pids, pipes.statuses, lifeline, job_lifeline_writer)
        redirect_output(request.slot)
        name_as_worker()
        # Give inherited `multiprocessing` queues and managers their own threads and connections.
        _multiprocessing_util._run_after_forkers()
        status = run_request(runner, request, view)
        run_multiprocessing_finalizers()
        return status

    for request in read_orders(pipes):
        if view:
            view.prepare(request.name)
        pid = os.fork()
        if pid == 0:
            processes.exit_after(run_forked_job)
        report_end(pipes, request.slot, wait_for_slave(pipes, request, pid))
        if view:
            view.reset()


def _prepare_process(pipes: PipeEnds, lifeline: int) -> None:
    """Make this process a job server, which leads its own group and dies with its keeper."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.setpgid(0, 0)
    lifetimes.kill_on_pipe_close(lifeline, os.getpid())
    lifetimes.become_subreaper()
    lifetimes.offer_to_oom_killer()
    processes.empty_stdin()
    os.dup2(pipes.stderr, 2)


def run_request(runner: LocalRunner, request: RunRequest, view: PrivateView | None) -> int:
    """Run a job in this process, with any faults that *request* injects for testing."""
    job = begin_job(request.slot, request.max_output)
    run_job = partial(runner.run_job, job, view, request.name)
    restarts.kill_at(request.restart_point, request.slot)
    return slave_faults.run(run_job, request.fault, request.salt)


def report_end(pipes: PipeEnds, slot: str, slave_exit: SlaveExit) -> None:
    """Tell the keeper how the job in *slot* has ended, and what it printed if it failed."""
    if wait_status := slave_exit.wait_status:
        os.write(pipes.stderr, read_printed(slot))
        # With exit code 1 or a signal, the traceback or the signal already explains the failure.
        if os.waitstatus_to_exitcode(wait_status) > 1:
            os.write(pipes.stderr, _NO_RESULT_MESSAGE)
    send_exit(pipes, slave_exit)


def run_multiprocessing_finalizers() -> None:
    """Flush this process's queues and remove its temporary files, before it exits."""
    _multiprocessing_util._run_finalizers()


def enter_job_process() -> None:
    """Mark this process as one that runs the user's calls."""
    global is_in_job
    is_in_job = True


def begin_job(slot: str, max_output: int) -> slave.Instance:
    """Mark this process as running the job in *slot*; return that job."""
    enter_job_process()
    # The registry of allowed classes is empty, because local jobs pickle their objects.
    job = slave.Instance(slot, slave.ModuleRegistry(()), max_output)
    slave.set_current(job)
    return job


def redirect_output(slot: str) -> None:
    """Redirect stdout and stderr to files, so that the output of two jobs never interleaves."""
    for standard_descriptor, name in enumerate(PRINTED_FILES, start=1):
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_APPEND
        descriptor = os.open(f"{slot}/{name}", flags, 0o600)
        os.dup2(descriptor, standard_descriptor)
        os.close(descriptor)
    open_streams()


def open_streams() -> None:
    """Give this process its own ``sys.stdout`` and ``sys.stderr``, before its first job."""
    # `is_in_job` is false only until the process first runs the user's code.  Later jobs thus keep
    # any streams that the pool's initializer has set.
    if not is_in_job:
        # The inherited streams may be a notebook's, which need a thread that this fork does not
        # have.
        sys.stdout = _open_stream(1)
        sys.stderr = _open_stream(2)


def _open_stream(descriptor: int) -> TextIO:
    """Return a line-buffered stream, so that no finished line is lost if the job is killed."""
    return open(
        descriptor, "w", buffering=1, encoding="utf-8", errors="backslashreplace", closefd=False
    )
