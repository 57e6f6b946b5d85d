"""Finds the user's files outside the job directory that a slave uses, but no volunteer has.

In an emulated project slaves find these files, and their results depend on them.  So the slave's
archive has a digest of each file, to notice changes.  It never has the file itself.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from importlib.machinery import PathFinder
from pathlib import Path

from pyboinc.app.code_keys import key_of_file
from pyboinc.app.data_files import MAX_FILES_COMPARED, needs_digest
from pyboinc.app.discovery import Discovery
from pyboinc.app.file_contents import key_of_content
from pyboinc.app.program_files import ProgramFiles
from pyboinc.errors import ConfigurationError
from pyboinc.slave.program import OUTSIDE_FOLDER
from pyboinc.users_files import is_users_file

_MAX_NOTES = 3


class OutsideFiles:
    """The user's ``files`` outside that a program uses, by their names in its text.

    They are outside the job directory, or in it but named by an absolute path.  ``notes`` has lines
    for the user.  Modules in *seen_modules* are skipped.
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
        """Add the user's modules outside, with all that they use; return the imported ones."""
        file_by_module: dict[str, Path] = {}
        for statement in program.external_imports:
            module_name = statement.module.partition(".")[0]
            if module_name not in self._seen_modules:
                self._seen_modules.add(module_name)
                if file := _module_outside(module_name, program.outside_search_folders):
                    file_by_module[module_name] = file
        for module_name, file in file_by_module.items():
            search_folder = file.parent.parent if file.name == "__init__.py" else file.parent
            self.files[file.relative_to(search_folder).as_posix()] = file
            try:
                self._add_used_files(search_folder, file, module_name, program)
            except ConfigurationError:
                continue  # the files that it needs can't be found; the module's own text is enough
        return [
            file.parent if file.name == "__init__.py" else file for file in file_by_module.values()
        ]

    def _add_used_files(
        self, search_folder: Path, file: Path, module_name: str, program: Discovery
    ) -> None:
        """Add what *program* uses of a module in *search_folder*, which is no job directory."""
        module_files = ProgramFiles(Discovery(search_folder, str(file)))
        for statement in program.external_imports:
            if statement.module.partition(".")[0] == module_name:
                module_files.discovery.follow_import(statement)
        module_files.add_named_data()
        files = {name: search_folder / name for name in module_files.files}
        outside_files = {
            name: path for name, path in files.items() if not path.is_relative_to(program.root)
        }
        self.files |= outside_files | OutsideFiles(module_files, self._seen_modules).files


def _module_outside(name: str, folders: Sequence[Path]) -> Path | None:
    """Return the file of the top-level module *name* if it is the user's, and not installed.

    It may be in *folders*, or wherever this Python finds modules.  That includes packages that were
    installed with ``pip install -e``: these stay where they are, and mostly have their own finder.
    """
    spec = PathFinder.find_spec(name, [*map(str, folders), *sys.path])
    if spec is None:
        finders = [finder for finder in sys.meta_path if finder is not PathFinder]
        specs = (finder.find_spec(name, None) for finder in finders if hasattr(finder, "find_spec"))
        spec = next(filter(None, specs), None)
    if spec is None or not spec.origin or not spec.origin.endswith(".py"):
        return None
    path = Path(os.path.realpath(spec.origin))
    return path if is_users_file(os.path.abspath(spec.origin)) else None


def digest_members(files: Mapping[str, Path]) -> dict[str, bytes]:
    """Return the members of an archive that have the digests of *files* outside."""
    if len(files) > MAX_FILES_COMPARED:
        return {}
    return {
        f"{OUTSIDE_FOLDER}/{name.lstrip('/')}": digest.encode()
        for name, path in files.items()
        if (digest := _digest_text(path))
    }


def _digest_text(path: Path) -> str | None:
    """Return the digest of a file; for a module a second line, which comments don't change."""
    digest = key_of_content(str(path))
    if digest and path.suffix == ".py":
        return f"{digest}\n{key_of_file(path.name, path.read_bytes())}"
    return digest


def _notes_on_outside_files(
    program: str, data: Mapping[str, Path], modules: Iterable[Path]
) -> list[str]:
    """Return lines for the user about *data* files and *modules* outside that *program* uses."""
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
