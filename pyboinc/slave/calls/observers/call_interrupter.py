"""Interrupts a running call with a signal, so that a check can stop it by raising an exception."""

from __future__ import annotations

import os
import signal
import threading
from contextlib import contextmanager
from typing import Any, Callable, Iterator

_GRACE_SECONDS = 1.0
"""The delay of :meth:`interrupt_soon`.  Libraries often test for a file just before writing it."""

_posix_signal: Any = signal  # Windows lacks some of its names


class CallInterrupter:
    """Interrupts the thread that creates it.  This works only in the main thread, on POSIX."""

    def __init__(self) -> None:
        self._thread = threading.get_ident()
        self._process = os.getpid()
        self._check: Callable[[], None] | None = None  # None between calls
        self._timer: threading.Timer | None = None

    @property
    def is_in_call(self) -> bool:
        """Whether a call is running in this process, rather than in the parent of this fork."""
        return self._check is not None and self._process == os.getpid()

    @contextmanager
    def checking(self, check: Callable[[], None]) -> Iterator[None]:
        """Run *check* whenever the call in the ``with`` block is interrupted."""
        self._check = check
        try:
            yield
        finally:
            self._check = None
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None

    def handle_signal(self) -> bool:
        """Install the handler; return False if this thread or this system cannot have one."""
        is_main_thread = threading.current_thread() is threading.main_thread()
        if not (hasattr(signal, "SIGURG") and is_main_thread):
            return False
        # Programs leave this signal alone, unlike SIGALRM.
        signal.signal(_posix_signal.SIGURG, self._on_signal)
        return True

    def interrupt_soon(self) -> None:
        """Interrupt the call after a grace period, unless that is due already."""
        if self._timer is None and self.handle_signal():
            self._timer = threading.Timer(_GRACE_SECONDS, self._send_signal)
            self._timer.start()

    def interrupt_now(self) -> None:
        """Kill the call's subprocesses, and interrupt it.  Call this from another thread."""
        from pyboinc.system.task import task_system

        if self.is_in_call:
            # os.system() waits despite a signal, and in Python 3.11 a traced thread hangs while
            # one is pending.  So the subprocesses go first.
            posix_task: Any = task_system
            posix_task.kill_subprocesses()
            self._send_signal()

    def _send_signal(self) -> None:
        _posix_signal.pthread_kill(self._thread, _posix_signal.SIGURG)

    def _on_signal(self, *_: object) -> None:
        if self._check is not None and self.is_in_call:
            self._timer = None
            self._check()
