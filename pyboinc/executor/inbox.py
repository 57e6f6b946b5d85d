"""Passes calls from the program's threads to the master thread, which turns them into jobs."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

from pyboinc.executor.program_calls import Call
from pyboinc.executor.program_function import ProgramFunction

FunctionCall = tuple[ProgramFunction, Call]

_POLL_SECONDS = 0.001

_CONFIRMING_POLLS = 2
"""Consecutive polls that must find the program waiting: a thread just woken still looks asleep."""

_WAITING_FUNCTIONS = {"wait", "join", "_wait_for_tstate_lock"}
"""The functions in ``threading`` in which one thread blocks on another."""

_CPU_TICK_SECONDS = 0.002
"""A program that uses less CPU time than this is only polling its futures, not computing."""


class Inbox:
    """A thread-safe queue of calls that the master has not taken yet.

    While ``closing`` is set, no more calls are expected, and the master does not wait for any.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._calls: list[FunctionCall] = []
        self.closing = False

    def put(self, calls: Sequence[FunctionCall]) -> None:
        """Add *calls*."""
        with self._changed:
            self._calls += calls
            self._changed.notify_all()

    def take(self) -> list[FunctionCall]:
        """Remove and return all queued calls."""
        with self._changed:
            calls, self._calls = self._calls, []
            return calls

    def futures(self) -> list[Future[Any]]:
        """Return the futures of the calls that have not been taken."""
        return [call.future for _, call in self._calls]

    def close(self) -> None:
        """Tell the master that no more calls are expected now."""
        with self._changed:
            self.closing = True
            self._changed.notify_all()

    def settle(self, seconds: float, in_virtual_time: bool = False) -> None:
        """Block until the program waits for results, or has submitted nothing for *seconds*.

        With *in_virtual_time* (a simulation), CPU use also counts as activity, because simulated
        time must not advance while the program computes.
        """
        activity, deadline, times_seen_waiting = None, 0.0, 0
        while times_seen_waiting < _CONFIRMING_POLLS:
            cpu_ticks = _cpu_ticks() if in_virtual_time else 0
            activity_now = len(self._calls), cpu_ticks
            if activity_now != activity:
                activity, deadline = activity_now, time.monotonic() + seconds
            elif time.monotonic() >= deadline:
                return
            time.sleep(_POLL_SECONDS)
            times_seen_waiting = times_seen_waiting + 1 if _is_program_waiting() else 0

    def wait(self, seconds: float) -> bool:
        """Wait up to *seconds* for a call; return whether one is queued.

        Returns early if the inbox is closing or the program's main thread has ended.
        """
        deadline = time.monotonic() + seconds
        with self._changed:
            while not self._calls and not self.closing:
                seconds_left = deadline - time.monotonic()
                if seconds_left <= 0 or not threading.main_thread().is_alive():
                    break
                self._changed.wait(min(seconds_left, 0.1))
            return bool(self._calls)


def _is_program_waiting() -> bool:
    """Whether the main thread has ended or is blocked on another thread, e.g.  for a result."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    if frame is None:
        return True
    code = frame.f_code
    return code.co_filename == threading.__file__ and code.co_name in _WAITING_FUNCTIONS


def _cpu_ticks() -> int:
    """Return the processor time of the program's main thread, in ticks; 0 if it is not known."""
    main = threading.main_thread().ident
    if main is None or not hasattr(time, "pthread_getcpuclockid"):  # macOS
        return 0
    return int(time.clock_gettime(time.pthread_getcpuclockid(main)) / _CPU_TICK_SECONDS)
