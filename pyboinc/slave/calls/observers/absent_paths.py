"""Collects the paths outside a job that its Python code has looked for in vain.

A call may catch the error, or test for the file first, and carry on with a default.  Only the
user's computer can tell whether such a path exists there, and whether it matters.
"""

from __future__ import annotations

import os
import sys

from pyboinc.slave.stamps import path_exists
from pyboinc.system import KERNEL_DIRECTORIES

MAX_ABSENT_PATHS = 20

_OFTEN_SEARCHED = ("/etc/", "/opt/", "/usr/", *KERNEL_DIRECTORIES)
"""Libraries look for so much here that it would crowd out the user's paths."""


class AbsentPaths:
    """The absent paths outside *slot*, which is the job's scratch directory.

    A path is also reported for the job's later calls, because they may use a value that the first
    call has computed without the file, and has cached.
    """

    def __init__(self, slot: str) -> None:
        self._ignored = (os.path.join(slot, ""), *_OFTEN_SEARCHED)
        self._paths: set[str] = set()

    def on_lookup(self, path: str) -> None:
        if len(self._paths) >= MAX_ABSENT_PATHS or path.startswith(self._ignored):
            return
        if not (path_exists(path) or _is_code(path)):
            self._paths.add(path)

    def still_absent(self) -> list[str]:
        """Return the recorded paths, after dropping those that have been created since."""
        self._paths = {path for path in list(self._paths) if not path_exists(path)}
        return sorted(self._paths)


def _is_code(path: str) -> bool:
    """Whether an import or a traceback may have looked for *path*, rather than the call itself."""
    directories = tuple(os.path.join(entry, "") for entry in sys.path if entry)
    return path.endswith((".py", ".pyc")) or os.path.join(path, "").startswith(directories)
