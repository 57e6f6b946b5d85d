"""Imports the user's script on a host, so that a job can call its functions.

As with the "spawn" start method of ``multiprocessing``, ``__name__`` is not ``__main__`` during the
import.  Afterwards, ``by_value.py`` sets the variables of the script and of the user's other
modules to their values in the submitting program.

A top-level statement that fails on the host is *skipped*.  If a call later needs a name that such a
statement would have defined, its error says so.
"""

from __future__ import annotations

import ast
import os
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import reduce
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from types import ModuleType
from typing import Any

from pyboinc import codec
from pyboinc.errors import NoMasterHere
from pyboinc.slave import job_environment
from pyboinc.slave.calls import FILES_DIRECTORY, MANIFEST_FILE
from pyboinc.slave.calls.files.output_patterns import matches_outputs
from pyboinc.slave.calls.home import Home
from pyboinc.slave.calls.missing_packages import import_or_stand_in, stand_ins_for
from pyboinc.slave.calls.observers.unsent_packages import Listing, UnsentPackages
from pyboinc.slave.files import copy_or_link, read_bytes
from pyboinc.slave.gpus import DEVICES_VARIABLE
from pyboinc.slave.host_paths import HostPaths
from pyboinc.slave.large_files import listed_in
from pyboinc.slave.masters_file import compiled_statements
from pyboinc.slave.portable_paths import absolute_path, encode_path, encode_text, relative_name
from pyboinc.slave.program import compile_file
from pyboinc.slave.system_libraries import libraries_behind

_MAX_TEXT_WITH_PATHS = 10_000


