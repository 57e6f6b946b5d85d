"""Fails a call that gives a program a path of the user's computer, if this host lacks that path.

Such a path is not translated, and works only on a disk that the hosts share.  Elsewhere the program
often fails without a sign, as with ``os.system``.
"""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager
from typing import Any, Iterator, Sequence

from pyboinc.errors import SlaveError

PATH_ADVICE = "put each into a global variable or an argument of its own, or use relative paths"

_POSITIONS_OF_COMMAND = {"subprocess.Popen": 1, "os.posix_spawn": 1, "os.system": 0}


def command_in(event: str, arguments: Sequence[Any]) -> str:
    """Return the command line that an audit *event* starts; "" for any other event."""
    if event not in _POSITIONS_OF_COMMAND:
        return ""
    command = arguments[_POSITIONS_OF_COMMAND[event]]
    words = command if isinstance(command, (list, tuple)) else [command]
    return " ".join(map(os.fsdecode, words))


class SharedDirectories:
    """Watches the commands of calls for the *directories* that a trial's commands have named."""

    def __init__(self, directories: Sequence[str]) -> None:
        self._directories = directories
        self._used: set[str] = set()
        if directories:
            sys.addaudithook(self._on_event)

    def _on_event(self, event: str, arguments: Sequence[Any]) -> None:
        if command := command_in(event, arguments):
            self._used.update(path for path in self._directories if path in command)

    @contextmanager
    def checking(self) -> Iterator[None]:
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
