"""Decodes Python's audit events about new processes, as ``file_events.py`` does for files.

Each function that starts a program has its own event, with its own arguments; see
https://docs.python.org/3/library/audit_events.html.  :func:`decode` turns them all into one form::

    start = decode("os.system", (b"solver a.in",))
    assert start.arguments == ["sh", "-c", "solver a.in"]

There is no event for a process that C code starts, or that ``multiprocessing`` spawns.

Jobs import this module on hosts, so it imports little and must work on Python 3.8.
"""

from __future__ import annotations

import os
import sys

from pyboinc import process_hooks

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

IS_HOOK_MODULE = True  # see `process_hooks.walk_stack`

POPEN = "subprocess.Popen"

START_EVENTS = POPEN, "os.system", "os.posix_spawn", "os.spawn"
"""The events that start a program in a new process."""

PROCESS_EVENTS = (*START_EVENTS, "os.fork", "os.forkpty")
"""The events that create a process."""

PROGRAM_EVENTS = (*START_EVENTS, "os.exec")
"""The events that run a program, in a new process or in place of this one."""

_WINDOWS_SHELL = 'cmd.exe /c "'  # how `Popen` wraps a command if shell=True


class ProgramStart:
    """A program that is about to start.  A command for the system's shell runs ``sh -c``.

    ``arguments`` begin with the program's name.  They are empty on Windows, where a program gets
    only the ``line``.  ``directory`` and ``environment`` are None if they are inherited.
    """

    __slots__ = ("arguments", "directory", "environment", "executable", "line")

    def __init__(
        self,
        executable: Any,
        command: Any,
        directory: Any = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        is_split = isinstance(command, (list, tuple))
        self.arguments: list[str] = list(map(os.fsdecode, command)) if is_split else []
        self.line: str = " ".join(self.arguments) if is_split else os.fsdecode(command)
        self.executable: str = os.fsdecode(executable or "")
        self.directory: str | None = None if directory is None else os.fsdecode(directory)
        self.environment = environment


def add_hook(callback: Callable[[ProgramStart], None]) -> None:
    """Call *callback* before a program starts in a new process.  If it raises, none starts."""

    def hook(event: str, arguments: tuple[Any, ...]) -> None:
        if start := decode(event, arguments):
            callback(start)

    process_hooks.subscribe(hook, *START_EVENTS)


def decode(event: str, arguments: tuple[Any, ...]) -> ProgramStart | None:
    """Return the program that an audit *event* starts.

    Return None if it starts none, or if ``Popen`` has announced the same start already.  Also
    return None for invalid arguments, because the program's own call is about to raise an error.
    """
    if event not in PROGRAM_EVENTS or (event == "os.posix_spawn" and _is_called_by_popen()):
        return None
    try:
        if event == POPEN:
            return _decode_popen(*arguments)
        if event == "os.system":
            return ProgramStart("sh", ["sh", "-c", arguments[0]])
        executable, command, environment = arguments[-3:]  # "os.spawn" begins with a mode
        return ProgramStart(executable, command, environment=environment)
    except TypeError:
        return None


def _decode_popen(executable: Any, command: Any, directory: Any, environment: Any) -> ProgramStart:
    if isinstance(command, str) and command.endswith('"'):
        shell = command.partition('"')[0] + '"'
        if shell.lower().endswith(_WINDOWS_SHELL):
            command = ["sh", "-c", command[len(shell) : -1]]
    return ProgramStart(executable, command, directory, environment)


def _is_called_by_popen() -> bool:
    """``Popen`` uses ``os.posix_spawn`` where it can, so one start may have both events."""
    frames = process_hooks.walk_stack(sys._getframe())
    return any(frame.f_code.co_name == "_posix_spawn" for frame in frames)
