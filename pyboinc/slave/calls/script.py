"""Imports the user's whole script on a volunteer's computer, for a function that is in it.

As Python's own pools do it where they start processes anew, ``__name__`` is not ``__main__`` while
the script is imported.  Then its variables, and those of the user's other modules, get the values
that they have in the program at home (:mod:`pyboinc.slave.calls.by_value`).
"""

from __future__ import annotations
import __future__

import ast
import os
import sys
import time
from functools import reduce
from importlib.machinery import SourceFileLoader
from importlib.util import spec_from_file_location
from types import ModuleType

from pyboinc import codec
from pyboinc.errors import NoMasterHere
from pyboinc.slave import read
from pyboinc.slave.program import PARTS_FOLDER, compile_file, copy_or_link

from .by_value import Unpickler
from .missing_packages import stand_in_for
from .portable_paths import absolute_path, relative_name
from .random_streams import Streams, new_generator

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Callable, Mapping, Sequence
    from importlib.machinery import ModuleSpec
    from typing import Any

MANIFEST_FILE = f"{PARTS_FOLDER}/about"
"""The file of an archive that says how the script is imported: in which folder, for example."""

VARIABLES_FILE = f"{PARTS_FOLDER}/state"
"""The file of an archive with the function, and the variables that the program has set."""

DEFINITIONS_FILE = f"{PARTS_FOLDER}/things"
"""The file of an archive with the functions and classes that calls hold."""

FILES_FOLDER = f"{PARTS_FOLDER}/files"
"""The folder of an archive with the script, its modules, and the files that it reads."""

SUMMARY_FILE = f"{PARTS_FOLDER}/told"
"""The file of an archive with what the user was told about its content."""

SHARED_VALUES_FOLDER = f"{PARTS_FOLDER}/shared"
"""The folder of an archive with large values that many calls have."""

LIBRARY_FOLDER = f"{PARTS_FOLDER}/library"
"""The folder of an archive with the half of PyBOINC that does its calls."""

EDITION_FILE = f"{PARTS_FOLDER}/edition"
"""The file of an archive with the keys of all that the function reaches: its *edition*."""


def import_program(archive: str, job_folder: str) -> tuple[dict[str, Any], str]:
    """Import the user's script and modules from the unpacked *archive*.

    Their files are first copied into *job_folder*.  Return the archive's manifest, and
    the program's folder, which is the job directory at home.
    """
    manifest = codec.decode(read(os.path.join(archive, MANIFEST_FILE)), codec.Registry({}))
    _copy_files(os.path.join(archive, FILES_FOLDER), job_folder, manifest["executable"])
    program_folder = absolute_path(manifest["job_directory"], job_folder)

    def path_of(name: str) -> str:
        return absolute_path(name, program_folder)

    working_directory = path_of(manifest["working_directory"])
    for folder in (working_directory, *map(path_of, manifest["output_folders"])):
        os.makedirs(folder, exist_ok=True)
    os.chdir(working_directory)
    os.environ.update(manifest["environment"])
    if hasattr(time, "tzset"):
        time.tzset()
    script = manifest["script"] and path_of(manifest["script"])
    sys.argv[:] = [script, *manifest["arguments"]]
    sys.path[:0] = map(path_of, manifest["import_path"])
    sys.dont_write_bytecode = True
    modules = {name: path_of(file) for name, file in manifest["modules"].items()}
    sys.meta_path.insert(0, _Finder(modules))
    with stand_in_for(manifest["packages"]):
        import_script(script, manifest["package"])
        for module in modules:
            __import__(module)
    return manifest, program_folder


def _copy_files(source: str, target: str, executable: Sequence[str]) -> None:
    """Copy all files of the folder *source*, which jobs share, into the job's folder *target*."""
    for folder, _, names in os.walk(source):
        for name in names:
            path = os.path.join(folder, name)
            copy = os.path.join(target, os.path.relpath(path, source))
            copy_or_link(path, copy)
            if relative_name(path, source) in executable:
                os.chmod(copy, 0o755)


