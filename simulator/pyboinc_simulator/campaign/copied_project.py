"""Copies a program's whole project, for a program that fails in a copy of its directory alone.

The *project* consists of the parent of the program's directory, the current directory, and the
nearest directory that has both.  The home directory and other shared folders are never a part of
it.  In the copy, the program runs as ``python PROGRAM`` would from the current directory.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from functools import partial
from itertools import chain
from pathlib import Path

from pyboinc.errors import ConfigurationError
from pyboinc.utils.introspection.user_code import is_shared_folder
from pyboinc_simulator.campaign.copied_program import (
    NameFilter,
    WorkingCopy,
    copy_users_directory,
    files_in,
    names_not_copied,
)

# Nobody has asked for this copy, and the parent directory may hold unrelated work.
MAX_PROJECT_BYTES = 10**9
MAX_PROJECT_FILES = 10_000

_COPIES_THAT_MUST_FIT = 3  # the pristine one, the baseline's, and that of the current run
_ENVIRONMENT_MARKS = "pyvenv.cfg", "conda-meta"


def project_directories(program_directory: Path, current: Path) -> list[Path]:
    """Return the outermost directories of the project, given the real paths of those two."""
    common = Path(os.path.commonpath([program_directory, current]))
    candidates = program_directory.parent, current, common
    own = {path for path in candidates if not is_shared_folder(str(path))} | {program_directory}
    return sorted(path for path in own if own.isdisjoint(path.parents))


def copy_project(program: Path, target: Path) -> WorkingCopy | None:
    """Copy the project of *program* into *target*, which is in the simulation's scratch directory.

    Return None if it is too large or unreadable, or if the program would gain nothing by it.
    """
    directory = program.parent.resolve()
    current = Path.cwd()
    trees = project_directories(directory, current)
    if trees == [directory] and current == directory:
        return None
    left_out = partial(_names_left_out, target.parent, {directory, *directory.parents})
    try:
        if not _fits(trees, left_out, shutil.disk_usage(target.parent).free):
            return None
        for tree in trees:
            copy_users_directory(tree, target / _below_root(tree), left_out)
    except (OSError, ConfigurationError):
        return None
    copy = WorkingCopy(target, program.parent, _below_root(directory), _below_root(current))
    copy.working_directory.mkdir(parents=True, exist_ok=True)  # a shared folder is left empty
    return copy if (copy.directory / program.name).exists() else None


def _below_root(path: Path) -> Path:
    return path.relative_to(path.anchor)


def _names_left_out(
    scratch: Path, needed: set[Path], directory: str, names: Sequence[str]
) -> list[str]:
    """Besides the usual names, leave out Python environments and the copies themselves."""

    def is_left_out(path: Path) -> bool:
        is_environment = any(os.path.exists(path / mark) for mark in _ENVIRONMENT_MARKS)
        return path == scratch or (is_environment and path not in needed)

    others = [name for name in names if is_left_out(Path(directory, name))]
    return [*names_not_copied(directory, names), *others]


def _fits(trees: Sequence[Path], left_out: NameFilter, free_bytes: int) -> bool:
    remaining = min(MAX_PROJECT_BYTES, free_bytes // _COPIES_THAT_MUST_FIT)
    files = chain.from_iterable(files_in(tree, left_out) for tree in trees)
    for count, (_, status) in enumerate(files, 1):
        remaining -= status.st_size
        if remaining < 0 or count > MAX_PROJECT_FILES:
            return False
    return True
