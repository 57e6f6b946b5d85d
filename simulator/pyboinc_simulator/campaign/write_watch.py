"""Tracks the files that a simulated program writes, using Python's audit events.

The program runs in a copy of its directory.  Writes elsewhere are allowed and reported to the user.
Writes into the original directory, which only absolute paths can reach, are refused.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import Any

from pyboinc.errors import ConfigurationError

LARGE_FILE_BYTES = 1 << 20
"""Larger files are hard-linked and copied only on write, because most are only read."""

_PATH_ARGUMENTS = {"open": 0, "sqlite3.connect": 0, "os.rename": 1}
"""The audit events that can write a file, each with the index of its path argument."""


class WriteWatch:
    """Records the files that this process opens for writing after :meth:`listen` is called.

    *directory* is the copy in which it runs, *original* the user's directory.
    """

    def __init__(self, directory: str, original: str) -> None:
        self._directory_above = os.path.join(os.path.dirname(os.path.realpath(directory)), "")
        self._original = os.path.join(os.path.realpath(original), "")
        self.files_outside: dict[str, None] = {}
        """The absolute paths of the files written outside the copy, as an ordered set."""

    def listen(self) -> None:
        """Start recording.  This is permanent, because audit hooks can't be removed."""
        sys.addaudithook(self._on_event)

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event not in _PATH_ARGUMENTS:
            return
        if event == "open" and not _is_for_writing(flags=arguments[2]):
            return
        path = arguments[_PATH_ARGUMENTS[event]]
        if not isinstance(path, str | bytes | os.PathLike):
            return
        full_path = os.path.realpath(os.fsdecode(path))
        if not full_path.startswith(self._directory_above):
            self._record_outside(full_path)
        elif event != "os.rename":
            _copy_if_linked(full_path)

    def _record_outside(self, path: str) -> None:
        """Record a file outside of the copy; raise if it is in the original directory."""
        if not path.startswith(self._original):
            self.files_outside[path] = None
            return
        name = path.removeprefix(self._original)
        is_hidden = any(part.startswith(".") for part in Path(name).parts)
        if not is_hidden:
            raise ConfigurationError(
                f"the program writes the file {path} by its full name, and a simulation, which "
                "runs it in a copy of its directory, must leave yours alone; let the program "
                f'open it as "{name}" or Path(__file__).with_name("{name}")'
            )


def _is_for_writing(flags: object) -> bool:
    return isinstance(flags, int) and bool(flags & (os.O_WRONLY | os.O_RDWR))


def _copy_if_linked(path: str) -> None:
    """If *path* is a hard link shared between runs, replace it with a private copy."""
    try:
        status = os.stat(path)
    except OSError:
        return
    if status.st_nlink > 1 and status.st_size > LARGE_FILE_BYTES:
        own_copy = f"{path}.{os.getpid()}"
        shutil.copy2(path, own_copy)
        os.replace(own_copy, path)
