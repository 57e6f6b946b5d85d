"""Runs many tasks at once, in forks of this process."""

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
"""What a task is given, and calls with anything that says how far it is."""


def run_in_forks(
    tasks: Sequence[Callable[[OnProgress], T]],
    processes: int,
    make_context: Callable[[], AbstractContextManager[object]] = nullcontext,
    on_progress: Callable[[int, Any], object] = lambda number, progress: None,
) -> Iterator[tuple[int, T]]:
    """Yield the number and the result of each task as it ends; raise the error of one that fails.

    When a task calls its `OnProgress`, *on_progress* is called in this process, with the number of
    the task and what the task said.  Each fork does its tasks within a context that it gets from
    *make_context*.  All forks end with this generator.  With one process, or one task, the tasks
    run in this process.
    """
    if min(processes, len(tasks)) <= 1:
        yield from (
            (number, task(partial(on_progress, number))) for number, task in enumerate(tasks)
        )
        return
    context = multiprocessing.get_context("fork")  # forks have the tasks, which can't be pickled
    next_task = context.Value("q", 0)
    forks: dict[Any, Any] = {}  # by the pipe that a fork's messages come through
    messages: Any
    try:
        for _ in range(min(processes, len(tasks))):
            messages, sender = context.Pipe(duplex=False)
            arguments = tasks, next_task, sender, [*forks, messages], make_context
            fork = context.Process(target=_do_tasks, args=arguments)
            with warnings.catch_warnings():
                # Python warns of threads.  They are numpy's, and no fork uses or awaits them.
                warnings.simplefilter("ignore", DeprecationWarning)
                with _signals_delayed():
                    fork.start()
                    forks[messages] = fork
            sender.close()
        working_forks = set(forks)
        while working_forks:
            for messages in multiprocessing.connection.wait(working_forks):
                try:
                    kind, content = messages.recv()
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
                    working_forks.remove(messages)
    finally:
        for messages, fork in forks.items():
            messages.close()
            fork.kill()
            fork.join()


@contextmanager
def _signals_delayed() -> Iterator[None]:
    """Delay signals that end this process, because Python ignores what handlers raise in a fork."""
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
    """Do tasks until all are taken; send their progress and results, or the error that ends this.

    *next_task* is the number of the next task that no process has taken.
    """
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _END_SIGNALS)

    def send_progress(number: int, progress: object) -> None:
        sender.send(("progress", (number, progress)))

    for pipe in inherited_pipes:
        pipe.close()  # if one stays open, a fork does not notice that the command was killed
    try:
        with make_context():
            while (number := _take_number(next_task)) < len(tasks):
                result = tasks[number](partial(send_progress, number))
                sender.send(("result", (number, result)))
        sender.send(("over", None))
    except PyboincError as error:
        sender.send(("error", error))
    except (KeyboardInterrupt, BrokenPipeError):
        pass  # the command is ending, too, or has ended
    except Exception:  # noqa: BLE001  # the parent raises it, whatever it is
        task_error = BackendError(f"a run of the simulation failed:\n{traceback.format_exc()}")
        sender.send(("error", task_error))


def _take_number(next_task: Any) -> int:
    """Return the number of the next task, and leave the one after it to the next caller."""
    with next_task:
        number = int(next_task.value)
        next_task.value += 1
        return number
