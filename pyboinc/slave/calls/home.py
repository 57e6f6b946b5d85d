"""Points ``~`` at the job's copy of the user's home directory, also for subprocesses.

A call can then open ``~/data/rates.csv`` on a host.  Libraries write caches and settings to hidden
directories such as ``~/.config``.  These are not returned, unless the user's program names them.
"""

from __future__ import annotations

import os
from typing import Any, Container, Mapping

from pyboinc.slave.portable_paths import absolute_path, relative_name


class Home:
    """The job's home directory; does nothing if the archive's *manifest* names none.

    Paths in the manifest are relative to *directory*.
    """

    def __init__(self, manifest: Mapping[str, Any], directory: str) -> None:
        name = manifest.get("needs", {}).get("home")
        self._path = name and absolute_path(name, directory)
        self._own_entries = {
            *manifest.get("own_entries_of_home", ()),
            *manifest.get("hidden_names", ()),
        }

    def set_up(self, root: str) -> None:
        """Create the directory and set ``HOME``.  The job's files are below *root*."""
        if not self._path:
            return
        os.makedirs(self._path, exist_ok=True)
        # Keep using the host's own cache directory, so that later jobs can reuse its content.
        cache = os.path.expanduser("~/.cache")
        if cache.startswith(root + os.sep):
            # An emulated host's cache is among the job's files, and would be returned as output.
            cache = os.path.join(os.path.dirname(root), "cache")
        os.environ.setdefault("XDG_CACHE_HOME", cache)
        os.environ["USERPROFILE" if os.name == "nt" else "HOME"] = self._path

    def belongs_to_library(self, path: str) -> bool:
        """Whether the absolute *path* is a library's cache or settings, and not a call's output."""
        if not (self._path and path.startswith(os.path.join(self._path, "."))):
            return False
        return is_left_on_host(relative_name(path, self._path), self._own_entries)


def is_left_on_host(name: str, own_entries: Container[str]) -> bool:
    """Whether the file *name*, relative to the home directory, is excluded from a job's output.

    *own_entries* is an allowlist of hidden top-level names, such as ``.mytool``; ``.`` allows all.
    """
    entry = name.partition("/")[0]
    is_hidden = entry.startswith(".") and entry != os.pardir
    return is_hidden and entry not in own_entries and os.curdir not in own_entries
