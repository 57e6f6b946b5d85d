"""Finds what a killed master has left on the disk, and undoes it.

The directories are compared with their state before the run.  That also finds what a C library or a
subprocess has written, such as an HDF5 file.
"""

from __future__ import annotations

import os
import shutil
from enum import Enum, auto
from pathlib import Path

from pyboinc.jobs.jobdir.ownership import OUTCOME_DIRECTORIES, RESERVED_NAMES
from pyboinc.jobs.jobdir.paths import STATE_DIRECTORY
from pyboinc.utils.filesystem import rmtree
from pyboinc_simulator.answers.files_written import Stamps, read_stamps
from pyboinc_simulator.campaign.copied_program import WorkingCopy

_SQLITE_SUFFIXES = "-journal", "-wal", "-shm"


class Leftover(Enum):
    NEW_FILE = auto()
    CHANGED_FILE = auto()
    """A file that the run began with was changed or removed."""
    NEW_DIRECTORY = auto()


def find_leftovers(
    copy: WorkingCopy, stamps_before: Stamps, pristine: WorkingCopy, temporary: Path
) -> dict[Path, Leftover]:
    """Return the changes in *copy*, which was made from *pristine*, and in *temporary*."""
    stamps = read_stamps(copy.directory, copy.top)
    leftovers = {}
    for name in sorted({*stamps, *stamps_before}):
        if stamps.get(name) != stamps_before.get(name):
            kind = Leftover.CHANGED_FILE if name in stamps_before else Leftover.NEW_FILE
            leftovers[Path(os.path.normpath(copy.directory / name))] = kind
    for path in _users_directories(copy.top):
        if not os.path.lexists(pristine.top / path.relative_to(copy.top)):
            leftovers[path] = _kind_of_new(path)
    return leftovers | {path: _kind_of_new(path) for path in sorted(temporary.rglob("*"))}


def _kind_of_new(path: Path) -> Leftover:
    return Leftover.NEW_DIRECTORY if path.is_dir() and not path.is_symlink() else Leftover.NEW_FILE


def _users_directories(root: Path) -> list[Path]:
    """Return the directories below *root* that can be removed without losing PyBOINC's state."""
    found: set[Path] = set()
    for parent, names, _ in os.walk(root):
        skipped = set(RESERVED_NAMES)
        if STATE_DIRECTORY in names:
            skipped.update(OUTCOME_DIRECTORIES)
            found -= {Path(parent), *Path(parent).parents}
        names[:] = [name for name in names if name not in skipped]
        found.update(Path(parent, name) for name in names)
    return sorted(found)


def undo(path: Path, kind: Leftover, original: Path) -> None:
    """Remove the leftover at *path*.  A changed file is replaced by its *original*."""
    if kind is Leftover.NEW_DIRECTORY:
        if path.exists():  # it may have gone with its parent
            rmtree.remove(str(path))
        return
    for suffix in ("", *_SQLITE_SUFFIXES):
        Path(f"{path}{suffix}").unlink(missing_ok=True)
    if kind is Leftover.CHANGED_FILE:
        path.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(original, path, follow_symlinks=False)
