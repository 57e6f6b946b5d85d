"""Finds the threads that still run in a worker when a call has returned.

What such a thread does later can't be attributed to a call, so a cache could not reproduce it.
"""

from __future__ import annotations

import sys
import threading
import time

_STOP_SECONDS = 0.2
"""How long a thread may take to end if the call has just told it to, as by cancelling a timer."""


class LeftoverThreads:
    """The threads that are started in this process from now on, and have work to finish.

    Daemon threads and those of a ``ThreadPoolExecutor`` do not count, because they stay when they
    have nothing to do.
    """

    def __init__(self) -> None:
        self._earlier = set(threading.enumerate())
        self._running: set[threading.Thread] = set()  # at the last check

    def outlast_grace_period(self) -> bool:
        """Give new threads a moment to end, and return whether any thread still runs."""
        pooled = getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", ())
        threads = {
            thread
            for thread in threading.enumerate()
            if not thread.daemon and thread not in self._earlier and thread not in pooled
        }
        threads.discard(threading.current_thread())
        deadline = time.monotonic() + _STOP_SECONDS
        for thread in filter(threading.Thread.is_alive, threads - self._running):
            thread.join(max(deadline - time.monotonic(), 0.0))
        self._running = set(filter(threading.Thread.is_alive, threads))
        return bool(self._running)
