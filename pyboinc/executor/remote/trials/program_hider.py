"""Keeps a sandbox's Python code from finding or starting one program, to test the need for it."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import Any

from pyboinc import process_events, process_hooks
from pyboinc.executor.remote.trials.sandbox_records import exit_early

_OUTWARD_EVENTS = (*process_events.PROGRAM_EVENTS, "socket.connect")


class ProgramHider:
    """Hides *program*, and ends the job if the call then starts a process or connects anywhere.

    A call that falls back on either might install the program on the user's computer.
    """

    def __init__(self, program: str) -> None:
        self._name = os.path.basename(program)
        self._was_missed = False

    def install(self) -> None:
        process_hooks.wrap(os, "access", self._access)  # shutil.which() calls it
        process_hooks.subscribe(self._on_event, *_OUTWARD_EVENTS)

    def _access(self, access: Callable[..., bool], path: Any, mode: int, **options: Any) -> bool:
        """Replace ``os.access``, so that the program does not look executable."""
        return not (mode & os.X_OK and self._hides(path)) and access(path, mode, **options)

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        start = process_events.decode(event, arguments)
        if start and self._hides(start.executable):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), start.executable)
        if self._was_missed:
            exit_early()

    def _hides(self, path: Any) -> bool:
        """Whether *path* names the hidden program; if so, record that the call has missed it."""
        is_hidden = os.path.basename(os.fsdecode(path)) == self._name
        self._was_missed |= is_hidden
        return is_hidden
