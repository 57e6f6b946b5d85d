"""Defines the interface through which ``listener.py`` reports what a process reads and changes.

A *recorder* stores what the listener reports.  There is one :class:`Recorder` subclass for the
program, and one for a pool's calls.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable

from pyboinc.jobs.jobdir.ownership import is_byproduct_of_run
from pyboinc.process_events import PROCESS_EVENTS
from pyboinc.reuse.record import ReadKind
from pyboinc.slave.files_left import is_hidden
from pyboinc.utils.introspection.user_code import is_users_file, users_file

RECORDER_EVENTS = *PROCESS_EVENTS, "os.link", "os.symlink", "ctypes.dlopen", "builtins.input/result"
"""The audit events that a listener passes on as they are, to a recorder's ``audit_hooks``."""


class Recorder:
    """Receives a listener's events; subclasses override the hooks that they need.

    Paths are absolute.  The docstring of each hook describes the event for which it is called.
    Unless stated otherwise, a hook runs just before the operation.
    """

    def __init__(self) -> None:
        self.written: set[str] = set()
        """The files that the process wrote itself.  Reads of them are not reported."""
        self.audit_hooks: dict[str, Callable[..., None]] = {}
        """Callbacks for those of the ``RECORDER_EVENTS`` that this recorder needs, by name."""

    def on_read(self, kind: ReadKind, name: str) -> None:
        """A path, glob pattern or environment variable is read."""

    def on_quoted_source(self, path: str) -> None:
        """Python reads one of the user's modules, to show a line in a warning or a traceback."""
        self.on_read(ReadKind.CODE, path)

    def on_relative_path(self, path: str) -> None:
        """A file is opened by a name that is relative to the working directory."""

    def on_stream(self, path: str) -> None:
        """A stream that the shell opened, such as standard input, is read."""

    def on_database(self, path: str) -> None:
        """An SQLite database is opened or created."""

    def on_library(self, name: str | None) -> None:
        """``ctypes`` loads a shared library."""
        if name and os.path.isfile(name) and may_be_data(os.path.abspath(name)):
            self.on_read(ReadKind.CONTENT, os.path.abspath(name))

    def on_change(self, path: str) -> None:
        """A path is created or changed.  By default, the next four hooks end up here."""

    def on_new_directory(self, path: str) -> None:
        """A directory is created, unless it exists."""
        self.on_change(path)

    def on_write(self, path: str, also_reads: bool, appends: bool) -> None:
        """A file is opened for writing."""
        if also_reads and may_be_data(path):
            self.on_read(ReadKind.CONTENT, path)
        self.on_change(path)

    def on_removal(self, path: str) -> None:
        """A file or directory is removed."""
        self.on_change(path)

    def on_rename(self, source: str, target: str) -> None:
        """A file or directory is renamed."""
        self.on_change(target)


def may_be_data(path: str) -> bool:
    """Whether *path* may be the user's data, rather than code or a file of a library or PyBOINC."""
    is_code = path.endswith((".py", ".pyc"))
    return not is_code and not is_byproduct_of_run(path) and is_users_file(path)


def program_directory() -> str:
    """Return the directory of the running script; without a script, the working directory."""
    return os.path.dirname(users_file(sys.modules["__main__"])) or os.getcwd()


def is_hidden_path(path: str) -> bool:
    """Whether *path* is a hidden file, or is inside a hidden directory.

    Hidden directories that also contain the program do not count.
    """
    if "/." not in path:
        return False
    shared_ancestor = os.path.commonpath([path, program_directory()])
    return is_hidden(path.removeprefix(shared_ancestor))
