"""Detects a job directory that was copied, since its batch belongs to the original.

Two masters that resumed the same batch would take each other's results or cancel each other's jobs.
``run.json`` records the directory's path, and the device and inode of its ``.pyboinc``, as of the
last run.  A directory

* at that path is the original, even if it was restored from a backup;
* at another path that resolves to the same directory, such as a link, is the original;
* at another path but with that inode is the original, moved;
* at another path with another inode is either a copy or the original moved across file systems. The
  user must say which (``--accept-copy`` or ``--fresh``).  If the original is still in place, this
  directory must be a copy.

A master checks this before contacting the project, so no backend ever acts for a copy.  If the
directory is moved, replaced or removed under a running master or server, that process exits, and
the next run continues at the new location.  A copy at the same path on another computer is not
detected.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import CheckpointMismatch, RejectedResult
from pyboinc.jobdir import JobDirectory, ownership


def identity_of(state: Path) -> str:
    """Return the device and inode of *state* (``.pyboinc``), which no copy shares."""
    status = os.stat(state)
    return f"{status.st_dev}:{status.st_ino}"


def original_of(directory: JobDirectory) -> Path | None:
    """Return the directory that *directory* was copied from, or None if it is not a copy."""
    record = directory.record
    if record is None or record.directory in ("", str(directory.path)):
        return None
    original = Path(record.directory)
    with suppress(OSError):
        if os.path.samefile(original / ".pyboinc", directory.state):
            return None
    # Older versions did not record the inode; in that case assume a move.
    was_moved = record.directory_inode in ("", identity_of(directory.state))
    return None if was_moved and not _has_same_batch(original, directory) else original


def _has_same_batch(original: Path, directory: JobDirectory) -> bool:
    """Return whether *original* still exists and holds the same batch as *directory*."""
    try:
        record = disk.read_bounded(original / ".pyboinc" / "run.json", ownership.MAX_RECORD_BYTES)
        return bool(json.loads(record)["token"] == directory.run_record.token)
    except (OSError, RejectedResult, ValueError, KeyError, TypeError):
        return False


def refuse_copy(directory: JobDirectory, go_on: str, begin_anew: str) -> None:
    """Raise :class:`CheckpointMismatch` if *directory* is a copy.

    The message offers two commands: *go_on* resumes the batch here, *begin_anew* starts a new one.
    """
    original = original_of(directory)
    if original is None:
        return
    explanation = "or was moved from there"
    if _has_same_batch(original, directory):
        explanation = "which is still there"
    raise CheckpointMismatch(
        f"{directory.path} is a copy of {original}, {explanation}, and the batch belongs to one of "
        "them only. Choose:\n"
        f"  {go_on}\n"
        "      go on here: the original is gone, or not used any more\n"
        f"  {begin_anew}\n"
        "      set the batch aside here, begin a new one, and leave the original's jobs alone\n"
        "  or stop here, and go on in the original"
    )
