"""Makes ``~`` lead to the job's copy of the user's home directory, for subprocesses too.

Libraries keep caches and settings in hidden entries of that directory.  Those are no outputs, so
they stay on the host unless the program names them.
"""

from __future__ import annotations

import os
from typing import Any, Container, Mapping

from pyboinc.slave.portable_paths import absolute_path, relative_name


class Home:
    """The home directory in an archive's *manifest*, whose names are relative to *directory*."""

    def __init__(self, manifest: Mapping[str, Any], directory: str) -> None:
        name = manifest.get("needs", {}).get("home")
        self._path = name and absolute_path(name, directory)
        self._own_entries = manifest.get("own_entries_of_home", ())

    def set_up(self, root: str) -> None:
        """Set the environment of a job whose files are below *root*."""
        if not self._path:
            return
        os.makedirs(self._path, exist_ok=True)
        # A host's cache outlasts the job, which spares later jobs from filling it again.
        cache = os.path.expanduser("~/.cache")
        if cache.startswith(root + os.sep):  # an emulated host's would be taken for outputs
            cache = os.path.join(os.path.dirname(root), "cache")
        os.environ.setdefault("XDG_CACHE_HOME", cache)
        os.environ["USERPROFILE" if os.name == "nt" else "HOME"] = self._path

    def belongs_to_library(self, path: str) -> bool:
        if not (self._path and path.startswith(os.path.join(self._path, "."))):
            return False
        return is_left_on_host(relative_name(path, self._path), self._own_entries)


def is_left_on_host(name: str, own_entries: Container[str]) -> bool:
    """Whether *name*, relative to the home directory, is hidden and not among the program's own."""
    entry = name.partition("/")[0]
    is_hidden = entry.startswith(".") and entry != os.pardir
    return is_hidden and entry not in own_entries and os.curdir not in own_entries
