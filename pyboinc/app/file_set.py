"""Holds the contents of the files that are sent to hosts with a program."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from pyboinc.app import archive_size
from pyboinc.app.job_files import read_inside


class FileSet:
    """Files of the job directory *root*, by their relative paths; *program* is for messages."""

    def __init__(self, root: Path, program: Path) -> None:
        self.root = root
        self.program_name = self.name_of(program)
        self.contents: dict[str, bytes] = {}
        self.executable: set[str] = set()
        self._total_bytes = 0

    def name_of(self, path: Path) -> str:
        """Return *path* relative to the job directory, with forward slashes."""
        return path.relative_to(self.root).as_posix()

    def add(self, path: Path, name: str | None = None) -> bytes:
        """Read *path*, add it (under *name*, if given) and return its content.

        Raises ``ArchiveTooLarge`` before reading a file that would make the set too large.
        """
        name = name or self.name_of(path)
        size = os.stat(path).st_size if os.path.isfile(path) else 0
        self._total_bytes += size
        if self._total_bytes > archive_size.MAX_ARCHIVE_BYTES:
            archive_size.check_size(self.program_name, {**self.sizes(), name: size})
        data = self.contents[name] = read_inside(self.root, path)
        # File systems such as FAT mark every file as executable, so a module also needs a shebang.
        if path.stat().st_mode & stat.S_IXUSR and (path.suffix != ".py" or data.startswith(b"#!")):
            self.executable.add(name)
        return data

    def merge(self, other: FileSet) -> None:
        """Add the files of *other* that are not here yet."""
        for name, data in other.contents.items():
            self.contents.setdefault(name, data)
        self.executable |= other.executable

    def rename(self, name: str, new_name: str) -> None:
        """Give a file another name."""
        self.contents[new_name] = self.contents.pop(name)
        if name in self.executable:
            self.executable.remove(name)
            self.executable.add(new_name)

    def sizes(self) -> dict[str, int]:
        """Return the size of each file in bytes."""
        return {name: len(data) for name, data in self.contents.items()}
