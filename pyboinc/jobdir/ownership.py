"""Distinguishes PyBOINC's files in a job directory from the user's, which are never touched.

Users may have their own ``new/`` and ``old/`` folders.  PyBOINC's only files in them are the
*outcomes* of its recorded batches: ``<batch>_<job number>.out`` and ``.error``.  A folder itself
belongs to PyBOINC if ``.pyboinc/made`` lists it.  Older versions did not write that file, and in
their job directories both folders belong to PyBOINC.

A new batch must not get an ID whose outcome names could collide with the user's files.  The
emulated project picks another ID.  A real project does not, so the run ends with an error
that names the file.
"""

from __future__ import annotations

import json
import os
import re
from contextlib import suppress
from itertools import chain
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import JobDirectoryError, RejectedResult

OUTCOME_NAME = re.compile(r"([A-Za-z0-9-]{1,40})_(0|[1-9][0-9]{0,11})\.(out|error)")
"""Matches an outcome's file name, capturing the batch, the job number and the kind."""

OUTCOME_DIRECTORIES = ("new", "old")
"""The folders for unhandled and for handled outcomes."""

MAX_RECORD_BYTES = 1 << 30
"""The maximum size of ``run.json``, which lists every file that the program read."""

RESERVED_NAMES = frozenset({".pyboinc", "__pycache__", "pyboinc_checkpoint"})
"""The names that only PyBOINC and Python create, in any folder."""

_BATCH_ID_PATTERN = re.compile(r"[A-Za-z0-9-]{1,40}")


def is_byproduct_of_run(path: str) -> bool:
    """Return whether *path* is named like a by-product of running PyBOINC or Python.

    *path* is absolute, or relative to a job directory.  ``run_3.out`` is an outcome only in new/ or
    old/ of a job directory; elsewhere it is the user's.
    """
    parts = path.split(os.sep)
    folder = parts[-2] if len(parts) > 1 else ""
    is_outcome = folder in OUTCOME_DIRECTORIES and OUTCOME_NAME.fullmatch(parts[-1]) is not None
    if is_outcome and len(parts) > 2:
        is_outcome = os.path.lexists(os.sep.join([*parts[:-2], ".pyboinc"]))
    return is_outcome or not RESERVED_NAMES.isdisjoint(parts)


def known_batches(path: Path) -> set[str]:
    """Return the IDs of the current batch in *path* and of the batches that were set aside.

    The ID is in both the checkpoint and ``run.json``, so it is found even if one is damaged.
    """
    state = path / ".pyboinc"
    earlier = _previous_folders(state)
    checkpoints = [_read_text(folder / "pyboinc_checkpoint") for folder in (path, *earlier)]
    batches = [text.partition("\n")[0] for text in checkpoints]
    batches += [_batch_of_record(folder / "run.json") for folder in (state, *earlier)]
    return {batch for batch in batches if batch and _BATCH_ID_PATTERN.fullmatch(batch)}


def _previous_folders(state: Path) -> list[Path]:
    return [state / "previous" / name for name in disk.listing_if_any(state / "previous")]


def _batch_of_record(path: Path) -> str:
    with suppress(ValueError, KeyError, TypeError):
        return str(json.loads(_read_text(path))["batch"] or "")
    return ""


def _read_text(path: Path) -> str:
    with suppress(FileNotFoundError, NotADirectoryError, RejectedResult):
        return disk.read_bounded(path, MAX_RECORD_BYTES).decode("utf-8", "replace")
    return ""


def make_outcome_folders(path: Path) -> None:
    """Create ``new/`` and ``old/`` in the job directory *path* if they are missing.

    They are listed in ``.pyboinc/made`` first, so that their ownership is known after a crash.
    """
    missing = {name for name in OUTCOME_DIRECTORIES if not (path / name).is_dir()}
    recorded = _recorded_folders(path)
    if recorded is None:
        _hide_from_git(path / ".pyboinc")
    if recorded is None or missing - recorded:
        names = sorted(missing.union(recorded or ()))
        disk.publish(path / ".pyboinc" / "made", "".join(f"{name}\n" for name in names).encode())
    for name in OUTCOME_DIRECTORIES:
        disk.make_directory(path / name)


