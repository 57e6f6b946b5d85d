"""Tells PyBOINC's own files in a job directory from the user's, which are never touched.

Users may have folders ``new/`` and ``old/`` of their own.  The only files of PyBOINC in them are
outcomes, ``<batch>_<sequence>.out`` and ``.error``, of batches that it has a record of.  A folder
itself is PyBOINC's if ``.pyboinc/made`` lists it.  Earlier versions wrote no such file, and in
their job directories both folders are PyBOINC's.

A new batch must not get an ID with which its outcomes could have the names of users' files.  The
emulated project chooses another ID.  A real project does not, so there the run ends with an error
that names the file.
"""

from __future__ import annotations

import json
import os
import re
from contextlib import suppress
from itertools import chain, count
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import JobDirectoryError, RejectedResult

OUTCOME_NAME = re.compile(r"([A-Za-z0-9-]{1,40})_(0|[1-9][0-9]{0,11})\.(out|error)")
"""The name of an outcome: batch, number, and whether it is an output or a failure."""

OUTCOME_FOLDERS = ("new", "old")
"""The folders of outcomes: those that are to be handled, and those that were."""

MAX_RECORD_BYTES = 1 << 30
"""The most bytes that ``run.json`` may have; it names each file that the program has read."""

OWN_NAMES = frozenset({".pyboinc", "__pycache__", "pyboinc_checkpoint"})
"""Files and folders that only PyBOINC and Python make, in whatever folder they lie."""

_BATCH_ID = re.compile(r"[A-Za-z0-9-]{1,40}")


def is_left_by_runs(path: str) -> bool:
    """Return whether *path* has the name of a file that runs of PyBOINC or Python leave there.

    *path* is absolute, or relative to a job directory.  ``run_3.out`` is an outcome only in new/ or
    old/ of a job directory; elsewhere it is the user's.
    """
    parts = path.split(os.sep)
    folder = parts[-2] if len(parts) > 1 else ""
    is_outcome = folder in OUTCOME_FOLDERS and OUTCOME_NAME.fullmatch(parts[-1]) is not None
    if is_outcome and len(parts) > 2:
        is_outcome = os.path.lexists(os.sep.join([*parts[:-2], ".pyboinc"]))
    return is_outcome or not OWN_NAMES.isdisjoint(parts)


def known_batches(path: Path) -> set[str]:
    """Return the IDs of the present batch in *path* and of those that were set aside.

    Both the checkpoint and ``run.json`` have the ID, so we find it even if one of them is damaged.
    """
    state = path / ".pyboinc"
    earlier = _previous_folders(state)
    checkpoints = [_read_text(folder / "pyboinc_checkpoint") for folder in (path, *earlier)]
    batches = [text.partition("\n")[0] for text in checkpoints]
    batches += [_batch_of_record(folder / "run.json") for folder in (state, *earlier)]
    return {batch for batch in batches if batch and _BATCH_ID.fullmatch(batch)}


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
    """Make ``new/`` and ``old/`` in the job directory *path* if they are missing.

    ``.pyboinc/made`` lists them before they are made.  So after a crash we still know that they are
    ours.
    """
    missing = {name for name in OUTCOME_FOLDERS if not (path / name).is_dir()}
    made = _recorded_folders(path)
    if made is None:
        _hide_from_git(path / ".pyboinc")
    if made is None or not made >= missing:
        names = sorted(missing.union(made or ()))
        disk.publish(path / ".pyboinc" / "made", "".join(f"{name}\n" for name in names).encode())
    for name in OUTCOME_FOLDERS:
        disk.make_directory(path / name)


def _hide_from_git(state: Path) -> None:
    """Let git ignore the directory *state*, because a checkout would bring back an old journal.

    The file is not synced to the disk, because a batch works without it.
    """
    ignore = state / ".gitignore"
    with disk.wrap_os_errors("write", ignore):
        ignore.write_text("*\n")


def folders_made_here(path: Path) -> set[str]:
    """Return which of ``new`` and ``old`` PyBOINC has made in the job directory *path*."""
    return _recorded_folders(path) or set()


def _recorded_folders(path: Path) -> set[str] | None:
    """Return the folders that ``.pyboinc/made`` lists, or None if PyBOINC never ran here."""
    state = path / ".pyboinc"
    if os.path.lexists(state / "made"):
        return set(_read_text(state / "made").split())
    # An earlier version ran here if there are other files: it did not write this one.
    others = ("run.json", "journal", "previous")
    return set(OUTCOME_FOLDERS) if any(os.path.lexists(state / name) for name in others) else None


def check_outcome_folders(path: Path) -> None:
    """Raise if ``new`` or ``old`` in *path* exists, but is no folder that we can write to."""
    for folder in (path / name for name in OUTCOME_FOLDERS):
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
    """Return the file names of outcomes of *batches* in *folder*, sorted; none if it is missing."""
    if not folder.is_dir():
        return []
    matches = filter(None, map(OUTCOME_NAME.fullmatch, disk.listing_if_any(folder)))
    return sorted(match.string for match in matches if match[1] in batches)


def batch_numbers_in_names(path: Path) -> set[int]:
    """Return the batch numbers that names of files here contain, so no new batch may get them."""
    names = chain.from_iterable(disk.listing_if_any(path / folder) for folder in OUTCOME_FOLDERS)
    matches = filter(None, map(OUTCOME_NAME.fullmatch, names))
    return {int(match[1]) for match in matches if match[1].isdecimal()}


def move_users_files_back(path: Path) -> None:
    """Move the user's files that earlier versions had set aside back to new/ and old/."""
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
    """Return *path* if nothing lies there, or else a free path with a number at its end."""
    numbered = (path.with_name(f"{path.name}.{number}") for number in count(2))
    return next(free for free in chain([path], numbered) if not os.path.lexists(free))
