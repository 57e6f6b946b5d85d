"""Finds the modules that a program needs by reading its source, without running it.

The program is usually a slave, which computes a job on a host; a master is a program that submits
jobs.  A module is "local" if it is in the job directory.  Every import (:mod:`pyboinc.app.imports`)
is followed recursively to the file that Python would load.

Three cases are rejected, because they would cause trouble later:

* A local module named like a standard library module.  Which of the two a slave gets would depend
  on what its interpreter has already imported.
* A module that exists both next to a slave in a subdirectory and in the job directory.  The master
  imports the latter, and would confuse the classes of the two.
* A symbolic link that leads out of the job directory.  It would send strangers a file that the user
  did not put there.

The search covers the program's own directory, as in ``python slaves/app_slave.py``, and the job
directory, so that a slave in a subdirectory can share ``app_types.py`` with the master.  It also
covers other subdirectories that are on this process's ``sys.path`` (``PYTHONPATH=src``, an editable
install) or that the source adds to ``sys.path``.
"""

from __future__ import annotations

import ast
import os
import stat
import sys
from _imp import is_frozen
from collections.abc import Iterator, Set
from pathlib import Path
from typing import NamedTuple

from pyboinc.app import archive_size
from pyboinc.app.archive_size import check_size
from pyboinc.app.imports import ALL_MODULES, Import, imports_in, names_in_all
from pyboinc.app.include_patterns import MASTER_FUNCTIONS, masters_in
from pyboinc.app.job_files import program_path, read_inside
from pyboinc.app.module_search import (
    FoundModule,
    ModuleSearch,
    is_installed,
    package_name_at,
    search_folders_below,
)
from pyboinc.app.path_expressions import sys_path_additions
from pyboinc.app.string_evaluator import MODULE_FOLDER
from pyboinc.app.syntax import called_names, parse
from pyboinc.errors import ConfigurationError

#: The functions by which we recognise a slave.
_SLAVE_FUNCTIONS = frozenset({"pyboinc_get_input", "pyboinc_return_output"})
#: Top-level modules that every slave has.
_MODULES_OF_EVERY_SLAVE = frozenset({"pyboinc", "__future__", "__main__"})
#: Names of ``pyboinc`` that need ``pyboinc.backends``, whose import takes longer than a short job.
_NAMES_FROM_BACKENDS = frozenset({"*", "Job", "Failure"})


class Module(NamedTuple):
    """A parsed source file: the program or one of its modules."""

    path: Path
    tree: ast.Module
    #: the names of all functions that it calls
    calls: Set[str | None]
    #: whether it is a master or was imported by one; slaves don't need such a module's data
    is_of_master: bool


