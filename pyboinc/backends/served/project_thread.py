"""Calls from the web server's thread into the project's, the only one that may change the project.

The web server hands over a function, and waits.  The project's loop runs all waiting functions,
makes their changes durable with one commit, and only then returns the results.  So a kill can't
undo anything that a client was told.  And a thousand clients wait for one commit together, instead
of a thousand commits.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Protocol, TypeVar

from pyboinc.errors import PyboincError
from pyboinc.worker import processes

_T = TypeVar("_T")

_MAX_CALLS_PER_TURN = 500
"""The most calls that are run before the project's loop does its other work."""


class RunInProject(Protocol):
    """Runs a function in the project's thread, and returns its result when that is durable.

    This is the type of :meth:`ProjectThreadCalls.run`.
    """

    async def __call__(self, action: Callable[[], _T], /) -> _T: ...


class ProjectThreadCalls:
    """Calls from the web server's event loop, run by the project's thread."""

    def __init__(self) -> None:
        self._reader, self._writer = processes.wakeup_pipe()
        self._waiting: deque[tuple[Callable[[], Any], Future[Any]]] = deque()
        self._completions: list[Callable[[], None]] = []
        """Each completes the future of a call that has run, and now waits for a commit."""

    # These methods run in the web server's thread.

    async def run(self, action: Callable[[], _T]) -> _T:
        """Run *action* in the project's thread; return its result when its changes are durable."""
        future: Future[_T] = Future()
        self._waiting.append((action, future))
        self._wake()
        return await asyncio.wrap_future(future)

    def _wake(self) -> None:
        with suppress(BlockingIOError):  # if the pipe is full, the project wakes anyway
            os.write(self._writer, b"!")

    # These methods run in the project's thread.

    def fileno(self) -> int:
        """Return the descriptor that is readable while calls wait."""
        return self._reader

    @property
    def has_results(self) -> bool:
        """Whether results wait for a commit."""
        return bool(self._completions)

    def run_waiting(self) -> None:
        """Run the waiting calls; their results are returned by the next :meth:`return_results`."""
        with suppress(BlockingIOError):
            os.read(self._reader, 1 << 16)
        for _ in range(min(len(self._waiting), _MAX_CALLS_PER_TURN)):
            action, future = self._waiting.popleft()
            if not future.set_running_or_notify_cancel():
                continue  # the client has gone
            try:
                self._completions.append(partial(future.set_result, action()))
            except (PyboincError, OSError):
                raise  # the disk or the database fails, so the project can't go on
            except Exception as error:  # noqa: BLE001  # only the request of this client fails
                self._completions.append(partial(future.set_exception, error))
        if self._waiting:
            self._wake()

    def return_results(self) -> None:
        """Return the results to the callers, because the changes are durable now."""
        completions, self._completions = self._completions, []
        for complete in completions:
            complete()
