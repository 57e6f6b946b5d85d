"""Finds the file that Python would import for the name of a module, without importing it."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from importlib.machinery import PathFinder
from pathlib import Path
from typing import NamedTuple

from pyboinc.app.job_files import unreadable_file_error
from pyboinc.app.send_policy import SKIPPED_FOLDERS, is_hidden
from pyboinc.errors import ConfigurationError
from pyboinc.users_files import is_users_file

_COMPILED_SUFFIXES = (".so", ".pyd")


class FoundModule(NamedTuple):
    """A module that was found: a file, or the directories of a package, or both."""

    file: Path | None
    directories: tuple[Path, ...]


class ModuleSearch:
    """Searches *directories* in order for the modules that *program* imports.

    *root* is the job directory.
    """

    def __init__(self, root: Path, program: Path, directories: tuple[Path, ...]) -> None:
        self._root = root
        self._program = program
        self.directories = directories
        self._names: dict[Path, frozenset[str]] = {}

    def find(self, name: str, directories: tuple[Path, ...] | None = None) -> FoundModule | None:
        """Find the module or package *name* in *directories*, by default the whole search path."""
        if directories is None:
            directories = self.directories
        for directory in directories:
            module = self._module_in(directory, name)
            if module:
                return module
        # Directories without an __init__.py together form a namespace package.
        portions = tuple(folder / name for folder in directories if name in self.names_in(folder))
        portions = tuple(filter(Path.is_dir, portions))
        return FoundModule(None, portions) if portions else None

    def modules_named(self, name: str) -> Iterator[FoundModule]:
        """Yield every module or package called *name* on the search path."""
        return filter(None, (self._module_in(directory, name) for directory in self.directories))

    def _module_in(self, directory: Path, name: str) -> FoundModule | None:
        """Return the module or package *name* in *directory*; a package wins over a module."""
        entries = self.names_in(directory)
        if name in entries and "__init__.py" in self.names_in(directory / name):
            return FoundModule(directory / name / "__init__.py", (directory / name,))
        if f"{name}.py" in entries:
            return FoundModule(directory / f"{name}.py", ())
        self._refuse_compiled(directory, name, entries)
        return None

    def _refuse_compiled(self, directory: Path, name: str, entries: Iterable[str]) -> None:
        for entry in entries:
            if entry.startswith(f"{name}.") and entry.endswith(_COMPILED_SUFFIXES):
                raise ConfigurationError(
                    f"{self._program} imports {name}, which is compiled ({directory / entry}): it"
                    " runs on computers like this one only; install it as a package instead"
                )

    def names_in(self, directory: Path) -> frozenset[str]:
        """Return the names in *directory*, in their exact case even if the system ignores it."""
        if directory not in self._names:
            try:
                names = frozenset(os.listdir(directory))
            except (FileNotFoundError, NotADirectoryError, PermissionError):
                names = frozenset()
            except OSError as error:  # the directory may have a module that we can't see
                raise unreadable_file_error(directory, error) from error
            self._names[directory] = names - SKIPPED_FOLDERS if directory == self._root else names
        return self._names[directory]


def package_name_at(directory: Path) -> str:
    """Return the dotted name of *directory* as a package, including its parent packages."""
    names = [directory.name]
    for parent in directory.parents:
        if not parent.joinpath("__init__.py").exists():
            break
        names.insert(0, parent.name)
    return ".".join(names)


def is_installed(top_level: str, without: Iterable[Path]) -> bool:
    """Return whether *top_level* is importable from ``sys.path`` minus the folders in *without*."""
    skipped = {str(directory) for directory in without}
    path = [entry for entry in sys.path if os.path.realpath(entry or ".") not in skipped]
    spec = PathFinder.find_spec(top_level, path)
    return spec is not None and spec.origin is not None


def search_folders_below(root: Path) -> list[Path]:
    """Return the subdirectories of *root* that are on ``sys.path`` and hold the user's modules."""
    folders = []
    for path in dict.fromkeys(Path(os.path.realpath(entry)) for entry in sys.path if entry):
        if path == root or not path.is_relative_to(root) or not path.is_dir():
            continue
        if is_users_file(str(path)) and not is_hidden(path.relative_to(root).as_posix()):
            folders.append(path)
    return folders
