"""Obeys the BOINC client while the slave computes: its orders are suspend, resume, quit and abort.

A thread looks for orders ten times a second.  It needs Python's lock for that, so it sees nothing
while C code of the slave holds the lock.

When a task is *suspended*, it must not use the processor at all: neither by threads in C code nor
by processes that the slave has started.  The client sends a message, and no SIGSTOP.  So the thread
stops all of them, itself included, for a short nap, and then looks for another order
(``ProcessGroup`` in :mod:`pyboinc.slave.posix` and :mod:`pyboinc.slave.windows`).

*Quit* means: end now, and go on later from the checkpoint.  *Abort* means: end, the result is not
wanted any more.  Both wait until files are written
(:class:`pyboinc.slave.boinc_api.CriticalSection`).  If the client or the process that has started
this one is gone, nobody waits for the result, and the process ends at once.
"""

from __future__ import annotations

import _thread
import os
import sys
import time

from pyboinc.slave.boinc_api import EXIT_ABORTED, EXIT_MEMORY_EXCEEDED, EXIT_TIME_EXCEEDED

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

    from pyboinc.slave.boinc_api import Task

POLL_SECONDS = 0.1
"""The time between two looks for an order."""

REPORT_SECONDS = 1.0
"""The time between two reports of CPU time, and between two looks whether the client lives."""

SHORTEST_NAP_SECONDS, LONGEST_NAP_SECONDS = 0.2, 1.6
"""How long a suspended task sleeps between two looks for an order."""

THROTTLE_SECONDS = 5.0
"""After so long a suspension, each nap is twice as long as the one before.

Until then it may soon be over: a client that limits the use of the processor suspends tasks for a
few seconds, again and again.
"""

OVERDUE_TASK_SECONDS = 86_400.0
"""How long a task may take if it begins after its deadline: the clock may be wrong."""


class Watcher:
    """The thread that obeys the client of *task*."""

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
        """Obey an order if there is one; end if the client is gone."""
        task = self._task
        task.receive("heartbeat")  # it only tells that the client is there; see is_orphan
        order = task.receive("process_control_request")
        if "<reread_app_info/>" in order:
            self._reread_init_data()
        self._obey(order)
        if "<suspend/>" in order:
            with task.critical:
                self._stay_suspended()
        now = time.monotonic()
        if now >= self._next_report:
            self._next_report = now + REPORT_SECONDS
            if task.is_orphan():
                self._exit(0)
            task.report_status()
            self._check_limits(now)

    def _check_limits(self, now: float) -> None:
        """End this process if it takes too much memory, or if it has missed its deadline.

        A client does not do that for a task that has begun.
        """
        reason, status = self._task.memory_limit_message(), EXIT_MEMORY_EXCEEDED
        if reason is None and now > self._deadline:
            reason = "deadline missed: the project no longer waits for this"
            status = EXIT_TIME_EXCEEDED
        if reason is not None:
            with self._task.critical:
                sys.stderr.write(f"{reason}\n")
                self._flush_and_exit(status)

    def _obey(self, order: str) -> None:
        """End this process if *order* is to quit or to abort."""
        if "<quit/>" in order:
            with self._task.critical:
                try:
                    self._task.save_waiting_checkpoint()
                except OSError:
                    pass  # a full disk: the checkpoint before it is still there
                self._flush_and_exit(0)
        if "<abort/>" in order:
            with self._task.critical:
                self._flush_and_exit(EXIT_ABORTED)

    def _flush_and_exit(self, status: int) -> NoReturn:
        for stream in (sys.stdout, sys.stderr):
            try:
                stream.flush()
            except (AttributeError, OSError, ValueError):
                pass  # closed, replaced or None: the slave's own affair
        self._exit(status)

    def _exit(self, status: int) -> NoReturn:
        """End this process now, and what the slave has started with it."""
        self._task.process_group.end()
        os._exit(status)

    def _reread_init_data(self) -> None:
        try:
            self._task.read_init_data()
        except OSError:
            pass  # what was read before still holds

    def _stay_suspended(self) -> None:
        """Let no process of this task run until the client sends ``<resume/>``."""
        nap, slept = SHORTEST_NAP_SECONDS, 0.0
        order = ""
        while "<resume/>" not in order:
            self._task.pause(nap)
            slept += nap
            if slept > THROTTLE_SECONDS:
                nap = min(2 * nap, LONGEST_NAP_SECONDS)
            if self._task.is_orphan():
                self._exit(0)
            self._task.receive("heartbeat")
            order = self._task.receive("process_control_request")
            self._obey(order)
