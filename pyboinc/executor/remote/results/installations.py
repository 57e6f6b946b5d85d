"""Recognizes a Python or conda installation by the marks that Python and conda themselves use."""

from __future__ import annotations

import glob
import os
from collections.abc import Sequence
from pathlib import Path

from pyboinc.executor.paths_in_text import home_directory

_MARKS = ("pyvenv.cfg", "conda-meta", "lib/py*/os.py", "lib64/py*/os.py", "Lib/os.py")

_STANDARD_ENTRIES = frozenset(
    {"bin", "lib", "lib64", "libexec", "include", "share", "etc", "ssl"}
    | {"conda-meta", "condabin", "condarc", "pkgs", "pip.conf"}
)


def is_in_installation(path: str, program_directories: Sequence[str]) -> bool:
    """Whether the file *path*, which need not exist, would be part of an installation.

    All of ``study/env/`` is one if it has the file ``pyvenv.cfg``, for example.  But a prefix such
    as ``/usr``, or a project after ``python -m venv .``, also holds the user's own files.  Of such
    a directory, only the standard entries count, such as ``lib``.
    """
    real_path = Path(os.path.realpath(path))
    # The root directory seems to be one where /lib is a link to /usr/lib.
    for prefix in filter(_is_installation, real_path.parents[:-1]):
        entry = prefix / real_path.relative_to(prefix).parts[0]
        part = entry if entry.name.lower() in _STANDARD_ENTRIES else prefix
        if not _has_users_files(part, program_directories):
            return True
    return False


def _is_installation(directory: Path) -> bool:
    return any(glob.glob(mark, root_dir=directory) for mark in _MARKS)


def _has_users_files(part: Path, program_directories: Sequence[str]) -> bool:
    directories = map(os.path.realpath, [*program_directories, home_directory(), "/usr/local"])
    return any(Path(directory).is_relative_to(part) for directory in directories)
