"""Observes the *symptoms* of a call: the signs that it may have gone wrong.

A symptom proves nothing, since a correct call may have it too.  So a host only reports it, and the
pool runs the same call with the same observer, to see whether it recurs on the user's computer.
"""

from __future__ import annotations

import json
import os
import re
import sys
import time
from traceback import walk_tb
from types import FrameType
from typing import Any, Callable, Container, Iterable, NamedTuple, Sequence, Tuple

from pyboinc import process_events, process_hooks
from pyboinc.slave.calls.callers import is_called_by_user

# The kinds of symptoms.
RAISED = "raised"
LOGGED_ERROR = "logged"
PROGRAM_FAILED = "program"
ENDED = "ended"
"""The call has returned.  That is a symptom only if a local test run of it took much longer."""

MAX_IN_CALL = 4
_MAX_TEXT_LENGTH = 200

_VERSION = re.compile(r"[\d.]*(\.exe)?$")  # a host may know python3.11 as python

Stack = Sequence[Tuple[FrameType, int]]
"""Frames with their line numbers, innermost first."""


class Symptom(NamedTuple):
    """One sign that a call may have gone wrong.  ``kind`` is one of the constants above."""

    kind: str
    #: by kind: the class of the exception that was raised, or was being handled during the logging;
    #: or the program and its exit status
    name: str = ""
    #: the innermost line of the user's code, as in "fit.py, line 7"
    place: str = ""
    #: for messages: the program that has failed with its exit status
    details: str = ""
    #: how long the job's initializer and calls had run when the call ended; None if unknown.
    #: Earlier calls may have filled a cache, so they count, unless a short time is the symptom.
    seconds: float | None = None

    @property
    def identity(self) -> str:
        """What must be equal for a call to go wrong in the same way.  Messages vary by host."""
        return f"{self.kind} {self.name} {self.place}"

    def encode(self) -> str:
        return json.dumps(self)

    @classmethod
    def decode(cls, text: str) -> Symptom | None:
        """Return the symptom in a host's untrusted *text*, or None if it is malformed."""
        try:
            symptom = cls(*json.loads(text))
        except (ValueError, TypeError, RecursionError):
            return None
        texts = symptom.kind, symptom.name, symptom.place, symptom.details
        has_texts = all(type(item) is str and len(item) <= _MAX_TEXT_LENGTH for item in texts)
        has_time = symptom.seconds is None or (
            type(symptom.seconds) is float and symptom.seconds >= 0
        )
        is_known = has_texts and symptom.kind in (RAISED, LOGGED_ERROR, PROGRAM_FAILED, ENDED)
        return symptom if is_known and has_time else None


def place_of(frame: FrameType, line: int) -> str:
    return f"{os.path.basename(frame.f_code.co_filename)}, line {line}"[-_MAX_TEXT_LENGTH:]


def _program_in(command: Any) -> str:
    """Return the program of *command*; "a command" for a shell's, of which any part may fail."""
    if isinstance(command, (str, bytes)) and len(command.split()) > 1:
        return "a command"
    first = command if isinstance(command, (str, bytes, os.PathLike)) else [*command, ""][0]
    return os.path.basename(os.fsdecode(first))[:100]


