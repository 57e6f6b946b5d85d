"""Notices when a call reads an environment variable that the user has set, but has not sent.

The call would silently use a default instead.  So if the user's own code reads the variable, the
call stops at once and reports its name; the pool may then send it again with the value.  Libraries
read many that do not affect results, so those calls continue.  ``sys.argv`` counts as a variable.
"""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager
from typing import Any, Callable, Iterator

from pyboinc.errors import SlaveError
from pyboinc.process_hooks import WatchedArguments, wrap
from pyboinc.slave.calls import CallStopped
from pyboinc.slave.calls.callers import is_called_by_user
from pyboinc.slave.calls.observers.commands import ParsedCommand
from pyboinc.slave.calls.observers.hashed_names import hash_of_name, split_hashes

UNSENT_VARIABLES_ATTACHMENT = "unsent variables"
"""The attachment of a job with the hashes of those variables' names."""

COMMAND_LINE = "sys.argv"


class UnsentVariables:
    """Watches for the variables with these *hashes*.  The user's code is below *root*."""

    def __init__(self, hashes: bytes, root: str) -> None:
        self._hashes = split_hashes(hashes) - set(map(hash_of_name, os.environ))
        self._root = root
        self._is_watching = False
        self._read_by_user = ""
        self.read_by_libraries: set[str] = set()

    def install(self) -> None:
        if self._hashes:
            wrap(type(os.environ), "__getitem__", self._look_up)

    def _look_up(self, get_item: Callable[[Any, Any], Any], environ: Any, name: Any) -> Any:
        try:
            return get_item(environ, name)
        except KeyError:
            self._on_unset(os.fsdecode(name))
            raise

    def watch_command_line(self) -> None:
        """Treat a read of ``sys.argv`` as a missed variable, if the arguments were not sent."""
        if hash_of_name(COMMAND_LINE) in self._hashes:
            sys.argv = WatchedArguments(sys.argv, lambda: self._on_unset(COMMAND_LINE))

    def on_command(self, command: ParsedCommand) -> None:
        """Record the unsent variables in a command, but do not stop it: it may set them itself."""
        unset = set(command.variables).difference(os.environ)  # a lookup would count as a read
        self.read_by_libraries.update(name for name in unset if hash_of_name(name) in self._hashes)

    def missing(self) -> list[str]:
        """Return the name of the variable for which the last call was stopped, if any."""
        return [self._read_by_user] if self._read_by_user else []

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the user's code in the ``with`` block reads such a variable."""
        self._read_by_user = ""
        self.read_by_libraries.clear()
        self._is_watching = True
        try:
            yield
        finally:
            self._is_watching = False
            if name := self._read_by_user:  # even if the call has caught the exception
                raise SlaveError(_describe(name)) from None

    def _on_unset(self, name: str) -> None:
        """Handle a read of the unset variable *name*; stop the call if the user's code reads it."""
        if not (self._is_watching and hash_of_name(name) in self._hashes):
            return
        if is_called_by_user(self._root):
            self._read_by_user = name
            raise CallStopped
        if name not in self.read_by_libraries:
            sys.audit("pyboinc.uses", "send_env", [name])  # for the simulator
        self.read_by_libraries.add(name)


def _describe(name: str) -> str:
    if name == COMMAND_LINE:
        return "the call reads sys.argv, which was not sent: read it in the main program instead"
    return (
        f"the call reads the environment variable {name}, which is set on your computer but was "
        f"not sent: give the pool send_env=[{name!r}]"
    )