class Discovery:
    """The local and external modules that one program needs.

    The constructor reads *program*, a path in *job_directory*, and everything that it imports.
    """

    def __init__(self, job_directory: Path, program: str) -> None:
        self.root = job_directory.resolve()
        self.program = program_path(self.root, program)
        #: the contents of all files that were read, by their relative paths
        self.files: dict[str, bytes] = {}
        self._total_bytes = 0
        #: the names of the files that are executable
        self.executable: set[str] = set()
        #: the program, and the modules in the order in which they are imported
        self.parsed_modules: list[Module] = []
        #: the file of each local module that is imported, by the module's full name
        self.modules: dict[str, Path] = {}
        #: top-level modules that are neither local nor in the standard library
        self.external: list[str] = []
        #: the import statements for external modules, except those made by masters
        self.external_imports: list[Import] = []
        #: full names of the non-local modules imported at startup.  Some may not be modules,
        #: because "from package import name" does not reveal what the name refers to.
        self.preload: list[str] = []
        #: the directories of local packages, by the package's full name
        self._packages: dict[str, tuple[Path, ...]] = {}
        #: the possible working directories of the program
        self.start_folders = tuple(dict.fromkeys([self.program.parent, self.root]))
        #: other subdirectories of the job directory that are searched for modules
        self.search_folders = [
            path for path in search_folders_below(self.root) if path not in self.start_folders
        ]
        #: directories outside the job directory that the source adds to ``sys.path``
        self.outside_search_folders: list[Path] = []
        directories = (*self.start_folders, *self.search_folders)
        self._search = ModuleSearch(self.root, self.program, directories)
        #: whether the module being read is a master or was imported by one
        self._is_inside_master = False
        #: the package name under which the job directory itself is imported, if it is
        self.package: str | None = None
        #: the package name that the job directory would have, given its parent packages
        self._package_of_root = package_name_at(self.root)
        self._read_module(self.program, self._package_of_program())

    def _package_of_program(self) -> str:
        """Return the program's folders as a package name; empty if they don't form one."""
        folders = self.program.relative_to(self.root).parent.parts
        return ".".join(folders) if all(map(str.isidentifier, folders)) else ""

    @property
    def masters(self) -> list[str]:
        """The paths of the modules that call ``pyboinc_master`` or ``pyboinc_call``."""
        return [
            self.relative(module.path)
            for module in self.parsed_modules
            if module.calls & MASTER_FUNCTIONS
        ]

    @property
    def is_slave(self) -> bool:
        """Whether the program calls ``pyboinc_get_input`` or ``pyboinc_return_output``."""
        return any(module.calls & _SLAVE_FUNCTIONS for module in self.slave_modules)

    @property
    def slave_modules(self) -> list[Module]:
        """The parsed modules that are neither masters nor imported by one."""
        return [module for module in self.parsed_modules if not module.is_of_master]

    def relative(self, path: Path) -> str:
        """Return *path* relative to the job directory, with forward slashes."""
        return path.relative_to(self.root).as_posix()

    def add_file(self, path: Path) -> bool:
        """Add the module *path* and what it imports; return False if it can't be imported."""
        search_folder = next(
            folder for folder in self._search.directories if path.is_relative_to(folder)
        )
        parts = path.relative_to(search_folder).with_suffix("").parts
        if parts[-1] == "__init__":
            parts = parts[:-1]
        if path.suffix != ".py" or not parts or not all(map(str.isidentifier, parts)):
            return False
        self._add_module(".".join(parts))
        return True

    def read(self, path: Path, name: str | None = None) -> bytes:
        """Read *path* and add it to ``files``, under *name* if the source spells it differently."""
        name = name or self.relative(path)
        self._check_total_size(name, path)
        data = read_inside(self.root, path)
        self.files[name] = data
        # File systems such as FAT mark every file as executable, so a module also needs a shebang.
        if path.stat().st_mode & stat.S_IXUSR and (path.suffix != ".py" or data.startswith(b"#!")):
            self.executable.add(name)
        return data

    def _check_total_size(self, name: str, path: Path) -> None:
        """Add the size of *path* to the total before reading it, and raise if that is too large."""
        size = os.stat(path).st_size if os.path.isfile(path) else 0
        self._total_bytes += size
        if self._total_bytes > archive_size.MAX_ARCHIVE_BYTES:
            sizes = {file: len(data) for file, data in self.files.items()}
            check_size(self.relative(self.program), {**sizes, name: size})

    def _read_module(self, path: Path, package: str) -> None:
        """Read a module of *package*, and all that it imports."""
        tree = parse(self.read(path), path)
        self._add_search_folders(tree, path)
        calls = called_names(tree)
        was_inside_master = self._is_inside_master
        self._is_inside_master = was_inside_master or bool(calls & MASTER_FUNCTIONS)
        self.parsed_modules.append(Module(path, tree, calls, self._is_inside_master))
        for statement in imports_in(tree, package, self._package_of_root):
            self.follow_import(statement)
        self._is_inside_master = was_inside_master

    def _add_search_folders(self, tree: ast.Module, path: Path) -> None:
        """Extend the search to the directories that the module at *path* adds to ``sys.path``."""
        for entry in sys_path_additions(tree):
            starts = [path.parent] if MODULE_FOLDER in entry else self.start_folders
            for start in starts:
                folder = Path(os.path.normpath(start / entry.replace(f"{MODULE_FOLDER}/", "")))
                if not folder.is_relative_to(self.root):
                    self.outside_search_folders.append(folder)
                elif folder not in self._search.directories and folder.is_dir():
                    self.search_folders.append(folder)
                    self._search.directories += (folder,)

    def follow_import(self, imported: Import) -> None:
        """Add the local modules that *imported* refers to, or record the import as external."""
        if package := self._root_package_in(imported.module):
            self._follow_import_from_root(imported, package)
            return
        top_level = imported.module.partition(".")[0]
        if not self._is_local(top_level):
            if ALL_MODULES in imported.names:  # a computed name, which may not be a package at all
                return
            self._refuse_outside(top_level, imported.module)
            self._note_external(top_level, imported)
            return
        self._add_module(imported.module)
        for name in self._submodule_names(imported):
            self._add_module(f"{imported.module}.{name}")

    def _follow_import_from_root(self, imported: Import, package: str) -> None:
        """Follow an import that refers to the job directory itself, by the name *package*."""
        self._use_package_name(package)
        name_in_package = imported.module[len(package) + 1 :]
        if name_in_package:
            self.follow_import(imported._replace(module=name_in_package))
        else:
            for name in imported.names:
                self._add_module(name)

    def learn_package(self, master: ast.Module) -> None:
        """Learn the package name of the job directory from the imports of a *master* in it."""
        for statement in imports_in(master, "", self._package_of_root):
            if package := self._root_package_in(statement.module):
                self._use_package_name(package)

    def _root_package_in(self, module: str) -> str | None:
        """Return the job directory's package name if *module* begins with it.

        After ``python -m campaign.app_master`` it is ``campaign``, the name of the directory.
        """
        parts = tuple(module.split("."))
        top_level = parts[0]
        for depth in range(1, len(parts) + 1):
            if self.root.parts[-depth:] != parts[:depth]:
                continue
            if top_level in sys.stdlib_module_names or self._find_module(top_level):
                return None
            if is_installed(top_level, (*self._search.directories, self.root.parents[depth - 1])):
                return None
            return ".".join(parts[:depth])
        return None

    def _use_package_name(self, package: str) -> None:
        """Record *package* as the job directory's package name, and read its ``__init__.py``."""
        if self.package is not None:
            return
        self.package = package
        if "__init__.py" in self._search.names_in(self.root) and "__init__.py" not in self.files:
            self._read_module(self.root / "__init__.py", "")

    def _submodule_names(self, imported: Import) -> Iterator[str]:
        """Yield the imported names that may be submodules."""
        for name in imported.names:
            if name == ALL_MODULES:
                yield from self._modules_in_package(imported.module)
            elif name != "*":
                yield name
            elif imported.module in self._packages:
                yield from self._names_of_star_import(imported.module)

    def _names_of_star_import(self, package: str) -> list[str]:
        """Return the package's ``__all__``, or all of its modules if ``__all__`` is computed."""
        if package not in self.modules:
            return []
        init = next(
            module for module in self.parsed_modules if module.path == self.modules[package]
        )
        names = names_in_all(init.tree)
        return self._modules_in_package(package) if names is None else names

    def _modules_in_package(self, package: str) -> list[str]:
        """Return the names of all modules in *package*."""
        paths = self._packages.get(package, ())
        entries = [entry for path in paths for entry in sorted(self._search.names_in(path))]
        return [entry.removesuffix(".py") for entry in entries if entry != "__init__.py"]

    def _add_module(self, module: str) -> None:
        """Add *module* and its parent packages, if they are in the job directory."""
        parts = module.split(".")
        for end in range(1, len(parts) + 1):
            name = ".".join(parts[:end])
            if name in self.modules or name in self._packages:
                continue
            found_module = self._find_module(name)
            if found_module is None:
                return  # it is an attribute, or it is missing, which Python will report
            if found_module.directories:
                self._packages[name] = found_module.directories
            if found_module.file:
                self.modules[name] = found_module.file
                package = name if found_module.directories else name.rpartition(".")[0]
                self._read_module(found_module.file, package)

    def _is_local(self, top_level: str) -> bool:
        """Return whether the top-level module *top_level* is found in the job directory."""
        if top_level in self.modules or top_level in self._packages:
            return True
        if (
            top_level in _MODULES_OF_EVERY_SLAVE
            or top_level in sys.builtin_module_names
            or is_frozen(top_level)
        ):
            return False  # built-in and frozen modules take precedence over files
        module = self._find_module(top_level)
        if module is None:
            return False
        # A directory without __init__.py: any real module of that name wins.
        if module.file is None:
            is_standard = top_level in sys.stdlib_module_names
            return not is_standard and not is_installed(top_level, self._search.directories)
        self._refuse_name_conflicts(top_level, module.file)
        return True

    def _refuse_name_conflicts(self, top_level: str, file: Path) -> None:
        if top_level in sys.stdlib_module_names:
            raise ConfigurationError(
                f"{file} has the name of the standard library's module {top_level!r}: which of"
                " them a slave gets would be chance; rename the file"
            )
        paths = [module.file for module in self._search.modules_named(top_level)]
        if len(paths) > 1:
            raise ConfigurationError(
                f"{self.program} imports {top_level}, and there are {paths[0]} and {paths[1]}: the"
                " master would take the latter for the same module; rename one of them"
            )

    def _refuse_outside(self, top_level: str, module: str) -> None:
        """Raise if *module* belongs to a parent package of the job directory, which is not sent."""
        package_folder = next((path for path in self.root.parents if path.name == top_level), None)
        if package_folder is None or self._is_inside_master:
            return
        if is_installed(top_level, [package_folder.parent]):
            return
        path = package_folder.parent.joinpath(*module.split("."))
        if path.is_dir() or path.with_suffix(".py").is_file():
            raise ConfigurationError(
                f"{self.program} imports {module}, which is outside the job directory {self.root}:"
                f" only what is in it travels; move the master into {package_folder}, or install"
                f" {top_level} as a package"
            )

    def _find_module(self, name: str) -> FoundModule | None:
        """Return what Python would find for the full *name* of a module, if anything."""
        package, _, submodule = name.rpartition(".")
        if not package:
            return self._search.find(submodule)
        return self._search.find(submodule, self._packages.get(package, ()))

    def _note_external(self, top_level: str, imported: Import) -> None:
        """Record an import of a module that is not in the job directory."""
        if top_level in _MODULES_OF_EVERY_SLAVE:
            if top_level == "pyboinc" and not _NAMES_FROM_BACKENDS.isdisjoint(imported.names):
                self.preload.append("pyboinc.backends")
            return
        if top_level not in sys.stdlib_module_names:
            if top_level not in self.external:
                self.external.append(top_level)
            if not self._is_inside_master:
                self.external_imports.append(imported)
        if not imported.is_deferred:
            full_names = [imported.module]
            full_names += [f"{imported.module}.{name}" for name in imported.names if name != "*"]
            self.preload += [name for name in full_names if name not in self.preload]


def package_name_of(job_directory: Path, program: str = "app_types.py") -> str:
    """Return the package name by which *program* and the masters import from the job directory.

    The name is usually empty; after ``python -m campaign.app_master`` it is ``campaign``.
    """
    try:
        discovery = Discovery(Path(job_directory), program)
    except ConfigurationError:
        return ""  # this error is reported when the program is run
    for _, master in masters_in(discovery.root):
        discovery.learn_package(master)
    return discovery.package or ""
