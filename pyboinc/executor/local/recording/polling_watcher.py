"""Finds the files that C code may have written, on systems that cannot watch files, such as macOS.

Calls that run only Python code need nothing from here.  Once a worker has run *native code*, a C
library or a subprocess, its calls are assumed to have written every file in the program's folders
that changed while they ran, unless Python code writes it.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable

from pyboinc.executor.local.recording.file_journal import FileJournal
from pyboinc.reuse.folder_files import is_below, list_files
from pyboinc.reuse.native_code import NATIVE_CODE

# A worker stops listing the folders while that has taken more than a fixed allowance plus a share
# of its running time.
_FREE_SECONDS = 1.0
_MAX_SHARE_OF_TIME = 0.2


class PollingWatcher:
    """In a worker: finds what native code may have written under *directories*."""

    def __init__(self, job_directory: str, directories: Iterable[str]) -> None:
        self._journal = FileJournal(job_directory)
        self._directories = list(map(os.path.realpath, directories))
        self._named_directories: dict[str, None] = {}  # an ordered set
        self._written_in_python: set[str] = set()
        self._call_began_at = self._journal.touch()
        self._created_at = time.monotonic()
        self._seconds_spent = 0.0

    def watch(self, directory: str) -> None:
        """Also look at the files in *directory*, which a call's arguments name."""
        directory = os.path.realpath(directory)
        if not any(is_below(directory, root) for root in self._directories):
            self._named_directories[directory] = None

    def covers(self, path: str) -> bool:
        """Whether an open of *path* would have been noticed."""
        return self.is_quiet()

    def is_quiet(self) -> bool:
        """Whether it is certain that no file was opened unobserved."""
        return not (NATIVE_CODE.has_loaded_library() or NATIVE_CODE.has_started_process())

    def begin_call(self) -> None:
        self._call_began_at = self._journal.touch()

    def take(self) -> dict[str, bool] | None:
        """Return the files that native code may have written during the call, each mapped to True.

        Return None if they are unknown, because listing the folders takes too long.
        """
        if self.is_quiet():
            return {}
        began_at = time.monotonic()
        if self._seconds_spent > _FREE_SECONDS + _MAX_SHARE_OF_TIME * (began_at - self._created_at):
            return None
        try:
            return self._find_writes()
        finally:
            self._seconds_spent += time.monotonic() - began_at

    def _find_writes(self) -> dict[str, bool] | None:
        """List the folders, and return the files that have changed since the call began."""
        entries = self._journal.new_entries()
        self._written_in_python |= {
            _resolve(name) for kind, name, *_ in entries if kind == "changed"
        }
        files = list_files(self._directories, self._named_directories)
        if files is None:
            return None
        changed = (path for path in files if _change_time(path) >= self._call_began_at)
        return {path: True for path in changed if path not in self._written_in_python}


def _resolve(path: str) -> str:
    """Resolve the links in the directory of *path*, but not the file's own."""
    directory, name = os.path.split(path)
    return os.path.join(os.path.realpath(directory), name)


def _change_time(path: str) -> int:
    try:
        return os.stat(path).st_ctime_ns
    except OSError:
        return 0
