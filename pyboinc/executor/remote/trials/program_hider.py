"""Keeps the Python code in a sandbox from finding or starting one program."""

from __future__ import annotations

import errno
import os
import sys
from typing import Any

from pyboinc.executor.remote.trials.early_exit import exit_early

_OUTWARD_EVENTS = ("subprocess.Popen", "os.system", "os.posix_spawn", "os.exec", "socket.connect")


class ProgramHider:
    """Hides *program*.  The job ends without a result if its fallback reaches beyond the sandbox.

    Such a fallback might install the program on the user's computer.
    """

    def __init__(self, program: str) -> None:
        self._name = os.path.basename(program)
        self._real_access = os.access
        self._was_missed = False

    def install(self) -> None:
        os.access = self._access  # shutil.which() calls it
        sys.addaudithook(self._on_event)

    def _access(self, path: Any, mode: int, **options: Any) -> bool:
        return not (mode & os.X_OK and self._hides(path)) and self._real_access(
            path, mode, **options
        )

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "subprocess.Popen" and self._hides(arguments[0]):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
        if self._was_missed and event in _OUTWARD_EVENTS:
            exit_early()

    def _hides(self, path: Any) -> bool:
        is_hidden = os.path.basename(os.fsdecode(path)) == self._name
        self._was_missed |= is_hidden
        return is_hidden
