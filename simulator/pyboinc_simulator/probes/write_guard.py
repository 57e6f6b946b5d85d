"""Keeps a simulated program from changing the user's files, by means of Python's audit events.

The program runs in a copy of its directory, inside a scratch directory of the simulation.

* It may write anywhere in the scratch directory.  Large files there are hard links that all runs
  share, so they are copied before the first write.
* It may not change the original directory, which only absolute paths can reach.  Hidden files,
  such as caches, are exempt.
* It may write elsewhere; such files are reported to the user.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Any

from pyboinc.errors import ConfigurationError
from pyboinc_simulator.probes.paths import path_of

LARGE_FILE_BYTES = 1 << 20
"""Larger files are hard-linked and copied only on write, because most are only read."""


def link_if_large(source: str, target: str) -> None:
    if os.path.getsize(source) > LARGE_FILE_BYTES:
        os.link(source, target)
    else:
        shutil.copy2(source, target)


class WriteGuard:
    """An audit hook for a program that runs in *scratch*, not in its *original* directory."""

    def __init__(self, scratch: str, original: str) -> None:
        self._scratch = Path(scratch).resolve()
        self._original = Path(original).resolve()
        self.files_outside: dict[str, None] = {}
        """The absolute paths of the files written elsewhere, as an ordered set."""

    def on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        match event, arguments:
            case "open", (path, _, int(flags)) if flags & (os.O_WRONLY | os.O_RDWR):
                self._before_write(path)
            case (("sqlite3.connect" | "os.truncate"), (path, *_)):
                self._before_write(path)
            case (("os.remove" | "shutil.rmtree"), (path, *_)):
                self._before_removal(path)
            case "os.rename", (source, target, *_):
                self._before_removal(source)
                self._before_write(target, in_place=False)

    def _before_write(self, path: Any, in_place: bool = True) -> None:
        if path_of(path) is None:
            return
        file = Path(os.path.realpath(os.fsdecode(path)))
        if file.is_relative_to(self._scratch):
            if in_place:
                _copy_if_linked(file)
        elif file.is_relative_to(self._original):
            self._refuse_unless_hidden(file)
        else:
            self.files_outside[str(file)] = None

    def _before_removal(self, path: Any) -> None:
        if path_of(path) is None:
            return
        directory, name = os.path.split(os.fsdecode(path))
        file = Path(os.path.realpath(directory), name)  # a link is removed, not its target
        if file.is_relative_to(self._original) and not file.is_relative_to(self._scratch):
            self._refuse_unless_hidden(file)

    def _refuse_unless_hidden(self, file: Path) -> None:
        name = file.relative_to(self._original)
        if not any(part.startswith(".") for part in name.parts):
            raise ConfigurationError(
                f"the program changes {file} by its absolute path, but a simulation runs it in a "
                "copy of its directory and must leave yours alone; let the program "
                f'open it as "{name}" or Path(__file__).with_name("{name}")'
            )


def _copy_if_linked(file: Path) -> None:
    """If *file* is a hard link shared between runs, replace it with a private copy."""
    try:
        status = file.stat()
    except OSError:
        return
    if status.st_nlink > 1 and status.st_size > LARGE_FILE_BYTES:
        private_copy = f"{file}.{os.getpid()}"
        shutil.copy2(file, private_copy)
        os.replace(private_copy, file)
