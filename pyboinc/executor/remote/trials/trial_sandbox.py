"""Hides the user's files from a sandboxed trial, so that it runs as it would on a host.

The fork server of that job imports this module, which subscribes to audit events.  The job's Python
code can then open only those of the user's files that were sent with it.  Where the kernel can hide
files (``worker/host_view.py``), that holds for C code and subprocesses too.

The module also records hashes of the variables that the function uses.  If the result differs from
that of the same call in the user's program, they help to explain why.

A job that runs in parallel with the local trial must not interfere with it.  So it exits rather
than start a program, listen on a port, or use a file that the local trial may be writing.
"""

from __future__ import annotations

import json
import os
import time
from pathlib import PurePath
from typing import Any

from pyboinc import file_events, process_events, process_hooks
from pyboinc.executor.local.dependency_hashes import write_dependency_hashes
from pyboinc.executor.local.trial_options import (
    BESIDE_LOCAL,
    HIDDEN_PROGRAM,
    IMPORT_ONLY,
    READABLE_PATHS,
    VISIBLE_PATHS,
)
from pyboinc.executor.paths_in_text import paths_in
from pyboinc.executor.remote.trials.program_hider import ProgramHider
from pyboinc.executor.remote.trials.sandbox_records import (
    COMMAND_PATHS,
    FOUND_BY_IMPORTS,
    FOUND_PROGRAMS,
    HIDDEN_PATHS,
    HOSTS_VIEW,
    STARTED_PROGRAMS,
    exit_early,
    record_imported_variables,
)
from pyboinc.shipping.archive.declared_programs import name_on_path
from pyboinc.slave.calls import JOB_BEGUN_EVENT
from pyboinc.slave.calls.observers.missed_programs import PROGRAM_FOUND
from pyboinc.slave.large_files import LARGE_FILES_DIRECTORY
from pyboinc.slave_detection import IN_SLOT
from pyboinc.utils.introspection.user_code import is_users_file
from pyboinc.worker.host_view import hide_users_files, is_hidden_from_python, no_such_file

_HIDDEN_OPERATIONS = (
    file_events.OPEN,
    file_events.LIST,
    file_events.MAKE_DIRECTORY,
    file_events.REMOVE,
    file_events.RENAME,
)
_CHANGING_OPERATIONS = (
    file_events.DATABASE,
    file_events.TRUNCATE,
    file_events.MAKE_DIRECTORY,
    file_events.REMOVE,
    file_events.REMOVE_DIRECTORY,
    file_events.RENAME,
)
_UNOBSERVABLE_EVENTS = (*process_events.PROGRAM_EVENTS, "socket.bind")
_START_TIME = time.time()
_PAUSE = process_hooks.ThreadPause()  # entered while this module itself uses files

# The pool passes its options as environment variables, which the calls must not see.
_IS_BESIDE_LOCAL = os.environ.pop(BESIDE_LOCAL, None) is not None
_IS_IMPORT_ONLY = os.environ.pop(IMPORT_ONLY, None) is not None
_HIDDEN_PROGRAM = os.environ.pop(HIDDEN_PROGRAM, "")
_VISIBLE_PATHS = os.environ.pop(VISIBLE_PATHS, None)
_READABLE_PATHS: list[str] = json.loads(os.environ.pop(READABLE_PATHS, "[]"))


def _on_job_begun(_: str, arguments: tuple[Any, ...]) -> None:
    """Have the kernel hide the user's files, if the pool has asked for that."""
    (slot,) = arguments
    if _VISIBLE_PATHS is not None:
        own, temporary = _own_directories(slot)
        visible = (
            own,
            temporary,
            os.path.join(own, LARGE_FILES_DIRECTORY),
            *json.loads(_VISIBLE_PATHS),
        )
        with _PAUSE:
            if hide_users_files(visible):
                HOSTS_VIEW.add(slot, slot)


def _audit_hook(event: str, arguments: tuple[Any, ...]) -> None:
    slot = os.environ.get(IN_SLOT)  # not set outside a job
    if not slot or _PAUSE.depth:
        return
    # The job raises this event once it has loaded the function.
    if event == "pyboinc.function":
        function, initializer = arguments
        write_dependency_hashes(function, initializer, slot)
    elif event == "pyboinc.variables":
        record_imported_variables(slot, *arguments)
    elif event == "pyboinc.imported":  # before the pool's initializer
        if _IS_IMPORT_ONLY:
            exit_early()
        if _HIDDEN_PROGRAM:
            ProgramHider(_HIDDEN_PROGRAM).install()
        # Files missing during the import are harmless: the sent variables replace their data.
        HIDDEN_PATHS.clear(slot)
        FOUND_PROGRAMS.move_to(FOUND_BY_IMPORTS, slot)
    elif event == PROGRAM_FOUND:
        FOUND_PROGRAMS.add(slot, arguments[0])
    elif event in _UNOBSERVABLE_EVENTS:
        _check_unobservable_event(event, arguments, slot)
    elif file_event := file_events.decode(event, arguments):
        _check_file_event(file_event, slot)


def _own_directories(slot: str) -> tuple[str, str]:
    """Return the directory that holds the job's slot and archive, and its temporary directory."""
    return os.path.dirname(slot), os.environ.get("TMPDIR", slot)


def _check_unobservable_event(event: str, arguments: tuple[Any, ...], slot: str) -> None:
    """Record the outside paths in a command, or exit if it could disturb the local trial."""
    if _IS_BESIDE_LOCAL:
        os._exit(1)
    start = process_events.decode(event, arguments)
    if start is None or event not in process_events.START_EVENTS:
        return
    if event == process_events.POPEN:
        STARTED_PROGRAMS.add(slot, name_on_path(start.executable))
    for path in paths_in(start.line):
        if not path.startswith(_own_directories(slot)):
            COMMAND_PATHS.add(slot, path)


def _check_file_event(event: file_events.FileEvent, slot: str) -> None:
    """Block access to a file that hosts lack, and exit on a conflict with the local trial."""
    own_directories = _own_directories(slot)
    outside = [
        path for path in (event.path, event.target) if path and not path.startswith(own_directories)
    ]
    is_hidden = event.operation in _HIDDEN_OPERATIONS and event.path in outside
    may_change = event.writes or event.operation in _CHANGING_OPERATIONS
    is_shared = not may_change and any(map(PurePath(event.path).is_relative_to, _READABLE_PATHS))
    if is_hidden and not is_shared and _is_missing_on_hosts(event.path):
        HIDDEN_PATHS.add(slot, event.path)
        raise no_such_file(event.path)
    if _IS_BESIDE_LOCAL:
        for path in filter(is_users_file, outside):
            if may_change or (is_hidden and os.path.exists(path)):
                os._exit(1)


def _is_missing_on_hosts(path: str) -> bool:
    """Whether using *path* would succeed here, but fail on a host."""
    exists = os.path.exists(path)
    if not is_hidden_from_python(path, creates=not exists):
        return False
    if exists:
        return os.stat(path).st_mtime < _START_TIME  # a newer file is one that the trial has made
    return os.path.isdir(os.path.dirname(path))


process_hooks.subscribe(_on_job_begun, JOB_BEGUN_EVENT)
process_hooks.subscribe(_audit_hook, "pyboinc.function", "pyboinc.variables", "pyboinc.imported")
process_hooks.subscribe(
    _audit_hook, PROGRAM_FOUND, *_UNOBSERVABLE_EVENTS, *file_events.AUDIT_EVENTS
)