class ImportedProgram:
    """The user's program from the unpacked *archive*, copied into the working directory *root*.

    ``directory`` corresponds to the program's directory on the user's computer.  It is several
    levels below *root* if necessary, so that paths such as ``../data`` stay inside *root*.
    ``manifest`` describes how the user ran the program, with paths relative to ``directory``.
    """

    def __init__(self, archive: str, root: str) -> None:
        self.archive = archive
        self.root = root
        data = read_bytes(os.path.join(archive, MANIFEST_FILE))
        self.manifest: dict[str, Any] = codec.decode(data, codec.Registry({}))
        self.directory = absolute_path(self.manifest["job_directory"], root)
        self.module_names = {*self.manifest["modules"], "__main__"}
        #: the patterns of the files that calls return
        self.outputs: list[str] = self.manifest.get("needs", {}).get("outputs", [])
        #: the paths of the files that came with the job, each with its original's path or content
        self.given_files: dict[str, str | bytes] = {}
        #: whether a call continues after a restart, with its files in place; see ``recovery.py``
        self.is_resumed = False
        self.paths = HostPaths(root, self.directory)
        self.home = Home(self.manifest, self.directory)
        self.packages = UnsentPackages(Listing.of(archive), self.manifest.get("packages", ()))

    @property
    def output_roots(self) -> list[str]:
        """The directories to which ``outputs`` refers; see ``output_patterns.py``."""
        script_directory = os.path.dirname(self.manifest["script"]) or "."
        names = self.manifest["working_directory"], script_directory, "."
        return [self.path_of(name) for name in names]

    def path_of(self, name: str) -> str:
        """Return the absolute path of *name*, which is relative to the program's directory."""
        return absolute_path(name, self.directory)

    def name_of(self, path: str) -> str:
        """Return the name of the absolute *path*; the inverse of :meth:`path_of`."""
        return relative_name(path, self.directory)

    def contains(self, path: str) -> bool:
        """Whether the absolute, normalized *path* is below ``root``."""
        return path.startswith(self.root + os.sep)

    def encode_path(self, value: Any) -> str | None:
        """Return the portable form of *value* if it has a path within ``root``, otherwise None."""
        if path := encode_path(value, self.directory, self._is_within_root):
            return path
        if type(value) is not str or len(value) > _MAX_TEXT_WITH_PATHS:
            return None
        marked = self.paths.mark(value)
        return None if marked is value else encode_text(marked)

    def _is_within_root(self, path: str) -> bool:
        return (path + "/").startswith((self.root + "/", self.root + os.sep))

    def import_modules(self) -> None:
        """Set up the job's files and environment, then import the script and the user's modules."""
        manifest = self.manifest
        script = self.path_of(manifest["script"]) if manifest["script"] else ""  # "" in a notebook
        self._copy_files()
        os.makedirs(self.path_of(manifest["working_directory"]), exist_ok=True)
        self.home.set_up(self.root)
        self._set_up_process(script)

        modules = {name: self.path_of(file) for name, file in manifest["modules"].items()}
        sys.meta_path.insert(0, _UserModuleFinder(modules))
        with stand_ins_for(manifest["packages"], self.module_names, self.root, self.packages):
            import_script(script, manifest["package"])
            for module in modules:
                __import__(module)
            add_late_imports(manifest["imports"])
        # Undo any `chdir` of the import: calls start in the directory where they were submitted.
        os.chdir(self.path_of(manifest["working_directory"]))

    def _copy_files(self) -> None:
        """Copy the user's files from the read-only archive into ``root``; link the large ones."""
        source = os.path.join(self.archive, FILES_DIRECTORY)
        large = {file.name for file in listed_in(self.archive)}
        roots = self.output_roots
        for directory, _, names in os.walk(source):
            for name in names:
                path = os.path.join(directory, name)
                copy = os.path.join(self.root, os.path.relpath(path, source))
                is_large = relative_name(path, self.archive) in large
                is_output = not is_large and matches_outputs(copy, roots, self.outputs)
                copy_or_link(path, copy, marks_copy=bool(self.outputs), is_output=is_output)
                self.given_files[copy] = path
                # A large file has its mode already, and is shared with other jobs.
                if not is_large and relative_name(path, source) in self.manifest["executable"]:
                    os.chmod(copy, 0o755)

    def _set_up_process(self, script: str) -> None:
        """Reproduce the program's working directory, environment, arguments and import path."""
        os.chdir(self.path_of(self.manifest["working_directory"]))
        variables = {
            name: value
            for name, (value, software) in self.manifest["inherited_variables"].items()
            if not software or os.path.exists(software)
        }
        variables.update(self.manifest["environment"])
        if DEVICES_VARIABLE in os.environ:  # the host assigns its GPUs
            variables.pop(DEVICES_VARIABLE, None)
        requested = self.manifest.get("needs", {}).get("named_variables", ())
        job_environment.add_variables(variables, requested)
        if hasattr(time, "tzset"):
            time.tzset()
        sys.argv[:] = [script, *self.manifest["arguments"]]
        sys.path[:0] = map(self.path_of, self.manifest["import_path"])


def add_late_imports(imports: Mapping[str, Sequence[str]]) -> None:
    """Bind the names that the script imports only under ``if __name__ == "__main__"``.

    *imports* says where each name comes from, as in ``{"comb": ["scipy.special", "comb"]}``.
    """
    variables = vars(sys.modules["__main__"])
    for name, (module, *attributes) in imports.items():
        if name not in variables:
            try:
                variables[name] = reduce(getattr, attributes, import_or_stand_in(module))
            except Exception as error:  # noqa: BLE001  # a package may raise anything
                _skip(f"import {module}", error, [name])


class _UserModuleFinder:
    """An import finder for the user's modules, given the *paths* of their files by module name."""

    def __init__(self, paths: Mapping[str, str]) -> None:
        self._paths = paths

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        file = self._paths.get(name)
        if not file:
            return None
        # Without a loader, Python chooses the one for compiled modules by the file's suffix.
        loader = _TolerantLoader(name, file) if file.endswith(".py") else None
        return spec_from_file_location(name, file, loader=loader)


class _TolerantLoader(SourceFileLoader):
    """Loads a module, skipping the top-level statements that fail on this computer."""

    def exec_module(self, module: ModuleType) -> None:
        _run_statements(module, self.path)


skipped_statements: list[str] = []
"""The location and error of each statement that `_run_statements` skipped."""

