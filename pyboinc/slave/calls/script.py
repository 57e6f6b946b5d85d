"""Imports the user's script on a volunteer's computer, so that a job can call its functions.

As with the "spawn" start method of ``multiprocessing``, ``__name__`` is not ``__main__`` during the
import.  Afterwards, `by_value` sets the variables of the script and of the user's other
modules to their values in the submitting program.
"""

from __future__ import annotations
import __future__

import ast
import os
import sys
import time
from importlib.machinery import SourceFileLoader
from importlib.util import spec_from_file_location
from types import ModuleType

from pyboinc import codec
from pyboinc.errors import NoMasterHere
from pyboinc.slave.files import copy_or_link, read_bytes
from pyboinc.slave.program import compile_file

from . import FILES_DIRECTORY, MANIFEST_FILE
from .missing_packages import stand_in_for
from .portable_paths import absolute_path, encode_path, relative_name

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Mapping, Sequence
    from importlib.machinery import ModuleSpec
    from typing import Any


class ImportedProgram:
    """The user's program from the unpacked *archive*, copied into the job's directory *root*.

    ``directory`` corresponds to the program's directory on the user's computer.  It is nested
    deeply enough in *root* for the program's paths that begin with "..".  ``manifest`` describes
    how the program was run there, with paths relative to ``directory``.
    """

    def __init__(self, archive: str, root: str) -> None:
        self.archive = archive
        self.root = root
        data = read_bytes(os.path.join(archive, MANIFEST_FILE))
        self.manifest: dict[str, Any] = codec.decode(data, codec.Registry({}))
        self.directory = absolute_path(self.manifest["job_directory"], root)
        self.module_names = {*self.manifest["modules"], "__main__"}

    def path_of(self, name: str) -> str:
        """Return the absolute path of *name*, which is relative to the program's directory."""
        return absolute_path(name, self.directory)

    def encode_path(self, value: Any) -> str | None:
        """Return the portable form of *value* if it is a path within ``root``, otherwise None."""
        return encode_path(value, self.directory, self._is_within_root)

    def _is_within_root(self, path: str) -> bool:
        return (path + "/").startswith((self.root + "/", self.root + os.sep))

    def import_modules(self) -> None:
        """Make this process resemble the user's, and import the script and the user's modules."""
        manifest = self.manifest
        script = self.path_of(manifest["script"]) if manifest["script"] else ""  # "" in a notebook
        self._create_files()
        self._set_up_process(script)
        modules = {name: self.path_of(file) for name, file in manifest["modules"].items()}
        sys.meta_path.insert(0, _Finder(modules))
        imported_libraries, package_of_script = manifest["packages"], manifest["package"]
        with stand_in_for(imported_libraries):
            import_script(script, package_of_script)
            for module in modules:
                __import__(module)

    def _create_files(self) -> None:
        source = os.path.join(self.archive, FILES_DIRECTORY)
        _copy_files(source, self.root, self.manifest["executable"])
        for name in (self.manifest["working_directory"], *self.manifest["output_folders"]):
            os.makedirs(self.path_of(name), exist_ok=True)

    def _set_up_process(self, script: str) -> None:
        os.chdir(self.path_of(self.manifest["working_directory"]))
        os.environ.update(self.manifest["environment"])
        if hasattr(time, "tzset"):
            time.tzset()
        sys.argv[:] = [script, *self.manifest["arguments"]]
        sys.path[:0] = map(self.path_of, self.manifest["import_path"])
        sys.dont_write_bytecode = True


def _copy_files(source: str, target: str, executable: Sequence[str]) -> None:
    """Copy all files of the directory *source*, which jobs share, into *target*."""
    for directory, _, names in os.walk(source):
        for name in names:
            path = os.path.join(directory, name)
            copy = os.path.join(target, os.path.relpath(path, source))
            copy_or_link(path, copy)
            if relative_name(path, source) in executable:
                os.chmod(copy, 0o755)


class _Finder:
    """An import finder for the user's modules, given the *paths* of their files by module name."""

    def __init__(self, paths: Mapping[str, str]) -> None:
        self._paths = paths

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        file = self._paths.get(name)
        return spec_from_file_location(name, file, loader=_Loader(name, file)) if file else None


class _Loader(SourceFileLoader):
    """Loads a module, skipping the top-level statements that fail on this computer."""

    def exec_module(self, module: ModuleType) -> None:
        _run_statements(module, self.path)


_FUTURE_FLAGS = sum(
    getattr(__future__, name).compiler_flag for name in __future__.all_feature_names
)

skipped_statements: list[str] = []
"""The location and error of each statement that `_run_statements` skipped."""


def _run_statements(module: ModuleType, path: str) -> None:
    """Execute the file *path* in *module*, up to the statement that creates an executor.

    A statement that fails, for example by reading a file that only the user's computer has, is
    skipped.  The variables that it would have set are supplied by the archive.
    """
    flags = compile_file(path).co_flags & _FUTURE_FLAGS  # these apply to every statement
    for statement in ast.parse(read_bytes(path)).body:
        code = compile(ast.Module([statement], []), path, "exec", flags, dont_inherit=True)
        try:
            exec(code, module.__dict__)
        except NoMasterHere:  # raised by Executor() inside a job
            break  # the rest of the script processes results
        except (Exception, SystemExit) as error:  # noqa: BLE001  # user code may raise anything
            location = f"{os.path.basename(path)}, line {statement.lineno}"
            skipped_statements.append(f"{location}: {type(error).__name__}: {error}")


def import_script(path: str, package: str = "") -> None:
    """Import the user's script as ``__main__``; *path* is empty for a notebook."""
    main = ModuleType("__mp_main__")
    sys.modules["__main__"] = sys.modules["__mp_main__"] = main
    main.__package__ = package
    if path:
        main.__file__ = path
        _run_statements(main, path)
    _move_to_main(main, set())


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
