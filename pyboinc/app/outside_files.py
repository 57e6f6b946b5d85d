"""Finds the user's files that a slave uses from outside the job directory, which hosts won't have.

An emulated project runs slaves on the user's own computer, where these files exist and affect the
results.  The slave's archive therefore records their digests to detect changes, never the contents.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from importlib.machinery import PathFinder
from pathlib import Path

from pyboinc.app.data_files import MAX_FILES_COMPARED, needs_digest
from pyboinc.app.discovery import Discovery
from pyboinc.app.file_digests import file_fingerprint
from pyboinc.app.program_files import ProgramFiles
from pyboinc.app.source_digests import source_digest
from pyboinc.errors import ConfigurationError
from pyboinc.slave.files import OUTSIDE_DIRECTORY
from pyboinc.users_files import is_users_file

_MAX_NOTES = 3


class OutsideFiles:
    """The outside files that a program uses (``files``), and warnings about them (``notes``).

    A file inside the job directory also counts if the source refers to it by an absolute path.
    Modules in *seen_modules* are skipped, which ends the recursion for circular imports.
    """

    def __init__(self, program_files: ProgramFiles, seen_modules: set[str] | None = None) -> None:
        self.files: dict[str, Path] = {}
        self.notes: list[str] = []
        self._seen_modules = set() if seen_modules is None else seen_modules
        if program_files.is_of_master:
            return
        data = program_files.data.files_read_outside()
        modules = self._add_modules(program_files.discovery)
        self.notes = _notes_on_outside_files(program_files.name, data, modules)
        if len(data) > MAX_FILES_COMPARED:
            return
        sent = {program_files.discovery.root / name for name in program_files.files}
        for name, path in data.items():
            is_updated = name in program_files.data.updated
            if path not in sent and not is_updated and needs_digest(name, path):
                self.files[name] = path

    def _add_modules(self, program: Discovery) -> list[Path]:
        """Add the outside modules that *program* imports, recursively; return the direct ones."""
        file_by_module: dict[str, Path] = {}
        for statement in program.external_imports:
            module_name = statement.module.partition(".")[0]
            if module_name not in self._seen_modules:
                self._seen_modules.add(module_name)
                if file := _module_outside(module_name, program.outside_search_folders):
                    file_by_module[module_name] = file
        for module_name, file in file_by_module.items():
            search_folder = _package_folder_or_file(file).parent
            self.files[file.relative_to(search_folder).as_posix()] = file
            try:
                self._add_used_files(search_folder, file, module_name, program)
            except ConfigurationError:
                continue  # its dependencies can't be determined, so track only the module itself
        return [_package_folder_or_file(file) for file in file_by_module.values()]

    def _add_used_files(
        self, search_folder: Path, file: Path, module_name: str, program: Discovery
    ) -> None:
        """Add the dependencies of an outside module, searching *search_folder* as their root."""
        module_files = ProgramFiles(Discovery(search_folder, str(file)))
        for statement in program.external_imports:
            if statement.module.partition(".")[0] == module_name:
                module_files.discovery.follow_import(statement)
        module_files.add_named_data()
        indirect_files = OutsideFiles(module_files, self._seen_modules).files
        for name in module_files.files:
            path = search_folder / name
            if not path.is_relative_to(program.root):
                self.files[name] = path
        self.files.update(indirect_files)


def _package_folder_or_file(module_file: Path) -> Path:
    return module_file.parent if module_file.name == "__init__.py" else module_file


def _module_outside(name: str, folders: Sequence[Path]) -> Path | None:
    """Return the file of the top-level module *name* if it is the user's code, not a library.

    Searches *folders* and ``sys.path``, and then the other import finders, because a package
    installed with ``pip install -e`` stays in the user's folder and usually has its own finder.
    """
    spec = PathFinder.find_spec(name, [*map(str, folders), *sys.path])
    for finder in list(sys.meta_path):
        if spec is None and finder is not PathFinder and hasattr(finder, "find_spec"):
            spec = finder.find_spec(name, None)
    if spec is None or not spec.origin or not spec.origin.endswith(".py"):
        return None
    path = Path(os.path.realpath(spec.origin))
    return path if is_users_file(os.path.abspath(spec.origin)) else None


def digest_members(files: Mapping[str, Path]) -> dict[str, bytes]:
    """Return the archive members that record the digests of the outside *files*."""
    if len(files) > MAX_FILES_COMPARED:
        return {}
    members = {}
    for name, path in files.items():
        if digest := _digest_text(path):
            members[f"{OUTSIDE_DIRECTORY}/{name.lstrip('/')}"] = digest.encode()
    return members


def _digest_text(path: Path) -> str | None:
    """Return the digest of a file, plus for a module a second line that ignores comments."""
    digest = file_fingerprint(str(path))
    if digest and path.suffix == ".py":
        return f"{digest}\n{source_digest(path.name, path.read_bytes())}"
    return digest


def _notes_on_outside_files(
    program: str, data: Mapping[str, Path], modules: Iterable[Path]
) -> list[str]:
    """Return warnings about the outside *data* files and *modules* that *program* uses."""
    notes = [
        f"{program} names {name}, which no volunteer has: put it, or a copy, beside the slave, and"
        f" name it {path.name}"
        for name, path in data.items()
    ]
    notes += [
        f"{program} imports {path}, which volunteers have only if it is installed there: put it,"
        " or a copy, beside the slave"
        for path in sorted(modules)
    ]
    if len(notes) > _MAX_NOTES:
        count = f"{len(notes) - _MAX_NOTES}" if len(notes) <= MAX_FILES_COMPARED else "many"
        notes[_MAX_NOTES:] = [f"{program} uses {count} more outside the job directory"]
    return notes
