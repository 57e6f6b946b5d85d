"""Hides the user's files from a local trial job, so that it runs as on a volunteer's computer.

``trials.py`` has the fork server of that job import this module, which installs an audit hook (see
``sys.addaudithook``).  The job can then open only those of the user's files that were sent with it.
The hook also records hashes of the variables that the function uses.  If the result differs from
that of the same call in the user's program, they help to explain why.
"""

from __future__ import annotations

import errno
import os
import sys
import time
from typing import Any

from pyboinc import file_events
from pyboinc.executor.dependency_hashes import write_dependency_hashes
from pyboinc.executor.remote.hidden_paths import forget_hidden_paths, record_hidden_path
from pyboinc.executor.replaced_functions import write_import_listing
from pyboinc.introspection.user_code import is_shared_folder, is_users_file
from pyboinc.slave_detection import IN_SLOT

_HIDDEN_OPERATIONS = (
    file_events.OPEN,
    file_events.LIST,
    file_events.MAKE_DIRECTORY,
    file_events.REMOVE,
    file_events.RENAME,
)
_START_TIME = time.time()


def _audit_hook(event: str, arguments: tuple[Any, ...]) -> None:
    slot = os.environ.get(IN_SLOT)  # the job's directory; not set outside a job
    # The slave raises this event once it has loaded the function.
    if event == "pyboinc.function" and slot:
        function, initializer = arguments
        write_dependency_hashes(function, initializer, slot)
    elif event == "pyboinc.imported" and slot:  # before the pool's initializer can replace any
        write_import_listing(slot)
        forget_hidden_paths(slot)  # the program's variables replace what the import has missed
    elif slot and (file_event := file_events.decode(event, arguments)):
        if file_event.operation not in _HIDDEN_OPERATIONS:
            return
        path = file_event.path
        own_directories = os.path.dirname(slot), os.environ.get("TMPDIR", slot)
        if not path.startswith(own_directories) and _is_missing_for_volunteers(path):
            record_hidden_path(slot, path)
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def _is_missing_for_volunteers(path: str) -> bool:
    """Whether opening *path* would fail on a volunteer's computer.

    That is the case for a file of the user's that is older than the trial.  Creating a new file
    fails too if its directory is one of the user's, which the volunteer lacks, rather than one that
    every computer has, such as ``/tmp``.
    """
    if not is_users_file(path):
        return False
    if os.path.exists(path):
        return os.stat(path).st_mtime < _START_TIME
    parent = os.path.dirname(path)
    return os.path.isdir(parent) and not is_shared_folder(parent)


sys.addaudithook(_audit_hook)
