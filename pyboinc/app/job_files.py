"""Locates and reads the user's files, refusing any that lie outside the job directory.

The restriction matters because these files are sent to strangers' computers.  The job directory is
the directory of the program that submits jobs, and a slave is a program that computes one.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path

from pyboinc.app import archive_size
from pyboinc.errors import ConfigurationError
from pyboinc.typed.spelling import suggest_name


def program_path(root: Path, program: str) -> Path:
    """Return the path of *program* in the job directory *root*, which must be a resolved path.

    Raises ``ConfigurationError`` unless it names an existing Python program inside *root*.
    """
    if not isinstance(program, str | os.PathLike):
        raise ConfigurationError(
            f"{program!r:.80} is not the file name of a slave; write a program that gets its input"
            ' by pyboinc_get_input(), and name it: pyboinc_call("app_slave.py", input)'
        )
    path = Path(os.path.normpath(root / program))
    if not path.is_relative_to(root):  # an absolute path may lead there through a link
        path = Path(os.path.realpath(path))
    if not path.is_relative_to(root):
        raise ConfigurationError(
            f"{program} is outside the job directory {root}; move it there, because only"
            " files in the job directory are sent"
        )
    if not path.is_file():
        problem = "is not a file" if path.exists() else "does not exist"
        files = {*root.glob("*.py"), *path.parent.glob("*.py")}
        other_programs = sorted(file.relative_to(root).as_posix() for file in files)
        hint = f"; {suggest_name(program, other_programs)}" if other_programs else ""
        raise ConfigurationError(f"{program} {problem} in the job directory {root}{hint}")
    return path


def read_inside(root: Path, path: Path) -> bytes:
    """Return the content of a file in *root*; raise if it is a link to a file elsewhere."""
    real = Path(os.path.realpath(path))  # Path.resolve() raises an error for a loop of links
    if not real.is_relative_to(root):
        raise ConfigurationError(
            f"{path} is a link that leads out of the job directory, to {real}; put a copy there"
        )
    try:
        return path.read_bytes()
    except OSError as error:
        raise unreadable_file_error(path, error) from None


def unreadable_file_error(path: Path, error: OSError) -> ConfigurationError:
    """Return the error for a file or directory that is needed, but can't be read."""
    cause = error.strerror
    return ConfigurationError(f"{path} cannot be read: {cause}; fix that and run the command again")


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
        self.contents[new_name] = self.contents.pop(name)
        if name in self.executable:
            self.executable.remove(name)
            self.executable.add(new_name)

    def sizes(self) -> dict[str, int]:
        """Return the size of each file in bytes."""
        return {name: len(data) for name, data in self.contents.items()}
