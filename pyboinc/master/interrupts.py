"""Turns ^C into a request to stop, so that a master can finish the step that it is taking."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from pyboinc.log import say


class Interrupts:
    """A context in which the first ^C requests a clean stop and the second stops immediately.

    ``is_stop_requested`` tells whether ^C was pressed.  Only the main thread receives signals, so
    in any other thread this context does nothing.
    """

    def __init__(self) -> None:
        self.is_stop_requested = False
        self._stops_at_once = False
        self._previous_handler: Any = None

    def __enter__(self) -> Interrupts:
        if threading.current_thread() is threading.main_thread():
            self._previous_handler = signal.signal(signal.SIGINT, self._on_interrupt)
        return self

    def __exit__(self, *exception: object) -> None:
        if self._previous_handler is not None:
            signal.signal(signal.SIGINT, self._previous_handler)

    def _on_interrupt(self, number: int, frame: FrameType | None) -> None:
        if self.is_stop_requested or self._stops_at_once:
            raise KeyboardInterrupt
        self.is_stop_requested = True
        say("\npyboinc: stopping; press ^C again to stop at once")

    @contextmanager
    def stopping_at_once(self) -> Iterator[None]:
        """Let a single ^C stop immediately, for code that has nothing to finish first."""
        self._stops_at_once = True
        try:
            yield
        finally:
            self._stops_at_once = False
