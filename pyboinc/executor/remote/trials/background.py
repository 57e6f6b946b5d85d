"""Lets a trial wait for its processes while the pool's master does other work.

A :class:`BackgroundTask` is a coroutine.  It has a thread only to keep its stack: the task and the
master never run at the same time, so they share objects without locks.  For example::

    task = BackgroundTask(run_trial)
    while not task.is_done:
        task.advance()  # returns when the trial next calls suspend()
        deliver_other_results()
    archive = task.result()
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from contextvars import ContextVar
from threading import Semaphore, Thread
from typing import Any, Generic, TypeVar

from pyboinc.executor.local.program_copy import MASTER_THREAD_NAME
from pyboinc.reuse.listener import LISTENER

_T = TypeVar("_T")

_current_task: ContextVar[BackgroundTask[Any] | None] = ContextVar("task", default=None)


class _Cancelled(BaseException):
    """Unwinds the stack of a cancelled task, which stops its processes."""


class BackgroundTask(Generic[_T]):
    """Runs *function* in steps.  The first call of :meth:`advance` starts it."""

    def __init__(self, function: Callable[[], _T]) -> None:
        self._outcome: Future[_T] = Future()
        self._task_may_run = Semaphore(0)
        self._master_may_run = Semaphore(0)
        self._should_suspend: Callable[[], bool] = lambda: True
        self._is_cancelled = False
        self._thread = Thread(
            target=self._run, args=[function], name=MASTER_THREAD_NAME, daemon=True
        )
        self._thread.start()

    @property
    def is_done(self) -> bool:
        return self._outcome.done()

    def result(self) -> _T:
        """Return what the finished function returned, or raise what it raised."""
        return self._outcome.result(timeout=0)

    def advance(self, until: Callable[[], bool] = lambda: True) -> None:
        """Run the task until it ends, or calls :func:`suspend` while *until* returns True."""
        if not self.is_done:
            self._should_suspend = until
            self._task_may_run.release()
            self._master_may_run.acquire()
        if self.is_done:
            self._thread.join()

    def cancel(self) -> None:
        """Unwind the task by an exception where it was suspended, and wait until it has ended."""
        self._is_cancelled = True
        self.advance(until=lambda: False)

    def _run(self, function: Callable[[], _T]) -> None:
        _current_task.set(self)
        try:
            self._wait_for_turn()
            # PyBOINC's own file accesses must not be recorded as dependencies of the program.
            with LISTENER.paused_in_this_thread():
                self._outcome.set_result(function())
        except BaseException as error:  # noqa: BLE001  # result() raises it in the master
            self._outcome.set_exception(error)
        finally:
            self._master_may_run.release()

    def _wait_for_turn(self) -> None:
        self._task_may_run.acquire()
        if self._is_cancelled:
            raise _Cancelled


def suspend() -> bool:
    """Yield to the master if the current task should; return whether that has happened."""
    task = _current_task.get()
    if task is None or not task._should_suspend():
        return False
    task._master_may_run.release()
    task._wait_for_turn()
    return True
