"""Collects the paths that a job has looked for in vain, and about which it knows nothing.

A call may catch the error, or test for the file first, and carry on with a default.  Likewise, it
may ignore that a program has failed.  The pool fails the call if the user has such a path.

The visible files of the job directory are left to ``unsent_files.py``, which has a list of them.
"""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Callable, Iterator

from pyboinc.slave.calls.observers.commands import ParsedCommand
from pyboinc.slave.stamps import path_exists
from pyboinc.system import KERNEL_DIRECTORIES

if TYPE_CHECKING:
    from pyboinc.slave.calls.script import ImportedProgram

MAX_ABSENT_PATHS = 200

_OFTEN_SEARCHED = ("/etc/", "/opt/", "/usr/", *KERNEL_DIRECTORIES)
"""Libraries look for so much here that it would crowd out the user's paths."""


class AbsentPaths:
    """The absent paths of *program*, whose job has the scratch directory *slot*.

    A path is also reported for the job's later calls, because they may use a value that the first
    call has computed without the file, and has cached.  *has_had* tells whether a path exists, or
    the job has ever created it.
    """

    def __init__(self, slot: str, program: ImportedProgram, has_had: Callable[[str], bool]) -> None:
        self._ignored = (os.path.join(slot, ""), *_OFTEN_SEARCHED)
        self._program = program
        self._has_had = has_had
        self._named = set(program.manifest["hidden_names"])
        self._names: dict[str, str] = {}  # by path

    def on_lookup(self, path: str) -> None:
        """Note that Python code has looked for *path*."""
        hidden = _hidden_parts(self._name_of(path))
        # A hidden file that the program does not name has a library's optional settings.
        if not (hidden and self._named.isdisjoint(hidden)) and not self._is_code(path):
            self._add(path)

    def on_command(self, command: ParsedCommand) -> None:
        """Note the paths in *command*, and the outside directories to which it may write."""
        for path in command.possible_inputs:
            self._add(path)
        for path in (*command.possible_inputs, *command.overwritten, *command.appended):
            if not self._program.contains(path):
                self._add(os.path.dirname(path))

    def _add(self, path: str) -> None:
        name = self._name_of(path)
        if self._program.contains(path):
            is_unknown = name.startswith(os.pardir) or bool(_hidden_parts(name))
        else:
            is_unknown = not path.startswith(self._ignored)
        if is_unknown and len(self._names) < MAX_ABSENT_PATHS and not path_exists(path):
            self._names[path] = name

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Forget the paths of a call that fails: it has left no value for later ones."""
        earlier = self._names.copy()
        try:
            yield
        except BaseException:
            self._names = earlier
            raise

    def still_absent(self) -> list[str]:
        """Return the recorded paths, after dropping those that have been created since."""
        recorded = list(self._names.items())
        self._names = {path: name for path, name in recorded if not self._has_had(path)}
        return sorted(self._names.values())

    def _name_of(self, path: str) -> str:
        return self._program.name_of(path) if self._program.contains(path) else path

    def _is_code(self, path: str) -> bool:
        """Whether an import or a traceback may have looked for *path*, rather than the call."""
        if path.endswith((".py", ".pyc")):
            return True
        directories = tuple(os.path.join(entry, "") for entry in sys.path if entry)
        return os.path.join(path, "").startswith(directories) and not self._program.contains(path)


def _hidden_parts(name: str) -> list[str]:
    return [part for part in name.split("/") if part.startswith(".") and part.strip(".")]
