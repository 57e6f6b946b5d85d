"""Fails a call whose command line or code names a directory that is missing on the host.

In ``os.system("solver /mnt/data/mesh.dat")``, the path is not translated for the host, so it works
only if the host mounts the same disk.  Without this check, the command could fail unnoticed.
"""

from __future__ import annotations

import os
from contextlib import contextmanager
from typing import Iterator, Sequence

from pyboinc.errors import SlaveError
from pyboinc.slave.calls.observers.commands import ParsedCommand

PATH_ADVICE = "put each into a global variable or an argument of its own, or use relative paths"


class SharedDirectories:
    """Checks the *directories* that commands have named in a test run on the user's computer."""

    def __init__(self, directories: Sequence[str]) -> None:
        self._directories = directories
        self._used: set[str] = set()

    def on_command(self, command: ParsedCommand) -> None:
        self._used.update(path for path in self._directories if path in command.line)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Raise ``SlaveError`` if a command in the ``with`` block names a missing directory."""
        self._used.clear()
        try:
            yield
        finally:
            # The command itself may have created a directory, so look only now.
            if missing := sorted(path for path in self._used if not os.path.isdir(path)):
                raise SlaveError(
                    f"the call has given a program paths in {', '.join(missing)}, which its host "
                    f"does not have; {PATH_ADVICE}"
                )


def require_paths(paths: Sequence[str]) -> None:
    """Raise ``SlaveError`` before a call begins, unless this host has the *paths* that it uses."""
    if missing := [path for path in paths if not os.path.exists(path)]:
        raise SlaveError(
            f"the call uses {', '.join(missing)}, which its host does not have; {PATH_ADVICE}"
        )
