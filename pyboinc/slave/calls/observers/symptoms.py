"""Observes the *symptoms* of a call: the signs that it may have gone wrong.

A symptom proves nothing, since a correct call may have it too.  So a host only reports it, and the
pool tells the user.
"""

from __future__ import annotations

import json
import os
import re
import sys
from traceback import walk_tb
from types import FrameType
from typing import Any, Callable, Container, Iterable, NamedTuple, Sequence, Tuple

from pyboinc import process_events, process_hooks
from pyboinc.slave.calls.callers import is_called_by_user

# The kinds of symptoms.
RAISED = "raised"
LOGGED_ERROR = "logged"
PROGRAM_FAILED = "program"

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
            symptom = cls(*json.loads(text)[: len(cls._fields)])  # earlier releases had more
        except (ValueError, TypeError, KeyError, RecursionError):
            return None
        has_texts = all(type(item) is str and len(item) <= _MAX_TEXT_LENGTH for item in symptom)
        is_known = has_texts and symptom.kind in (RAISED, LOGGED_ERROR, PROGRAM_FAILED)
        return symptom if is_known else None


def _place_of(frame: FrameType, line: int) -> str:
    return f"{os.path.basename(frame.f_code.co_filename)}, line {line}"[-_MAX_TEXT_LENGTH:]


def _program_in(command: Any) -> str:
    """Return the program of *command*; "a command" for a shell's, of which any part may fail."""
    if isinstance(command, (str, bytes)) and len(command.split()) > 1:
        return "a command"
    first = command if isinstance(command, (str, bytes, os.PathLike)) else [*command, ""][0]
    return os.path.basename(os.fsdecode(first))[:100]


class CallSymptoms:
    """Collects the symptoms of each call on a host, whose code is in *modules* and below *root*."""

    def __init__(self, modules: Container[str], root: str) -> None:
        self._modules = modules
        self._root = root
        self._found: dict[str, Symptom] = {}  # by identity
        self._watches_popen = False

    def install(self) -> None:
        import logging

        process_hooks.wrap(logging.Logger, "callHandlers", self._call_handlers)
        process_hooks.wrap(os, "system", self._system)
        # `subprocess` is slow to import, so it is wrapped only once it is used.
        process_hooks.subscribe(self._watch_popen, process_events.POPEN)

    def on_exception(self, error: BaseException) -> None:
        symptom = Symptom(RAISED, type(error).__name__[:_MAX_TEXT_LENGTH])
        self._add(symptom, [*walk_tb(error.__traceback__)][::-1])

    def _call_handlers(self, real: Callable[..., Any], logger: Any, record: Any) -> Any:
        if record.levelno >= sys.modules["logging"].ERROR:
            handled = sys.exc_info()[0]
            name = handled.__name__[:_MAX_TEXT_LENGTH] if handled else ""
            self._add_here(Symptom(LOGGED_ERROR, name))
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
            self._add_here(
                Symptom(PROGRAM_FAILED, name, details=f"{program} ended with status {status}")
            )

    def _add_here(self, symptom: Symptom) -> None:
        frames = process_hooks.walk_stack(sys._getframe())
        self._add(symptom, [(frame, frame.f_lineno) for frame in frames])

    def begin_call(self) -> None:
        self._found.clear()

    def end_call(self) -> list[str]:
        """Return the call's encoded symptoms; only its exception, if it has raised one."""
        raised = [symptom for symptom in self._found.values() if symptom.kind == RAISED]
        return [symptom.encode() for symptom in raised or self._found.values()]

    def _add(self, symptom: Symptom, stack: Stack) -> None:
        # A library that only tries a program, such as git, is prepared for its failure.
        if symptom.kind == PROGRAM_FAILED and not is_called_by_user(self._root):
            return
        if len(self._found) < MAX_IN_CALL or symptom.kind == RAISED:
            symptom = symptom._replace(place=self._users_place(stack))
            self._found.setdefault(symptom.identity, symptom)

    def _users_place(self, stack: Iterable[tuple[FrameType, int]]) -> str:
        for frame, line in stack:
            if frame.f_globals.get("__name__") in self._modules:
                return _place_of(frame, line)
        return ""
