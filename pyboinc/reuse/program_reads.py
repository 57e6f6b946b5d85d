"""Records what a master program reads: files, directories, its environment, and typed input.

Recording starts when the program imports pyboinc.  ``listener.py`` supplies the events.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from functools import cache
from glob import escape
from pathlib import Path
from typing import Any

from pyboinc.reuse.call_stack import Requester, current_request
from pyboinc.reuse.database_rows import committed_rows
from pyboinc.reuse.earlier_contents import EarlierContents
from pyboinc.reuse.listener import LISTENER, WRITE_FLAGS, Recorder, may_be_data
from pyboinc.reuse.os_hooks import STANDARD_INPUT, position_of_standard_input
from pyboinc.users_files import users_file


class ProgramReads(Recorder):
    """What this process's program has read so far, outside its result handlers.

    * ``files`` that it read, and ``folders`` that it listed;
    * ``dates``: files of which it read only the time or size;
    * ``links``: symbolic links whose targets it read;
    * ``patterns``: glob patterns, and paths that it only tested for existence;
    * ``variables``: environment variables;
    * ``code``: Python files, whether imported or not;
    * ``typed``: the answers to ``input()`` at a terminal;
    * ``incomparable_sources``: sources that a later run cannot compare, such as a server.

    ``written`` holds the files that the program wrote before making its calls. ``early_variables``
    names the Python variables that existed before recording started.
    """

    def __init__(self) -> None:
        self.forget()
        self.actions = {
            "builtins.input/result": lambda answer: self.typed.append(str(answer)),
            "socket.connect": self._note_server,
            "subprocess.Popen": self._note_subprocess,
        }

    def forget(self) -> None:
        """Forget everything read so far, as when a notebook starts a new run."""
        self.early_variables: frozenset[str] = frozenset()
        self.code: dict[str, None] = {}
        self.files: dict[str, None] = {}
        self.folders: dict[str, None] = {}
        self.patterns: dict[str, None] = {}
        self.dates: dict[str, None] = {}
        self.links: dict[str, None] = {}
        self.variables: dict[str, None] = {}
        self.typed: list[str] = []
        self.incomparable_sources: dict[str, None] = {}
        self.written = set()
        self.earlier = EarlierContents()
        self.databases: dict[str, object] = {}
        """The SQLite databases that were opened, each with its last observed state."""
        self.new_databases: set[str] = set()
        """The databases that this run has created."""
        self.old_databases: set[str] = set()
        """The databases that already existed when they were opened."""
        self._note_late_change: Callable[[str], None] | None = None
        self._input_position = position_of_standard_input()

    def note_read(self, kind: str, name: str) -> None:
        """Record what the program reads."""
        getattr(self, kind)[name] = None
        if kind == "files":
            self.earlier.read_files.add(name)

    def note_stream(self, name: str) -> None:
        """Record a redirected file, or else a pipe or terminal, which can't be read again."""
        if os.path.isfile(name):
            self.files[name] = None
        else:
            self.incomparable_sources[f"what comes through {name}"] = None

    def note_unreported_input(self) -> None:
        """Record standard input if it was consumed by any means, even without an event."""
        if position_of_standard_input() > self._input_position:
            self.note_stream(STANDARD_INPUT)

    def note_database(self, name: str) -> None:
        """Record an existing database as read; :meth:`open_files` finds newly created ones."""
        if self.watch_database(name):
            self.files[name] = None

    def note_change(self, name: str) -> None:
        """Record a file that the program writes before its calls or after a phase has ended."""
        if self._note_late_change is None:
            self.written.add(name)
        elif may_be_data(name):
            self._note_late_change(name)

    def note_write(self, name: str, reads: bool, appends: bool) -> None:
        """Record a file opened for writing, and whether it has content from an earlier run."""
        super().note_write(name, reads, appends)
        self.earlier.note_write(name, reads, appends, by_handler=False)

    def note_rename(self, source: str, target: str) -> None:
        """Record a file that is replaced."""
        self.note_write(target, reads=False, appends=False)

    def note_opened(self, files: list[tuple[str, bool]]) -> None:
        """Record files that a library in C, or another program, may have read or written."""
        self.written |= {name for name, is_changed in files if is_changed} - self.files.keys()
        for name, _ in files:
            if name not in self.written and "/." not in name and may_be_data(name):
                self.files[name] = None

    def _note_server(self, connection: Any, address: Any) -> None:
        if isinstance(address, tuple):
            self.incomparable_sources[f"what {address[0]}:{address[1]} says"] = None

    def _note_subprocess(self, program: Any, *_: Any) -> None:
        if current_request().caller == Requester.PROGRAM:
            self.incomparable_sources[f"what {os.path.basename(os.fsdecode(program))} says"] = None

    def watch_database(self, name: str) -> bool:
        """Record a database's state when it is first opened; return whether it exists."""
        exists = os.path.isfile(name)
        if name not in self.databases:
            self.databases[name] = _state_of_database(name)
            if not exists:
                self.new_databases.add(name)
            if exists and self.earlier.rows is not None:
                self.earlier.rows[name] = committed_rows(name)
        if exists:
            self.old_databases.add(name)
        return exists

    def take_changed_databases(self) -> list[str]:
        """Return the databases that changed since the previous call."""
        states = {name: _state_of_database(name) for name in [*self.databases]}
        changed = [name for name, state in states.items() if state != self.databases[name]]
        self.databases |= states
        return changed

    def end_phase(self, note_change: Callable[[str], None]) -> None:
        """Call *note_change* with each file that the program changes from now on."""
        self._note_late_change = note_change
        self.take_changed_databases()

    def report_databases(self) -> None:
        """Report the databases that the program has changed since its last phase ended."""
        if self._note_late_change is not None:
            for name in self.take_changed_databases():
                self._note_late_change(name)

    def patterns_looked_for(self) -> list[str]:
        """Return glob patterns for all files that the program read, listed or tested for."""
        patterns_listed = [f"{escape(folder)}/*" for folder in self.folders]
        return [*self.patterns, *map(escape, self.files), *patterns_listed]

    def open_files(self) -> Iterator[str]:
        """Yield the files that the program has open for writing.

        Databases that already existed are omitted, because most of them are only read.
        """
        for name in _files_open_for_writing():
            if name not in self.old_databases and may_be_data(name):
                self.earlier.note_open_for_handlers(name)
                yield name


