"""Handles the BOINC client's orders (suspend, resume, quit, abort) while a job is running.

A thread polls for orders ten times a second.  It needs the GIL, so it is blocked while C code in
the slave holds the GIL.

A *suspended* task must not use the CPU at all, even in native threads or subprocesses.  The client
only sends a message, not SIGSTOP.  The thread therefore stops all of the task's processes, itself
included, for a short time (a *nap*), and then polls again (``ProcessGroup`` in
:mod:`pyboinc.system.task`).

*Quit* means exit now and resume later from the checkpoint.  *Abort* means exit, because the result
is no longer wanted.  Both first take the lock ``task.critical``, which the slave holds during work
that must not be interrupted, such as saving a checkpoint.  If the client or the parent process has
died, the task is an *orphan*: nobody is waiting for its result, so the process exits immediately.
"""

from __future__ import annotations

import _thread  # `threading` takes longer to import
import os
import sys
import time
from typing import NoReturn

from pyboinc.slave.boinc_api import EXIT_ABORTED, EXIT_MEMORY_EXCEEDED, EXIT_TIME_EXCEEDED, Task
from pyboinc.slave.stdout import flush_streams

POLL_SECONDS = 0.1
REPORT_SECONDS = 1.0  # between status reports, and between checks that the client is alive
SHORTEST_NAP_SECONDS = 0.2
LONGEST_NAP_SECONDS = 1.6

THROTTLE_SECONDS = 5.0
"""After a suspension has lasted this long, the naps start to double in length.

A shorter suspension may end soon: a client throttles CPU use by repeatedly suspending tasks for a
few seconds.
"""

OVERDUE_TASK_SECONDS = 86_400.0
"""How long a task may run if its deadline has already passed when it starts.

It is not stopped at once, because the host's clock may be wrong.
"""


class Watcher:
    """A background thread that carries out the client's orders and enforces *task*'s limits."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self._next_report = 0.0
        seconds_left = task.deadline() - time.time()
        if seconds_left <= 0:
            seconds_left = OVERDUE_TASK_SECONDS
        self._deadline = time.monotonic() + seconds_left

    def start(self) -> None:
        self._task.process_group.create()
        _thread.start_new_thread(self._run, ())

    def _run(self) -> None:
        while True:
            time.sleep(POLL_SECONDS)
            self.poll()

    def poll(self) -> None:
        """Handle a pending order; periodically report status and check the client and limits."""
        task = self._task
        task.receive("heartbeat")  # discarded: is_orphan() detects a dead client instead
        if task.has_order():
            # A job that has finished keeps this lock, and so leaves the order to its group.
            with task.critical:
                if "<suspend/>" in self._handle_next_order():
                    self._stay_suspended()
        now = time.monotonic()
        if now >= self._next_report:
            self._next_report = now + REPORT_SECONDS
            if task.is_orphan():
                self._exit(0)
            task.report_status()
            self._check_limits(now)

    def _check_limits(self, now: float) -> None:
        """Exit if the task exceeds its memory limit or has missed its deadline.

        The client does not do this for a task that has already started.
        """
        reason = self._task.memory_limit_message()
        status = EXIT_MEMORY_EXCEEDED
        if reason is None and now > self._deadline:
            reason = "deadline missed: the project no longer waits for this"
            status = EXIT_TIME_EXCEEDED
        if reason is not None:
            with self._task.critical:
                sys.stderr.write(f"{reason}\n")
                self._flush_and_exit(status)

    def _handle_next_order(self) -> str:
        """Receive an order and return it; carry it out, unless it is to suspend or resume.

        The caller holds ``task.critical``.
        """
        order = self._task.receive("process_control_request")
        if "<reread_app_info/>" in order:
            try:
                self._task.read_init_data()
            except OSError:
                pass  # keep the data that was read earlier
        if "<quit/>" in order:
            try:
                # Write the slave's latest checkpoint, if that was put off until later.
                self._task.save_waiting_checkpoint()
            except OSError:
                pass  # for example a full disk; the previous checkpoint is still intact
            self._flush_and_exit(0)
        if "<abort/>" in order:
            self._flush_and_exit(EXIT_ABORTED)
        return order

    def _flush_and_exit(self, status: int) -> NoReturn:
        flush_streams()
        self._exit(status)

    def _exit(self, status: int) -> NoReturn:
        """Exit immediately, and terminate the slave's subprocesses."""
        self._task.before_exit()
        # On POSIX, this starts a timer that kills the subprocesses a second after the exit.
        self._task.process_group.end_on_exit()
        os._exit(status)

    def _stay_suspended(self) -> None:
        nap = SHORTEST_NAP_SECONDS
        slept = 0.0
        order = ""
        while "<resume/>" not in order:
            self._task.pause(nap)
            slept += nap
            if slept > THROTTLE_SECONDS:
                nap = min(2 * nap, LONGEST_NAP_SECONDS)
            if self._task.is_orphan():
                self._exit(0)
            self._task.receive("heartbeat")
            order = self._handle_next_order()
