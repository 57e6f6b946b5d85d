"""Copies the files of runs and probes for the user, who has asked for that with ``--keep``."""

from __future__ import annotations

import os
import re
import shutil
import stat
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from pyboinc_simulator.campaign.shared_large_files import shared_identity


class KeptFiles:
    """Makes the copies.  A large file that runs share is copied only once, and then linked."""

    def __init__(self) -> None:
        self._large_copies: dict[str, Path] = {}

    def add(self, directory: Path, title: str, files: Mapping[str, str]) -> None:
        """Copy *files*, which maps names to paths, into a new subdirectory of *directory*."""
        prefix = re.sub(r"\W+", "-", title)[:80]
        target = Path(tempfile.mkdtemp(prefix=f"{prefix}.", dir=directory))
        for name, path in files.items():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            with suppress(FileNotFoundError):
                self._copy(path, target / name)

    def _copy(self, source: str, target: Path) -> None:
        status = os.lstat(source)
        identity = shared_identity(status)
        if identity in self._large_copies:
            with suppress(OSError):  # that copy is gone, or the file system has no hard links
                os.link(self._large_copies[identity], target)
                return
        if stat.S_ISDIR(status.st_mode):
            target.mkdir(exist_ok=True)
        elif stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode):
            shutil.copy2(source, target, follow_symlinks=False)
            if identity:
                self._large_copies[identity] = target