libraries_of_skipped: set[str] = set()
"""The missing system libraries that have made such statements fail."""

_failed_imports: list[str] = []
"""The skipped statements that could not import something."""

_undefined_names: set[str] = set()
"""The names that skipped statements would have defined; ``*`` stands for any."""


def is_left_undefined(name: str) -> bool:
    """Whether a skipped statement would have defined *name*."""
    return name in _undefined_names


def may_follow_from_skipped(error: BaseException) -> bool:
    """Whether a call's *error* is about a name that a skipped statement would have defined."""
    if not isinstance(error, (NameError, AttributeError)):
        return False
    # Before Python 3.10, only the message has the name.
    return any(name == "*" or repr(name) in str(error) for name in _undefined_names)


def as_import_error(error: BaseException) -> BaseException:
    """Return an ``ImportError`` if a call's *error* follows from a failed import, else itself."""
    if not (_failed_imports and may_follow_from_skipped(error)):
        return error
    cause = ImportError(f"its host could not import what it uses: {_failed_imports[0]}")
    return cause.with_traceback(error.__traceback__)


def _skip(location: str, error: BaseException, names: Iterable[str]) -> None:
    """Record that the statement at *location* has failed, and so has not defined these *names*."""
    libraries = libraries_behind(error)
    libraries_of_skipped.update(libraries)
    _undefined_names.update(names)
    causes = [f" ({name} is missing)" for name in sorted(libraries) if name not in str(error)]
    skipped_statements.append(f"{location}: {type(error).__name__}: {error}{''.join(causes)}")
    if isinstance(error, ImportError) or libraries:
        _failed_imports.append(skipped_statements[-1])


def _names_defined_by(statement: ast.stmt) -> Iterator[str]:
    for node in ast.walk(statement):
        if isinstance(node, ast.alias):  # `import a.b` defines a, and b as its attribute
            yield from (node.asname or node.name).split(".")
        elif isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
            yield node.name
        elif isinstance(node, (ast.Name, ast.Attribute)) and isinstance(node.ctx, ast.Store):
            yield node.id if isinstance(node, ast.Name) else node.attr
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
            yield "*"  # such as setup(), which may assign anything


def _run_statements(module: ModuleType, path: str) -> bool:
    """Execute the file *path* in *module*, up to the statement that creates an executor.

    A statement that fails, for example by reading a file that only the user's computer has, is
    skipped.  The variables that it would have set are supplied by the archive.  Return whether
    the end of the file was reached.
    """
    for statement, code in compiled_statements(compile_file(path)):
        try:
            exec(code, module.__dict__)
        except NoMasterHere:  # raised by Executor() inside a job
            return False  # the rest of the script processes results
        except (Exception, SystemExit) as error:  # noqa: BLE001  # user code may raise anything
            location = f"{os.path.basename(path)}, line {statement.lineno}"
            _skip(location, error, _names_defined_by(statement))
    return True


def import_script(path: str, package: str = "") -> bool:
    """Import the user's script as ``__main__``; *path* is empty for a notebook.

    Return whether the import reached the end.  It stops at a pool that has no main guard.
    """
    # Under this name, which multiprocessing uses too, `if __name__ == "__main__"` is skipped.
    main = ModuleType("__mp_main__")
    sys.modules["__main__"] = sys.modules["__mp_main__"] = main
    main.__package__ = package
    if path:
        main.__file__ = path
    is_whole = bool(path) and _run_statements(main, path)
    _move_to_main(main, set())
    return is_whole


def _move_to_main(owner: Any, seen: set[int]) -> None:
    """Change ``__module__`` to ``__main__`` for everything that *owner* defines, recursively."""
    if isinstance(owner, ModuleType):
        owner.__name__ = "__main__"
    for item in list(vars(owner).values()):
        if getattr(item, "__module__", "") == "__mp_main__" and id(item) not in seen:
            seen.add(id(item))
            try:
                item.__module__ = "__main__"
            except (AttributeError, TypeError):  # an instance, which inherits it from its class
                continue
            if isinstance(item, type):
                _move_to_main(item, seen)
