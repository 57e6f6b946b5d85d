"""Keeps refused outcomes with the reason, up to a limit.

A file that has the name of an outcome but can't be one goes to ``.pyboinc/quarantine/`` unchanged,
and a file ``NAME.reason`` beside it says why.  A host can send junk for ever under the name of a
job.  So :data:`MAX_FILES_OF_ONE_NAME` and :data:`MAX_BYTES_KEPT` limit what is kept; further
refused outcomes are removed and counted.  No other file is ever removed.
"""

from __future__ import annotations

import os
import stat
from collections import Counter
from collections.abc import Sequence
from itertools import chain, count
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import JobDirectoryError
from pyboinc.jobdir.ownership import OUTCOME_NAME
from pyboinc.log import say

MAX_FILES_OF_ONE_NAME = 12
"""How many files with the name of one outcome are kept."""

MAX_BYTES_KEPT = 1 << 30
"""Bytes of files with outcomes' names that are kept in all."""

_MAX_FILES_SHOWN = 10
"""If more files are refused together, a message names only so many."""


class Quarantine:
    """The refused files of one job directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._taken_names: set[str] = set()
        self._bytes_kept = -1  # not counted yet
        self._times_removed: Counter[str] = Counter()

    def add(self, files: Sequence[Path], reason: str) -> None:
        """Move *files* here, all with the same *reason*."""
        disk.make_directory(self._path)
        self._read_earlier_files()
        reserved = [path for path in files if self._reserve_room(path)]
        for path in set(files).difference(reserved):
            self._remove(path, reason)
        targets = {path: self._reserve_path(path.name) for path in reserved}
        explanation = f"{reason!a}\n".encode()
        disk.publish_all({_path_of_reason(target): explanation for target in targets.values()})
        moved = [path for path, target in targets.items() if self._move(path, target)]
        if moved:
            disk.sync_directory(self._path)
        for path in moved[:_MAX_FILES_SHOWN]:
            say(f"pyboinc: set {path.name!a} aside in {self._path}: {reason!a}")
        if len(moved) > _MAX_FILES_SHOWN:
            say(f"pyboinc: and {len(moved) - _MAX_FILES_SHOWN} more: {reason!a}")

    def _read_earlier_files(self) -> None:
        """Learn the names and sizes of the files that earlier runs have left here, once."""
        if self._bytes_kept < 0:
            self._taken_names.update(disk.listing(self._path))
            outcomes = [name for name in self._taken_names if OUTCOME_NAME.match(name)]
            self._bytes_kept = sum(_size(self._path / name) for name in outcomes)

    def _reserve_room(self, path: Path) -> bool:
        """Return whether the limits let us keep *path*; if so, count its bytes as kept.

        The limits are for plain files with the names of outcomes.
        """
        size = _size(path) if OUTCOME_NAME.fullmatch(path.name) else 0
        if not size:
            return True
        if f"{path.name}.{MAX_FILES_OF_ONE_NAME}" in self._taken_names:
            return False
        if self._bytes_kept + size > MAX_BYTES_KEPT:
            return False
        self._bytes_kept += size
        return True

    def _remove(self, path: Path, reason: str) -> None:
        disk.remove(path)
        self._times_removed[path.name] += 1
        times = self._times_removed[path.name]
        if str(times).rstrip("0") == "1":  # 1, 10, 100 and so on
            say(
                f"pyboinc: removed {path.name!a}: {reason!a}; enough of it is in {self._path} "
                f"({times} removed so far)"
            )

    def _reserve_path(self, name: str) -> Path:
        """Reserve a free path for a file called *name*."""
        # A name may be as long as the file system allows.  It is cut to make room for a number and
        # for ".reason".
        base = os.fsdecode(os.fsencode(name)[:200])
        candidates = chain([base], (f"{base}.{number}" for number in count(2)))
        reserved = next(name for name in candidates if name not in self._taken_names)
        self._taken_names.add(reserved)
        return self._path / reserved

    def _move(self, path: Path, target: Path) -> bool:
        try:
            disk.move("quarantine", path, target)
            return True
        except FileNotFoundError:  # somebody else has just removed it
            disk.remove(_path_of_reason(target))
            return False
        except JobDirectoryError:
            # A directory without permission to write can be renamed, but not moved elsewhere.
            if not path.is_dir() or path.is_symlink():
                raise
        hidden = path.with_name(f".refused-{target.name}")
        disk.move("quarantine", path, hidden)
        say(f"pyboinc: {path.name!a} can not be moved; it stays as {hidden!a}")
        return False


def _size(path: Path) -> int:
    """Return the bytes on disk of a plain file (at least 1), 0 if it is something else."""
    try:
        status = os.lstat(path)
    except OSError:
        return 0
    return status.st_blocks * 512 + 1 if stat.S_ISREG(status.st_mode) else 0


def _path_of_reason(kept: Path) -> Path:
    """Return the path of the file that says why *kept* was refused."""
    return kept.with_name(f"{kept.name}.reason")
