"""Collects the files that a call's Python code leaves outside its job's directory.

The code has spelled out such a path, so it is not translated, and the file is not returned.  The
pool fails the call unless the file has arrived anyway, on a disk that the host shares.
"""

from __future__ import annotations

import os

from pyboinc.slave.files_left import is_hidden
from pyboinc.slave.stamps import path_exists
from pyboinc.system import KERNEL_DIRECTORIES

_MAX_PATHS = 200


class OutsideWrites:
    """The writes of the job whose scratch directory is *slot*."""

    def __init__(self, slot: str) -> None:
        self._ignored = (os.path.join(slot, ""), *KERNEL_DIRECTORIES)
        self._paths: set[str] = set()

    def add(self, path: str) -> None:
        # Libraries keep their caches in hidden directories.
        is_cache = is_hidden(path) or f"{os.sep}__pycache__{os.sep}" in path
        if not (is_cache or path.startswith(self._ignored)):
            self._paths.add(path)

    def take(self) -> list[str]:
        """Return the files that were written since the last call of this method, and remain."""
        paths = self._paths
        self._paths = set()
        return sorted(filter(path_exists, paths))[:_MAX_PATHS]
