"""Stops a call as soon as it misses a file that its host can get, and reports the file's name.

The call is then sent again with that file, rather than computing for hours without it.  It has
missed a file if:

* Python code has looked for it, and has not created it within a second;
* it is a module that the call imports;
* any process has read its *placeholder*, a dummy file of that name (``placeholders.py``);
* a command line names it, which also works on a host without placeholders; or
* the call fails with an ``OSError`` that names it.
"""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager
from importlib.machinery import PathFinder
from typing import TYPE_CHECKING, Iterator, Sequence

from pyboinc.errors import SlaveError
from pyboinc.slave.calls import CallStopped
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.observers.call_interrupter import CallInterrupter
from pyboinc.slave.calls.observers.commands import ParsedCommand
from pyboinc.slave.calls.observers.file_writes import FileWrites
from pyboinc.slave.calls.observers.hashed_names import HashedPaths
from pyboinc.slave.calls.observers.placeholders import Placeholders
from pyboinc.slave.calls.observers.unsent_files import describe_unsent_file
from pyboinc.slave.stamps import path_exists

if TYPE_CHECKING:
    from pyboinc.slave.calls.script import ImportedProgram

_MAX_NAMES = 200


class MissedFiles:
    """Stops a call of *program* that misses a file.

    *returned* has the files that earlier calls of this run have returned, which a host can get too.
    """

    def __init__(
        self,
        program: ImportedProgram,
        options: JobOptions,
        returned: HashedPaths,
        writes: FileWrites,
        placeholders: Placeholders,
        interrupter: CallInterrupter,
    ) -> None:
        self._program = program
        self._options = options
        self._returned = returned
        self._writes = writes
        self._uses = writes.uses
        self._placeholders = placeholders
        self._interrupter = interrupter
        available = program.manifest["available_files"]
        self._available = HashedPaths(available, program.directory, program.root)
        self._to_check: set[str] = set()  # the call stops unless it creates these first
        self._stopped_for: list[str] = []
        self.read_placeholders: list[str] = []
        """The names of the placeholders that had been read by the end of the last call."""

    def install(self) -> None:
        if self._options.stops_at_miss:
            # Just before the finder for sys.path, which takes an empty directory for a package.
            sys.meta_path.insert(sys.meta_path.index(PathFinder), self)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the call in the ``with`` block is stopped."""
        self._to_check.clear()
        self._stopped_for = []
        name_of = self._program.name_of
        if self._placeholders.are_watched:
            self._interrupter.handle_signal()
        try:
            try:
                with self._interrupter.checking(self._on_interruption):
                    yield
            finally:
                self.read_placeholders = list(map(name_of, self._placeholders.end_call()))
        except BaseException as error:
            if isinstance(error, OSError):
                self._examine_error(error)
            if not (self._stopped_for or self.read_placeholders):
                raise
        # Fail the call even if it has caught `CallStopped`.
        if names := [*self.read_placeholders, *map(name_of, self._stopped_for)]:
            raise SlaveError(describe_unsent_file(names[0]))

    def names(self) -> list[str]:
        """Return the files that have stopped the last call, or else those that it may lack."""
        paths = self._stopped_for
        if not paths and self._options.reports:
            files = filter(self._is_missing, self._uses.where(lambda use: use.may_be_missed))
            paths = sorted({*files, *self._uses.where(lambda use: use.may_lack_files)})
        elif not (paths or self._options.stops_at_miss):  # a simulated call runs to its end
            absent = filter(self._is_missing, self._uses.where(lambda use: use.was_absent))
            paths = sorted(path for path in absent if path in self._available)
        return [self._program.name_of(path) for path in paths[:_MAX_NAMES]]

    def on_failed_lookup(self, path: str) -> None:
        """Stop the call soon if the host can get *path*, unless the call creates it meanwhile."""
        if self._interrupter.is_in_call and self._is_available(path):
            self._to_check.add(path)
            self._interrupter.interrupt_soon()

    def on_command(self, command: ParsedCommand) -> None:
        """Stop the call before *command* starts if that names a file which the host can get."""
        if not self._interrupter.is_in_call:
            return
        for path in filter(self._program.contains, command.possible_inputs):
            if self._is_missing(path):
                self._uses[path].may_be_missed = True
                if self._is_available(path):
                    self._to_check.add(path)
            elif path_exists(path) and os.path.isdir(path):
                self._uses[path].may_lack_files = True
        self._stop_if_missing()

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> None:
        """Stop the call if it imports one of the user's modules that was not sent."""
        if not self._interrupter.is_in_call:
            return
        module = name.rpartition(".")[2]
        files = f"{module}.py", os.path.join(module, "__init__.py")
        paths = (os.path.join(directory, file) for directory in path or sys.path for file in files)
        if missed := set(filter(self._is_available, filter(self._is_missing, paths))):
            self._to_check |= missed
            self._stop_if_missing()

    def _examine_error(self, error: OSError) -> None:
        """Record each word of the message, which is where a C library names a missing file."""
        for word in [str(error.filename or ""), *str(error).split()]:
            self._uses[os.path.abspath(word.strip("'\",:()"))].may_be_missed = True

    def _on_interruption(self) -> None:
        if self._placeholders.paths_read():
            raise CallStopped
        self._stop_if_missing()

    def _stop_if_missing(self) -> None:
        self._to_check = set(filter(self._is_missing, list(self._to_check)))
        self._stopped_for = self._stopped_for or sorted(self._to_check)
        if self._stopped_for:
            self._interrupter.interrupt_soon()  # in case the call catches this
            raise CallStopped

    def _is_missing(self, path: str) -> bool:
        """Whether this host has never had the file *path* of the job."""
        program = self._program
        if not program.contains(path) or path in program.given_files:
            return False
        return not self._writes.exists_or_was_created(path)

    def _is_available(self, path: str) -> bool:
        """Whether the pool would send the call again with the user's file *path*."""
        return self._options.stops_at_miss and (path in self._returned or path in self._available)
