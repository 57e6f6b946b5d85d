"""Lists the files that native code may have read, on systems that cannot watch them.

These are the files in the directories that inotify would watch on Linux.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain

from pyboinc.jobs.jobdir.ownership import is_byproduct_of_run
from pyboinc.worker.reads.directory_watcher import walk_directories

MAX_ENTRIES = 20_000
"""A larger folder, such as a home directory, would take too long to list."""

_IGNORED_NAMES = frozenset({".DS_Store"})  # macOS's Finder rewrites it when it shows the folder


def list_files(roots: Iterable[str], directories: Iterable[str] = ()) -> list[str] | None:
    """Return the user's files below *roots* and directly in *directories*; None if too many."""
    files = []
    entry_count = 0
    for directory in chain(walk_directories(_outermost(roots)), directories):
        for entry in _entries_of(directory):
            entry_count += 1
            if entry_count > MAX_ENTRIES:
                return None
            is_ignored = entry.name in _IGNORED_NAMES or is_byproduct_of_run(entry.path)
            if entry.is_file() and not is_ignored:
                files.append(entry.path)
    return list(dict.fromkeys(files))


def is_below(directory: str, root: str) -> bool:
    """Whether *directory* is *root*, or one that a walk of *root* reaches."""
    return f"{directory}/".startswith(f"{root}/") and "/." not in directory.removeprefix(root)


def _outermost(roots: Iterable[str]) -> list[str]:
    unique = set(roots)
    return sorted(
        root for root in unique if not any(is_below(root, other) for other in unique - {root})
    )


def _entries_of(directory: str) -> Iterator[os.DirEntry[str]]:
    with suppress(OSError), os.scandir(directory) as entries:
        yield from entries
