"""Hides the user's files from a job that is tried as a volunteer's computer would do it.

The process that starts such a job imports this module first.  From then on only those files of the
user's are found that were sent.  The variables and settings around the function are written down,
so that the user can be told why a result differs.
"""

from __future__ import annotations

import errno
import os
import sys
import time
from typing import Any

from pyboinc.executor import surroundings
from pyboinc.in_slave import IN_SLOT
from pyboinc.users_files import is_shared_folder, is_users_file

_OPEN_EVENTS = ("open", "os.listdir", "os.scandir")
_START_TIME = time.time()


def _audit_hook(event: str, arguments: tuple[Any, ...]) -> None:
    slot = os.environ.get(IN_SLOT)
    if event == "pyboinc.function" and slot:
        function, initializer = arguments
        surroundings.write(function, initializer, slot)
    elif event in _OPEN_EVENTS and slot and isinstance(arguments[0], str | bytes):
        path = os.path.abspath(os.fsdecode(arguments[0]))
        if not path.startswith(os.path.dirname(slot)) and _is_missing_elsewhere(path):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def _is_missing_elsewhere(path: str) -> bool:
    """Whether a volunteer would not have *path*: a file of the user's, or a new one beside them."""
    if not is_users_file(path):
        return False
    if os.path.exists(path):
        return os.stat(path).st_mtime < _START_TIME
    folder = os.path.dirname(path)
    return os.path.isdir(folder) and not is_shared_folder(folder)


sys.addaudithook(_audit_hook)
