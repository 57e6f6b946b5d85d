"""How a master ends: by ^C, or by an error that is shown as a message and an exit code.

If the program does not catch an error of PyBOINC, the user sees its message and the line of the
program that it came from, but no traceback through this package.  The program ends with the exit
code of the error's class (:mod:`pyboinc.errors`).  At Python's prompt and in a notebook the program
does not end, so that all variables are kept.
"""

from __future__ import annotations

import signal
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType, TracebackType
from typing import Any

import pyboinc
from pyboinc.disk import job_directory_error
from pyboinc.errors import ConfigurationError, EncodeError, PyboincError, ReplayMismatch
from pyboinc.jobdir import JobDirectory
from pyboinc.log import say
from pyboinc.users_files import is_of_python

_PACKAGE_FOLDER = Path(pyboinc.__file__).parent
_FUTURES_MODULE = str(Path("concurrent", "futures", "_base.py"))


class Interrupts:
    """In this context the first ^C asks the master to stop, and the second one stops it at once.

    ``is_stop_requested`` tells whether ^C was pressed.  Inside :meth:`stopping_at_once` one ^C is
    enough, because there is nothing to finish first.  Only the main thread gets ^C, so in others
    this does nothing.
    """

    def __init__(self) -> None:
        self.is_stop_requested = False
        self._stops_at_once = False
        self._earlier_handler: Any = None

    def __enter__(self) -> Interrupts:
        if threading.current_thread() is threading.main_thread():
            self._earlier_handler = signal.signal(signal.SIGINT, self._on_interrupt)
        return self

    def __exit__(self, *exception: object) -> None:
        if self._earlier_handler is not None:
            signal.signal(signal.SIGINT, self._earlier_handler)

    def _on_interrupt(self, number: int, frame: FrameType | None) -> None:
        if self.is_stop_requested or self._stops_at_once:
            raise KeyboardInterrupt
        self.is_stop_requested = True
        say("\npyboinc: stopping; press ^C again to stop at once")

    @contextmanager
    def stopping_at_once(self) -> Iterator[None]:
        """Within this context one ^C is enough."""
        self._stops_at_once = True
        try:
            yield
        finally:
            self._stops_at_once = False


_earlier_hook: list[Any] = []
"""The excepthook that was there before ours; empty until ours is installed."""

_IPYTHON_METHOD = "_render_traceback_"
"""The method of an exception that IPython calls to show it, instead of the excepthook."""


def show_errors_briefly() -> None:
    """Install an excepthook that shows errors of PyBOINC without a traceback (see above)."""
    if not _earlier_hook:
        setattr(PyboincError, _IPYTHON_METHOD, _render_for_ipython)
        _earlier_hook.append(sys.excepthook)
        sys.excepthook = _show_error


def _show_error(
    kind: type[BaseException], error: BaseException, trace: TracebackType | None
) -> None:
    if not isinstance(error, PyboincError):
        _hide_own_frames(trace)
        _earlier_hook[0](kind, error, trace)
        return
    with suppress(AttributeError, OSError, ValueError):  # closed, or its reader is gone
        sys.stdout.flush()
    say(f"pyboinc: {error}")
    if frame := _frame_at_fault(error, trace):
        say(f"  at {frame.filename}, line {frame.lineno}, in {frame.name}")
    is_at_prompt = hasattr(sys, "ps1") or sys.flags.inspect
    if not is_at_prompt:
        sys.exit(error.exit_code)


def _hide_own_frames(trace: TracebackType | None) -> None:
    """Take this package out of the traceback of an error in a function of the program.

    An error in this package's own code keeps its traceback.  But what a future raises comes from a
    call of the user's function, which has failed elsewhere.
    """
    files = [frame.f_code.co_filename for frame, _ in traceback.walk_tb(trace)]
    files_outside_python = [file for file in files if not is_of_python(file)]
    if not files_outside_python:
        return
    if _is_in_this_package(files_outside_python[-1]) and not files[-1].endswith(_FUTURES_MODULE):
        return
    while trace is not None:
        while trace.tb_next is not None and _is_in_this_package(
            trace.tb_next.tb_frame.f_code.co_filename
        ):
            trace.tb_next = trace.tb_next.tb_next
        trace = trace.tb_next


def _is_in_this_package(file: str) -> bool:
    return _PACKAGE_FOLDER in Path(file).parents


def explain_disk_error(error: BaseException, directory: JobDirectory) -> None:
    """Replace an ``OSError`` in PyBOINC's own code by an error with advice.

    If *directory* was moved, that is the cause, whatever failed.  An error in a function of the
    user's keeps its traceback.  Then the innermost frame outside the standard library is not in
    this package.
    """
    if not isinstance(error, OSError):
        return
    directory.check_place()
    if isinstance(error, PyboincError):
        return
    for frame, _ in reversed(list(traceback.walk_tb(error.__traceback__))):
        file = frame.f_code.co_filename
        if _is_in_this_package(file):
            raise job_directory_error("use", error.filename or directory.path, error) from error
        if not is_of_python(file):
            return


def _render_for_ipython(error: PyboincError) -> list[str]:
    """Return what a notebook shows of *error*: its message, and the line of the cell with it."""
    frame = _frame_at_fault(error, error.__traceback__)
    place = [f"  at line {frame.lineno}: {frame.line}"] if frame is not None else []
    return [f"{type(error).__name__}: {error}", *place]


def _frame_at_fault(
    error: PyboincError, trace: TracebackType | None
) -> traceback.FrameSummary | None:
    """Return the program's innermost frame, if *error* is of a kind that programs cause."""
    if isinstance(error, ConfigurationError | EncodeError | ReplayMismatch):
        for frame in reversed(traceback.extract_tb(trace)):
            if not _is_in_this_package(frame.filename) and not is_of_python(frame.filename):
                return frame
    return None