def _files_open_for_writing() -> Iterator[str]:
    """Yield the files that this process has open for writing; none without ``/proc``."""
    try:
        numbers = os.listdir("/proc/self/fd")
    except OSError:
        return
    for number in numbers:
        try:
            name = os.readlink(f"/proc/self/fd/{number}")
            text = Path(f"/proc/self/fdinfo/{number}").read_text()
        except OSError:
            continue  # the descriptor of the listing itself, now closed
        flags = int(text.partition("flags:")[2].split()[0], 8)
        if flags & WRITE_FLAGS and os.path.isfile(name):
            yield name


def _state_of_database(name: str) -> list[tuple[int, int]]:
    """Return the mtimes and sizes that change when an SQLite database is written."""
    state = []
    for path in (name, f"{name}-wal"):
        try:
            status = os.stat(path)
        except OSError:
            continue
        state.append((status.st_mtime_ns, status.st_size))
    return state


PROGRAM_READS = ProgramReads()


@cache
def start_recording() -> None:
    """Start recording; called when a master program imports pyboinc."""
    LISTENER.install()
    PROGRAM_READS.early_variables = frozenset(_variable_names())
    if sys.platform == "linux":
        program = users_file(sys.modules["__main__"])
        LISTENER.watch_folder(os.path.dirname(program) if program else os.getcwd())
        for argument in filter(os.path.isfile, sys.argv[1:]):
            LISTENER.watch_folder_of(os.path.abspath(argument))
    LISTENER.recorder = PROGRAM_READS


def _variable_names() -> Iterator[str]:
    """Yield the names of the user's global variables, in the form that ``Dependencies`` uses."""
    for name, module in [*sys.modules.items()]:
        if name == "__main__" or users_file(module):
            prefix = "" if name == "__main__" else f"{name}."
            yield from (f"{prefix}{variable}" for variable in vars(module))