class SymptomWatch:
    """Passes each symptom to *report*, with the stack at which it has occurred.

    Install it after the script's import.  If the script has done ``from os import system``, that
    function is then unobserved both on a host and in a fork of the program, so the two agree.
    """

    def __init__(self, report: Callable[[Symptom, Stack], None]) -> None:
        self._report = report
        self._watches_popen = False

    def install(self) -> None:
        import logging

        process_hooks.wrap(logging.Logger, "callHandlers", self._call_handlers)
        process_hooks.wrap(os, "system", self._system)
        # `subprocess` is slow to import, so it is wrapped only once it is used.
        process_hooks.subscribe(self._watch_popen, process_events.POPEN)

    def on_exception(self, error: BaseException) -> None:
        symptom = Symptom(RAISED, type(error).__name__[:_MAX_TEXT_LENGTH])
        self._report(symptom, [*walk_tb(error.__traceback__)][::-1])

    def _call_handlers(self, real: Callable[..., Any], logger: Any, record: Any) -> Any:
        if record.levelno >= sys.modules["logging"].ERROR:
            handled = sys.exc_info()[0]
            name = handled.__name__[:_MAX_TEXT_LENGTH] if handled else ""
            self._report_here(Symptom(LOGGED_ERROR, name))
        return real(logger, record)

    def _system(self, real: Callable[..., int], command: Any) -> int:
        status = real(command)
        # Except on Windows, the exit code is in the second byte, and the first is for a signal.
        is_shifted = os.name != "nt" and not status & 0xFF
        self._on_exit(command, status >> 8 if is_shifted else status)
        return status

    def _watch_popen(self, *_: object) -> None:
        if not self._watches_popen:
            self._watches_popen = True
            for name in ("wait", "poll"):
                process_hooks.wrap(sys.modules["subprocess"].Popen, name, self._wait)

    def _wait(self, real: Callable[..., Any], process: Any, *args: Any, **kwargs: Any) -> Any:
        status = real(process, *args, **kwargs)
        self._on_exit(process.args, status)
        return status

    def _on_exit(self, command: Any, status: int | None) -> None:
        if status:
            program = _program_in(command)
            name = f"{_VERSION.sub('', program)} {status}"
            self._report_here(
                Symptom(PROGRAM_FAILED, name, details=f"{program} ended with status {status}")
            )

    def _report_here(self, symptom: Symptom) -> None:
        frames = process_hooks.walk_stack(sys._getframe())
        self._report(symptom, [(frame, frame.f_lineno) for frame in frames])


class CallSymptoms:
    """Collects the symptoms of each call on a host, whose code is in *modules* and below *root*.

    Create it just before the initializer runs.  A job that *is_resumed* cannot tell its duration.
    """

    def __init__(self, modules: Container[str], root: str, is_resumed: bool) -> None:
        self._modules = modules
        self._root = root
        self._began_at = None if is_resumed else time.monotonic()
        self._found: dict[str, Symptom] = {}  # by identity
        self._first_call_began_at = 0.0
        self._call_began_at = 0.0
        self.watch = SymptomWatch(self._add)

    def begin_call(self) -> None:
        self._found.clear()
        self._call_began_at = time.monotonic()
        self._first_call_began_at = self._first_call_began_at or self._call_began_at

    def end_call(self, is_timed: bool) -> list[str]:
        """Return the call's encoded symptoms; only its exception, if it has raised one.

        A call that *is_timed* also reports that it has ended, with its duration.
        """
        symptoms = [self._timed(symptom) for symptom in self._found.values()]
        if is_timed:
            earlier_calls = self._call_began_at - self._first_call_began_at
            symptoms.append(self._timed(Symptom(ENDED), earlier_calls))
        raised = [symptom for symptom in symptoms if symptom.kind == RAISED]
        return [symptom.encode() for symptom in raised or symptoms]

    def _add(self, symptom: Symptom, stack: Stack) -> None:
        # A library that only tries a program, such as git, is prepared for its failure.
        if symptom.kind == PROGRAM_FAILED and not is_called_by_user(self._root):
            return
        if len(self._found) < MAX_IN_CALL or symptom.kind == RAISED:
            symptom = symptom._replace(place=self._users_place(stack))
            self._found.setdefault(symptom.identity, symptom)

    def _timed(self, symptom: Symptom, earlier_calls: float = 0.0) -> Symptom:
        """Return *symptom* with the job's running time, less the seconds of *earlier_calls*."""
        if self._began_at is None:
            return symptom
        return symptom._replace(seconds=round(time.monotonic() - self._began_at - earlier_calls, 3))

    def _users_place(self, stack: Iterable[tuple[FrameType, int]]) -> str:
        for frame, line in stack:
            if frame.f_globals.get("__name__") in self._modules:
                return place_of(frame, line)
        return ""