class _Finder:
    """Finds the user's modules by the *paths* of their files, however they were found at home."""

    def __init__(self, paths: Mapping[str, str]) -> None:
        self._paths = paths

    def find_spec(self, name: str, _: object = None, __: object = None) -> ModuleSpec | None:
        """Return the spec of a module of the user's (import's protocol)."""
        path = self._paths.get(name)
        return spec_from_file_location(name, path, loader=_Loader(name, path)) if path else None


class _Loader(SourceFileLoader):
    """Loads a module, and skips the lines that fail here."""

    def exec_module(self, module: ModuleType) -> None:
        """Run the module."""
        run_statements(module, self.path)


_FUTURE_FLAGS = sum(
    getattr(__future__, name).compiler_flag for name in __future__.all_feature_names
)

skipped_lines: list[str] = []
"""The lines of the user's modules that failed here, and why."""


def run_statements(module: ModuleType, path: str) -> None:
    """Run the file *path* as *module*, up to the line that makes an executor.

    A line that fails here, for example because it reads a file that is only at home, is skipped:
    the variables that it has set there come with the archive.
    """
    flags = compile_file(path).co_flags & _FUTURE_FLAGS
    for statement in ast.parse(read(path)).body:
        code = compile(ast.Module([statement], []), path, "exec", flags, dont_inherit=True)
        try:
            exec(code, module.__dict__)
        except NoMasterHere:
            break  # what follows is for the results
        except (Exception, SystemExit) as error:  # noqa: BLE001  # whatever is missing
            location = f"{os.path.basename(path)}, line {statement.lineno}"
            skipped_lines.append(f"{location}: {type(error).__name__}: {error}")


def import_script(path: str, package: str = "") -> None:
    """Import the user's script as ``__main__``; *path* is empty for a notebook."""
    main = ModuleType("__mp_main__")
    sys.modules["__main__"] = sys.modules["__mp_main__"] = main
    main.__package__ = package
    if path:
        main.__file__ = path
        run_statements(main, path)
    _move_to_main(main, set())


def _move_to_main(owner: Any, seen: set[int]) -> None:
    """Let what the module or class *owner* defines say that it is of ``__main__``, as at home."""
    if isinstance(owner, ModuleType):
        owner.__name__ = "__main__"
    for item in list(vars(owner).values()):
        if getattr(item, "__module__", "") == "__mp_main__" and id(item) not in seen:
            seen.add(id(item))
            try:
                item.__module__ = "__main__"
            except (AttributeError, TypeError):  # an object, which has it from its class
                continue
            if isinstance(item, type):
                _move_to_main(item, seen)


class VariableReader:
    """Reads values that the program at home has written, and sets its variables here.

    *program_folder* is here what the job directory is at home.  ``generators`` are those of random
    numbers that the values hold.  A variable keeps the value that its module has given it if
    *is_same* finds both equal, because other objects may hold the same value.
    """

    def __init__(
        self,
        program_folder: str,
        is_same: Callable[[Any, Any], bool] = lambda here, at_home: here is at_home,
    ) -> None:
        self._program_folder = program_folder
        self._is_same = is_same
        self.generators = _Generators()

    def read(self, data: bytes) -> Any:
        """Return the value in *data*, and set the variables that come with it."""
        value, variables = Unpickler(data, self._program_folder, self.generators).load()
        for (module, path), item in variables.items():
            *owners, name = path.split(".")
            owner = reduce(getattr, owners, sys.modules[module])
            if not self._is_same(getattr(owner, name, self), item):
                setattr(owner, name, item)
        return value

    def streams(self, states: Mapping[str, str]) -> Streams:
        """Return streams of random numbers as at home, where the generators had these *states*."""
        streams = Streams({name: item for (name, *_), item in self.generators.items()})
        streams.states.update(states)
        return streams


class _Generators(dict):  # type: ignore[type-arg]  # of Python 3.8
    """Generators of random numbers, each made when it is first asked for.

    A key has the generator's name, its class, and that of its bit generator.
    """

    def __missing__(self, key: tuple[str, str, str]) -> Any:
        self[key] = new_generator(*key)
        return self[key]
