"""Finds the user's files that a slave uses from outside the job directory, which hosts won't have.

A slave is the program that computes a job.  During local runs these files do exist and affect the
results, so the slave's archive records their digests to detect changes, but never their contents.
Digests are recorded for at most ``MAX_FILES_COMPARED`` files; beyond that, for none.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from importlib.machinery import PathFinder
from pathlib import Path
from typing import NamedTuple

from pyboinc.app.data_files import MAX_FILES_COMPARED
from pyboinc.app.file_digests import file_fingerprint
from pyboinc.app.file_names import problem_with_name
from pyboinc.app.program_files import ProgramFiles
from pyboinc.app.program_modules import ProgramModules
from pyboinc.app.send_policy import is_secret
from pyboinc.app.source_digests import source_digest
from pyboinc.errors import ConfigurationError
from pyboinc.slave.files import OUTSIDE_DIRECTORY
from pyboinc.users_files import is_users_file

_MAX_NOTES = 3

#: Suffixes of files that change merely by being used.
_VOLATILE_SUFFIX_PATTERN = re.compile(r"\.(db|sqlite3?|lock|pid)", re.IGNORECASE)


class OutsideFiles(NamedTuple):
    """What a slave uses from outside the job directory."""

    #: the archive members that hold the digests of these files
    digest_members: dict[str, bytes]
    #: warnings for the user
    notes: list[str]


class _OutsideModule(NamedTuple):
    """A top-level module or package."""

    name: str
    file: Path

    @property
    def location(self) -> Path:
        """The directory of a package, or the file of a plain module."""
        return self.file.parent if self.file.name == "__init__.py" else self.file


def find_outside_files(slave: ProgramFiles) -> OutsideFiles:
    """Return what *slave* uses from outside, or from inside by an absolute path."""
    if slave.modules.is_master_only:
        return OutsideFiles({}, [])
    seen_modules: set[str] = set()
    modules = _new_outside_modules(slave.modules, seen_modules)
    files = _files_used(slave, modules, seen_modules)
    notes = _notes(slave.name, slave.data.files_read_outside(), modules)
    return OutsideFiles(_digest_members(files), notes)


def _files_used(
    program: ProgramFiles, modules: Iterable[_OutsideModule], seen_modules: set[str]
) -> dict[str, Path]:
    """Return the outside data of *program*, its outside *modules*, and all that those use.

    Data is named as in the source ("/data/a.csv", "~/a.csv"), modules as imported ("lib/fit.py").
    """
    files = {}
    for module in modules:
        root = module.location.parent
        files[module.file.relative_to(root).as_posix()] = module.file
        try:
            library = _read_as_program(module, program.modules)
        except ConfigurationError:
            continue  # its dependencies can't be determined, so track only the module itself
        for name in library.files.contents:
            if not (root / name).is_relative_to(program.files.root):
                files[name] = root / name
        if not library.modules.is_master_only:
            further_modules = _new_outside_modules(library.modules, seen_modules)
            files |= _files_used(library, further_modules, seen_modules)
    return files | _data_to_track(program)


def _read_as_program(module: _OutsideModule, importer: ProgramModules) -> ProgramFiles:
    """Collect the files of *module*, as if the directory around it were a job directory."""
    modules = ProgramModules(module.location.parent, str(module.file))
    library = ProgramFiles(modules)
    for imported in importer.external.needed_on_hosts:
        if imported.module.partition(".")[0] == module.name:
            modules.follow(imported)
    library.add_referenced_files()
    return library


def _new_outside_modules(program: ProgramModules, seen_modules: set[str]) -> list[_OutsideModule]:
    """Return the outside modules that *program* imports, adding them to *seen_modules*."""
    modules = []
    for imported in program.external.needed_on_hosts:
        name = imported.module.partition(".")[0]
        if name not in seen_modules:
            seen_modules.add(name)
            if file := _find_users_module(name, program.search.outside_directories):
                modules.append(_OutsideModule(name, file))
    return modules


def _find_users_module(name: str, directories: Sequence[Path]) -> Path | None:
    """Return the file of the top-level module *name* if it is the user's code, not a library."""
    spec = PathFinder.find_spec(name, [*map(str, directories), *sys.path])
    for finder in list(sys.meta_path):  # ``pip install -e`` usually installs its own finder
        if spec is None and finder is not PathFinder and hasattr(finder, "find_spec"):
            spec = finder.find_spec(name, None)
    if spec is None or not spec.origin or not spec.origin.endswith(".py"):
        return None
    path = Path(os.path.realpath(spec.origin))
    return path if is_users_file(os.path.abspath(spec.origin)) else None


def _data_to_track(program: ProgramFiles) -> dict[str, Path]:
    """Return the outside data files that *program* only reads, and that are not sent anyway."""
    files = program.data.files_read_outside()
    if len(files) > MAX_FILES_COMPARED:
        return {}
    sent = {program.files.root / name for name in program.files.contents}
    return {
        name: path
        for name, path in files.items()
        if path not in sent and name not in program.data.updated_outside and _may_track(name, path)
    }


def _may_track(name: str, path: Path) -> bool:
    if not name.startswith(("/", "~")):
        return False  # a slave runs in a directory of its own, so "../a.csv" does not reach it
    is_volatile = _VOLATILE_SUFFIX_PATTERN.fullmatch(path.suffix) is not None
    # A short secret could be guessed from its digest.
    return not (is_volatile or is_secret(path) or problem_with_name(name))


def _digest_members(files: Mapping[str, Path]) -> dict[str, bytes]:
    if len(files) > MAX_FILES_COMPARED:
        return {}
    members = {}
    for name, path in files.items():
        if text := file_fingerprint(str(path)):
            if path.suffix == ".py":  # a second line that ignores comments
                text += f"\n{source_digest(path.name, path.read_bytes())}"
            members[f"{OUTSIDE_DIRECTORY}/{name.lstrip('/')}"] = text.encode()
    return members


def _notes(slave: str, data: Mapping[str, Path], modules: Iterable[_OutsideModule]) -> list[str]:
    notes = [
        f"{slave} names {name}, which no volunteer has: put it, or a copy, beside the slave, and"
        f" refer to it as {path.name}"
        for name, path in data.items()
    ]
    notes += [
        f"{slave} imports {path}, which volunteers have only if it is installed there: put it,"
        " or a copy, beside the slave"
        for path in sorted(module.location for module in modules)
    ]
    if len(notes) > _MAX_NOTES:
        count = f"{len(notes) - _MAX_NOTES}" if len(notes) <= MAX_FILES_COMPARED else "many"
        notes[_MAX_NOTES:] = [f"{slave} uses {count} more outside the job directory"]
    return notes