def _hide_from_git(state: Path) -> None:
    """Make git ignore the directory *state*, because a checkout would restore an old journal.

    The file is not synced to disk, because a batch works without it.
    """
    ignore = state / ".gitignore"
    with disk.wrap_os_errors("write", ignore):
        ignore.write_text("*\n")


def folders_made_here(path: Path) -> set[str]:
    """Return which of ``new`` and ``old`` PyBOINC created in the job directory *path*."""
    return _recorded_folders(path) or set()


def _recorded_folders(path: Path) -> set[str] | None:
    """Return the folders that ``.pyboinc/made`` lists, or None if PyBOINC never ran here."""
    state = path / ".pyboinc"
    if os.path.lexists(state / "made"):
        return set(_read_text(state / "made").split())
    # Other state files without "made" mean that an older version ran here.
    if any(os.path.lexists(state / name) for name in ("run.json", "journal", "previous")):
        return set(OUTCOME_DIRECTORIES)
    return None


def check_outcome_folders(path: Path) -> None:
    """Raise if ``new`` or ``old`` in *path* exists but is not a writable folder."""
    for name in OUTCOME_DIRECTORIES:
        folder = path / name
        if not os.path.lexists(folder):
            continue
        if folder.is_symlink() and not folder.exists():
            fault = f"is a link to {os.readlink(folder)}, which is not there"
            remedy = "make that folder"
        elif not folder.is_dir():
            fault, remedy = "is a file", "give it another name"
        elif not os.access(folder, os.W_OK | os.X_OK):
            fault, remedy = "may not be written to", "change its mode or owner"
        else:
            continue
        raise JobDirectoryError(
            f"{folder} {fault}, and results are kept in a folder of this name: {remedy}, or put "
            "the program into a folder of its own; nothing was changed"
        )


def names_of_outcomes(folder: Path, batches: set[str]) -> list[str]:
    """Return the sorted names of the outcomes of *batches* in *folder*, which may be missing."""
    if not folder.is_dir():
        return []
    matches = filter(None, map(OUTCOME_NAME.fullmatch, disk.listing_if_any(folder)))
    return sorted(match.string for match in matches if match[1] in batches)


def batch_numbers_in_names(path: Path) -> set[int]:
    """Return the batch numbers that appear in file names here, which a new batch must avoid."""
    names = chain.from_iterable(
        disk.listing_if_any(path / folder) for folder in OUTCOME_DIRECTORIES
    )
    matches = filter(None, map(OUTCOME_NAME.fullmatch, names))
    return {int(match[1]) for match in matches if match[1].isdecimal()}


def move_users_files_back(path: Path) -> None:
    """Move the user's files that older versions set aside back to new/ and old/."""
    state, batches = path / ".pyboinc", known_batches(path)
    for directory in (state, *_previous_folders(state)):
        for source, target in (("quarantine", "new"), ("new", "new"), ("old", "old")):
            for name in sorted(disk.listing_if_any(directory / source)):
                file = directory / source / name
                if not _is_file_of_pyboinc(file, batches):
                    disk.make_directory(path / target)
                    disk.move("restore", file, _free_path(path / target / name))


def _is_file_of_pyboinc(path: Path, batches: set[str]) -> bool:
    """Return whether a file that was set aside is PyBOINC's: an outcome, or its ``.reason``."""
    match = OUTCOME_NAME.match(path.name)
    is_outcome = match is not None and match[1] in batches
    return path.is_file() and not path.is_symlink() and (is_outcome or path.suffix == ".reason")


def _free_path(path: Path) -> Path:
    """Return *path* if it does not exist, or else an unused path with a numeric suffix."""
    candidate, number = path, 1
    while os.path.lexists(candidate):
        number += 1
        candidate = path.with_name(f"{path.name}.{number}")
    return candidate
