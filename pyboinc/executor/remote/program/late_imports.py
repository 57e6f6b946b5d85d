"""Finds the user's modules that calls import *late*: only when they run.

For example, nothing has imported ``stiff`` when this function is sent to a lab::

    def solve(problem):
        if problem.is_stiff:
            from solvers import stiff

The trial covers only a few calls, and may miss that branch.  So the import statements in the source
are followed instead.  A package from ``pip install -e`` or ``PYTHONPATH`` is sent whole.

The calls may not need these files, so one that cannot be sent causes only a warning.  Likewise, a
compiled conda package that only a late module imports is skipped, without a search for its wheel.
"""

from __future__ import annotations

import ast
import inspect
import os
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from types import FunctionType

from pyboinc.executor.remote.program.imported_files import ImportedFiles
from pyboinc.shipping.analysis.imports import Import, imports_in
from pyboinc.shipping.analysis.source_trees import SourceTree, is_compiled, locations_of
from pyboinc.shipping.archive.credential_guard import CredentialSearch
from pyboinc.utils.introspection.user_code import is_users_file
from pyboinc.utils.messages.formatting import printable_line, shorten_list

_MAX_BYTES = 16_000_000
_MAX_FILES = 10_000
_MAX_NAMES_SHOWN = 5

_ARCHIVE_FULL_WARNING = (
    "the files of {function}() are so large that only the modules which the program "
    "or the first call imports are sent; import the others at the top of the script"
)
# The reasons why files are not sent.
_SECRET = "hidden or may hold secrets; name those that calls need with include"
_TOO_LARGE = "too large together; name those that calls need with include"
_COMPILED = (
    "compiled, and the first calls work without them; if others don't, import them in the function"
)


class LateFiles:
    """The user's files that are sent in case calls of the function *name* import them late."""

    def __init__(self, name: str, program: ImportedFiles) -> None:
        self._name = name
        self._program = program
        self._imports: LateImports | None = None
        self._are_sent = True
        self.packages: set[str] = set()
        """The packages that hosts need for the files that :meth:`find` returned."""
        self.notes: list[str] = []
        """Warnings about the files that are not sent."""

    def find(
        self, functions: Iterable[FunctionType], modules: set[str], files_read: Iterable[str]
    ) -> list[Path]:
        """Return the files to send for the *functions* and *modules* that calls use.

        *files_read* are the files that the first call has read.
        """
        if not self._are_sent:
            return []
        # This import is slow, and only labs need it.
        from pyboinc.shipping.app_versions.installed_packages import InstalledPackages

        program = self._program
        directories = map(Path, program.output_roots)
        late = LateImports(functions, modules | program.compiled_packages(), directories)
        late.add_files_read(Path(program.path_for(name)) for name in files_read)
        program.extra_import_path = sorted(map(str, late.import_path))
        self._imports = late
        # A module that hosts can't get must not stop the calls that never import it.
        self.packages = set(filter(InstalledPackages().can_send, late.installed))
        self.packages |= late.compiled_packages(program.sends_compiled)
        sent = {program.script, *program.modules.values()}
        files, self.notes = late.select(sent, program.sends_compiled)
        return files

    def add_compiled_files(self) -> bool:
        """Also send the user's compiled modules and libraries; return whether any is new."""
        if self._program.sends_compiled:
            return False
        late = self._imports
        are_new = late is not None and not late.compiled_packages(with_all=True) <= self.packages
        return self._program.add_compiled_modules() or are_new

    def leave_out(self) -> bool:
        """Stop sending late files; return whether that may make the archive smaller."""
        if self._imports is None:
            return False
        self._are_sent = False
        self._imports = None
        self.packages = set()
        self.notes = [_ARCHIVE_FULL_WARNING.format(function=self._name)]
        return True


