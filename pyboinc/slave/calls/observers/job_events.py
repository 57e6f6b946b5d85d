"""Lets a job's observers subscribe to each use of a file by Python code, and to each command.

What a subprocess does cannot be observed from here, so observers infer it from its command line.
"""

from __future__ import annotations

import os
from functools import wraps
from pathlib import Path
from typing import Any, Callable

from pyboinc import file_events, process_events, process_hooks
from pyboinc.file_events import FileEvent
from pyboinc.slave.calls.observers.commands import ParsedCommand

IS_HOOK_MODULE = True  # see `process_hooks.walk_stack`

OWN_ACCESS = process_hooks.ThreadPause()
"""A thread enters this while PyBOINC itself uses a file, so that the call is not blamed for it."""

# These functions raise no audit event.  Observing ``os.stat`` is not enough, because on some
# systems and versions they do not call it.
_TESTS = (
    (os, ("access",)),
    (os.path, ("exists", "isfile", "isdir")),
    (Path, ("exists", "is_file", "is_dir")),
)


def observe_files(callback: Callable[[FileEvent], None], *operations: str) -> None:
    """Call *callback* before each of these *operations* of ``file_events.py``.

    ``STAT`` includes tests such as ``os.path.exists``.  To see them all, subscribe before the
    user's script is imported: after ``from os.path import exists``, it keeps the real function.
    """
    file_events.add_hook(callback, *operations, is_ignored=lambda _: OWN_ACCESS.depth > 0)
    if file_events.STAT in operations:
        for owner, names in _TESTS:
            for name in names:
                process_hooks.replace(owner, name, _observed(getattr(owner, name), callback))


def observe_commands(callback: Callable[[ParsedCommand], None]) -> None:
    """Call *callback* before each command.  If it raises, the command does not start."""
    process_events.add_hook(lambda start: callback(ParsedCommand.of(start)))


def _observed(
    test: Callable[..., bool], callback: Callable[[FileEvent], None]
) -> Callable[..., bool]:
    """Wrap a function such as ``os.path.exists``, so that it first reports to *callback*."""

    @wraps(test)
    def observed(*arguments: Any, **keywords: Any) -> bool:
        if arguments and not OWN_ACCESS.depth:
            path_and_directory = arguments[0], keywords.get("dir_fd")
            if event := file_events.decode(process_hooks.STAT_CALLED, path_and_directory):
                callback(event)
        return test(*arguments, **keywords)

    return observed
