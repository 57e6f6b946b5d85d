"""Runs tasks in parallel, in forks of this process."""

from __future__ import annotations

import multiprocessing
import multiprocessing.connection
import signal
import traceback
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Any, TypeVar

from pyboinc.errors import BackendError, PyboincError

T = TypeVar("T")

_END_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

OnProgress = Callable[[Any], object]
"""The callback that a task receives, and may call with any value to report progress."""


def run_in_forks(
    tasks: Sequence[Callable[[OnProgress], T]],
    processes: int,
    make_context: Callable[[], AbstractContextManager[object]] = nullcontext,
    on_progress: Callable[[int, Any], object] = lambda number, progress: None,
) -> Iterator[tuple[int, T]]:
    """Yield ``(index, result)`` for each task as it finishes; raise if a task fails.

    A task's progress reports are relayed to ``on_progress(index, value)`` in this process.  Each
    fork runs its tasks inside ``make_context()``.  Closing the generator kills all forks.  With
    only one process or one task, nothing is forked.
    """
    if min(processes, len(tasks)) <= 1:
        yield from (
            (number, task(partial(on_progress, number))) for number, task in enumerate(tasks)
        )
        return
    context = multiprocessing.get_context("fork")  # the tasks can't be pickled
    next_task = context.Value("q", 0)
    forks: dict[Any, Any] = {}  # keyed by the pipe from each fork
    receiver: Any
    try:
        for _ in range(min(processes, len(tasks))):
            receiver, sender = context.Pipe(duplex=False)
            arguments = tasks, next_task, sender, [*forks, receiver], make_context
            fork = context.Process(target=_do_tasks, args=arguments)
            with warnings.catch_warnings():
                # Python warns about forking with threads.  They are numpy's, and forks never use
                # them.
                warnings.simplefilter("ignore", DeprecationWarning)
                with _signals_delayed():
                    fork.start()
                    forks[receiver] = fork
            sender.close()
        working_forks = set(forks)
        while working_forks:
            for receiver in multiprocessing.connection.wait(working_forks):
                try:
                    kind, content = receiver.recv()
                except EOFError:
                    raise BackendError(
                        "a process of the simulation was killed, perhaps for want of memory; take"
                        " --processes 1, or fewer hosts or jobs"
                    ) from None
                if kind == "progress":
                    on_progress(*content)
                elif kind == "result":
                    yield content
                elif kind == "error":
                    raise content
                else:  # "over"
                    working_forks.remove(receiver)
    finally:
        for receiver, fork in forks.items():
            receiver.close()
            fork.kill()
            fork.join()


@contextmanager
def _signals_delayed() -> Iterator[None]:
    """Block termination signals: Python discards exceptions that handlers raise during a fork."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _END_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _do_tasks(
    tasks: Sequence[Callable[[OnProgress], T]],
    next_task: Any,
    sender: Any,
    inherited_pipes: Sequence[Any],
    make_context: Callable[[], AbstractContextManager[object]],
) -> None:
    """Run tasks in a fork until none is left, sending progress, results and errors to *sender*.

    *next_task* is a shared counter holding the index of the first unclaimed task.
    """
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _END_SIGNALS)

    def send_progress(number: int, progress: object) -> None:
        sender.send(("progress", (number, progress)))

    for pipe in inherited_pipes:
        pipe.close()  # an open read end would hide the parent's death from the forks
    try:
        with make_context():
            while (number := _take_number(next_task)) < len(tasks):
                result = tasks[number](partial(send_progress, number))
                sender.send(("result", (number, result)))
        sender.send(("over", None))
    except PyboincError as error:
        sender.send(("error", error))
    except (KeyboardInterrupt, BrokenPipeError):
        pass  # the parent is exiting too, or already gone
    except Exception:  # noqa: BLE001  # the parent raises it, whatever it is
        task_error = BackendError(f"a run of the simulation failed:\n{traceback.format_exc()}")
        sender.send(("error", task_error))


def _take_number(next_task: Any) -> int:
    """Atomically claim the next task and return its index."""
    with next_task:
        number = int(next_task.value)
        next_task.value += 1
        return number
