"""Counts a slave's checkpoints and file writes, and kills it before or after one of them.

Audit events show both, whichever copy of PyBOINC or library the slave goes through.
"""

from __future__ import annotations

import os
import signal
import sys
import zlib
from collections import Counter
from typing import Any

from pyboinc.slave import CHECKPOINT
from pyboinc_simulator.probes.observer import Observer, path_of
from pyboinc_simulator.probes.probe import Step

_CHECKPOINTS_WITH_VARIABLES = 4
_MAX_VALUE_CHARACTERS = 40


class Interrupter:
    """An audit hook that records the steps of the slave, and carries out the order's kill."""

    def __init__(self, observer: Observer) -> None:
        self._observer = observer
        self._checkpoint = f"{observer.order.slot}/{CHECKPOINT}"
        self._counts: Counter[str] = Counter()
        self._process = os.getpid()

    def on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open":
            path, flags = path_of(arguments[0]), arguments[2]
            if flags & (os.O_WRONLY | os.O_RDWR):
                self._on_write(path, "append" if flags & os.O_APPEND else "open")
            elif path == self._checkpoint:
                self._observer.record_once(Step.LOAD)
        elif event == "os.rename":
            if (path := path_of(arguments[1])) != self._checkpoint:
                self._on_write(path, "rename")
            elif self._counts[Step.CHECKPOINT] < _CHECKPOINTS_WITH_VARIABLES:
                self._take(Step.CHECKPOINT, "", self._variables())
            else:
                self._take(Step.CHECKPOINT, "", {})

    def _on_write(self, path: str | None, mode: str) -> None:
        inside = self._observer.working_directory + os.sep
        if path is None or not path.startswith(inside) or not self._observer.location():
            return
        # Hidden files are libraries' caches, as the working directory is also the home.
        if "/." not in path[len(inside) - 1 :] and "__pycache__" not in path:
            self._take(Step.WRITE, self._observer.name_of(path), {"mode": mode})

    def _take(self, step: Step, subject: str, details: dict[str, str]) -> None:
        if os.getpid() != self._process:
            return  # the steps of child processes have no fixed order
        self._counts[step] += 1
        point = self._observer.order.interruption
        if point is None or (point.step, point.number) != (step, self._counts[step]):
            self._observer.record(step, subject, details)
            return
        if point.is_after:
            self._observer.record(step, subject, details)
        self._observer.record(Step.KILLED, subject, details)
        if point.is_after:
            # An audit event precedes its operation; the next call or return follows it.
            sys.setprofile(_die)
        else:
            _die()

    def _variables(self) -> dict[str, str]:
        """Return a short form of each variable in the user's running functions."""
        variables: dict[str, object] = {"the state of random": sys.modules.get("random")}
        variables["the state of numpy.random"] = sys.modules.get("numpy.random")
        for frame in reversed(list(self._observer.users_frames())):
            variables |= {name: value for name, value in frame.f_locals.items() if name[0] != "_"}
        texts = {name: _short_form(value) for name, value in variables.items()}
        return {name: text for name, text in texts.items() if text is not None}


def _die(*_: object) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def _short_form(value: Any) -> str | None:
    """Return a text that is equal for equal values, or None for a value that is not data."""
    if hasattr(value, "bit_generator"):
        value = value.bit_generator.state
    elif getter := getattr(value, "getstate", None) or getattr(value, "get_state", None):
        value = None if isinstance(value, type) else getter()
    elif hasattr(value, "tobytes") and getattr(value, "shape", None):
        value = value.tobytes()
    if not isinstance(value, int | float | str | bytes | list | tuple | dict | set):
        return None
    try:
        text = repr(value)
    except Exception:  # noqa: BLE001  # the user's __repr__, or an integer too long to print
        return None
    return text if len(text) <= _MAX_VALUE_CHARACTERS else f"#{zlib.crc32(text.encode()):08x}"