class LateImports:
    """Follows the imports of *functions*, and lists the user's packages that contain *modules*.

    A package in or around the program's own *directories* is not sent whole, because it may hold
    the program's inputs and results.
    """

    def __init__(
        self, functions: Iterable[FunctionType], modules: Iterable[str], directories: Iterable[Path]
    ) -> None:
        self.installed: set[str] = set()
        """The installed top-level modules that the user's late modules import."""
        self.import_path: set[Path] = set()
        """The directories that hosts must add to ``sys.path`` to find the late modules."""
        self._directories = set(directories)
        self._locations: dict[Path, str] = {}  # of the user's top-level modules, with their names
        self._imported: dict[Path, str] = {}  # the late modules' files, with their top-level names
        self._need_compiled: set[str] = set()  # the top-level modules whose compiled files are used
        for module in modules:
            self._locate(module.partition(".")[0])
        pending = [item for function in functions for item in _imports_of_function(function)]
        while pending:
            pending += self._follow(*pending.pop())
        self._trees = {
            path: SourceTree.read(path) for path in self._locations if self._is_sent_whole(path)
        }

    def _locate(self, top_level: str) -> list[Path]:
        """Return the paths of a top-level module, and record those that are the user's."""
        if top_level in ("", "__main__", "__mp_main__", "pyboinc", *sys.stdlib_module_names):
            return []
        locations = locations_of(top_level)
        own = [path for path in locations if is_users_file(str(path))]
        self._locations |= dict.fromkeys(own, top_level)
        if top_level not in sys.modules:
            self.import_path.update(path.parent for path in own)
        return locations

    def _follow(self, imported: Import, is_optional: bool) -> Iterator[tuple[Import, bool]]:
        """Record the modules that *imported* would load, and yield their imports.

        An import *is_optional* if it occurs only in ``try`` statements.
        """
        top_level = imported.module.partition(".")[0]
        for location in self._locate(top_level):
            if location not in self._locations:
                self.installed.add(top_level)
                continue
            for name, file in _modules_loaded(imported, location):
                if is_compiled(file.name):
                    if not is_optional:
                        self._need_compiled.add(top_level)
                    self._imported[file] = top_level
                elif name not in sys.modules and file not in self._imported:
                    self._imported[file] = top_level
                    package = name if file.stem == "__init__" else name.rpartition(".")[0]
                    with suppress(OSError):
                        yield from _imports_of_source(file.read_bytes(), package)

    def _is_sent_whole(self, location: Path) -> bool:
        """Whether the package at *location* is apart from the program's own directories."""
        return location.parent not in self._directories and not any(
            directory.is_relative_to(location) for directory in self._directories
        )

    def _candidates(self) -> dict[Path, str]:
        """Return each file that could be sent, with the name of its top-level module."""
        return self._imported | {
            file: self._locations[location]
            for location, tree in self._trees.items()
            for file in tree.files.values()
        }

    def add_files_read(self, paths: Iterable[Path]) -> None:
        """Mark the compiled files among *paths* as needed; a call may load them with ``ctypes``."""
        candidates = self._candidates()
        compiled = (path for path in paths if is_compiled(path.name))
        self._need_compiled.update(candidates[path] for path in compiled if path in candidates)

    def compiled_packages(self, with_all: bool) -> set[str]:
        """Return the top-level modules whose compiled files are sent.

        Those files rule out hosts of other platforms.  Unless *with_all* is set, they are sent only
        if a call has read one of them, or a function imports one outside a ``try`` statement.
        """
        if not with_all:
            return self._need_compiled
        return {module for file, module in self._candidates().items() if is_compiled(file.name)}

    def select(
        self, sent: Collection[str], with_all_compiled: bool
    ) -> tuple[list[Path], list[str]]:
        """Return the files to send besides the paths *sent*, and warnings about the others."""
        compiled = self.compiled_packages(with_all_compiled)
        candidates = {
            file: module
            for file, module in self._candidates().items()
            if str(file) not in sent and os.access(file, os.R_OK)
        }
        sizes = {file: file.stat().st_size for file in candidates}

        secret = [name for tree in self._trees.values() for name in tree.withheld]
        large: list[str] = []
        unused: list[str] = []
        files: list[Path] = []
        room = _MAX_BYTES
        # Source files have priority, and then small files.
        for file in sorted(sizes, key=lambda file: (file.suffix != ".py", sizes[file], file)):
            module = candidates[file]
            name = self._name_of(file)
            if is_compiled(name):
                if module in compiled:
                    files.append(file)
                else:
                    unused.append(name)
            elif sizes[file] > room or len(files) >= _MAX_FILES:
                large.append(name)
            elif any(CredentialSearch().in_file(name, file.read_bytes())):
                secret.append(name)
            else:
                files.append(file)
                room -= sizes[file]

        skipped = {_SECRET: secret, _TOO_LARGE: large, _COMPILED: unused}
        warnings = [_not_sent_warning(names, reason) for reason, names in skipped.items() if names]
        return sorted(files), warnings

    def _name_of(self, file: Path) -> str:
        """Return the path of *file* from the directory that contains its top-level module."""
        location = next(filter(file.is_relative_to, self._locations))
        return file.relative_to(location.parent).as_posix()


def _not_sent_warning(names: Iterable[str], reason: str) -> str:
    shown = shorten_list(sorted(names), _MAX_NAMES_SHOWN)
    return printable_line(f"not sent: {shown}, which are {reason}")


def _modules_loaded(imported: Import, location: Path) -> Iterator[tuple[str, Path]]:
    """Yield the name and file of each module that *imported* may load from its top *location*."""
    parts = imported.module.split(".")
    if not location.is_dir():
        yield parts[0], location
        return
    # Each candidate is a dotted name, split into its parts.
    candidates = [parts[:length] for length in range(1, len(parts) + 1)]
    candidates += [[*parts, name] for name in imported.names]
    if imported.loads_any_submodule:
        files = sorted(location.joinpath(*parts[1:]).glob("*"))
        candidates += [[*parts, file.name.partition(".")[0]] for file in files]
    for candidate in candidates:
        below_top = candidate[1:]
        path = location.joinpath(*below_top)
        files = [path / "__init__.py"]
        files += [Path(f"{path}{suffix}") for suffix in (*EXTENSION_SUFFIXES, ".py") if below_top]
        yield from ((".".join(candidate), file) for file in files if file.is_file())


def _imports_of_function(function: FunctionType) -> Iterator[tuple[Import, bool]]:
    """Yield each import in *function*, and whether it is optional."""
    with suppress(OSError, SyntaxError, TypeError):  # there is no source
        source = inspect.getsource(function.__code__)
        if source[0].isspace():  # an indented definition can be parsed only inside a block
            source = f"if True:\n{source}"
        yield from _imports_of_source(source, function.__globals__.get("__package__") or "")


def _imports_of_source(source: str | bytes, package: str) -> list[tuple[Import, bool]]:
    """Return each import in *source*, and whether it is optional: only in ``try`` statements."""
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError):
        return []
    imports = imports_in(tree, package)
    # The imports that remain without the bodies of those statements are required.
    for node in ast.walk(tree):
        if isinstance(node, ast.Try) and node.handlers:
            node.body = []
    required = imports_in(tree, package)
    return [(imported, imported not in required) for imported in imports]
