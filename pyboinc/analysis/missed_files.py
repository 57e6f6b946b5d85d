"""Finds the files that a job's searches would have found here, but that its host did not have."""

from __future__ import annotations

import glob
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from pyboinc.analysis.send_policy import is_pyboinc_file
from pyboinc.slave.calls.portable_paths import absolute_path, relative_name


def find_missed_files(
    directories: Sequence[str],
    patterns: Iterable[str],
    sent: Iterable[str],
    is_input: Callable[[str], bool],
) -> list[str]:
    """Return the names of the files and directories that match, but were not *sent*.

    All names and the untrusted *patterns* are relative to the first of the *directories*, and only
    these are searched.  A file counts if *is_input* is true of its path, unless it is Python code.
    """
    job_directory = directories[0]
    sent_paths = {Path(absolute_path(name, job_directory)) for name in sent}
    sent_paths |= {parent for path in sent_paths for parent in path.parents}

    def is_data(path: str) -> bool:
        name = relative_name(path, job_directory)
        return not (name.endswith(".py") or is_pyboinc_file(name, Path(path))) and is_input(path)

    unsent = {path for path in _matches(directories, patterns) if Path(path) not in sent_paths}
    missed = (path for path in unsent if any(map(is_data, _files_at(path))))
    return sorted(relative_name(path, job_directory) for path in missed)


def _matches(directories: Sequence[str], patterns: Iterable[str]) -> Iterator[str]:
    prefixes = tuple(os.path.join(glob.escape(directory), "") for directory in directories)
    for pattern in patterns:
        absolute = absolute_path(pattern, prefixes[0])
        if absolute.startswith(prefixes):
            with suppress(ValueError):  # it has a null character
                yield from map(os.path.normpath, glob.iglob(absolute, recursive=True))


def _files_at(path: str) -> Iterator[str]:
    """Yield *path* if it is a file, and the files below it if it is a directory."""
    if not os.path.isdir(path):
        yield path
    for directory, _, names in os.walk(path):
        yield from (os.path.join(directory, name) for name in names)
