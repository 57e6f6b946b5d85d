"""Finds, compiles and runs a slave and its modules in an unpacked archive.

The slave and its local modules arrive in an archive, which is unpacked into a directory so that
``__file__``, tracebacks and data files work as on the author's computer.  This module runs the
slave from there.  A process that runs the same program in many forks compiles it only once.
"""

from __future__ import annotations

import builtins
import os
import sys
from importlib.machinery import ModuleSpec, SourceFileLoader
from types import CodeType, ModuleType

import pyboinc
from pyboinc.errors import NoMasterHere
from pyboinc.slave import ModuleRegistry, large_files
from pyboinc.slave.files import (
    EXECUTOR_DIRECTORY,
    OUTPUTS_MEMBER,
    PROGRAMS_MEMBER,
    copy_or_link,
    read_bytes,
    read_source,
)

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Iterator, Sequence
    from typing import Any

PACKAGE_FILE = ".package"
"""The archive member that names the package containing the slave on the author's computer."""

SEARCH_PATH_FILE = ".searched"
"""The archive member that lists further directories with modules, one per line: ``lib/``."""

_GENERATED_MEMBERS = {
    PACKAGE_FILE,
    SEARCH_PATH_FILE,
    OUTPUTS_MEMBER,
    PROGRAMS_MEMBER,
    large_files.LARGE_FILES_MEMBER,
}

_SLAVE_API = (
    "pyboinc_cores",
    "pyboinc_get_input",
    "pyboinc_return_output",
    "pyboinc_fraction_done",
    "pyboinc_save_checkpoint",
    "pyboinc_load_checkpoint",
    "pyboinc_send_trickle_up",
)
_COMPILE_ERRORS = (SyntaxError, ValueError, OSError)


class _CachingLoader(SourceFileLoader):
    """Loads a module of the archive, and caches its compiled code."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        self.compiled: CodeType | None = None

    def get_code(self, fullname: str) -> CodeType:
        if self.compiled is None:
            self.compiled = compile_file(self.path)
        return self.compiled

    def exec_module(self, module: ModuleType) -> None:
        """Run *module*.  If it is the master program, skip the statements in it that fail.

        A slave may import functions from the master's file.  That file's other statements, such as
        its call of ``pyboinc_master``, can't work on a host.
        """
        code = self.get_code(module.__name__)
        try:
            exec(code, module.__dict__)
        except (Exception, SystemExit, NoMasterHere) as error:  # a master may raise anything
            is_master = isinstance(error, NoMasterHere) or "pyboinc_master" in names_in(code)
            if not is_master:
                raise
            from pyboinc.slave.masters_file import resume_after_error

            resume_after_error(module, code, error)


class _MainSpec(ModuleSpec):
    """The spec of a slave's ``__main__``, whose *parent* package is not part of its name."""

    parent: str | None = None


class SlaveProgram:
    """A slave and its local modules, unpacked in *directory*.

    *slave* is the program's path relative to *directory*.  While it is installed, this object is an
    import finder that serves the modules from ``specs``.  Raises ``OSError`` if *directory* cannot
    be listed.  For example::

        program = SlaveProgram(directory, "app_slave.py")
        program.prepare()  # optional: compiles the modules once, before forking
        program.install()
        program.execute()
    """

    def __init__(self, directory: str, slave: str, large_file_store: str = "") -> None:
        self.directory = directory
        #: where the host keeps large files; needed only where symbolic links may be refused
        self._large_file_store = large_file_store
        self.slave = slave
        self.path = os.path.join(directory, *slave.split("/"))
        self.main = ModuleType("__main__")
        self.code: CodeType | None = None  # until the slave is compiled
        self._omits_imports = False  # set together with `code`
        libraries = _library_directories(directory)
        import_path = [os.path.dirname(self.path), directory, *libraries]
        self._import_path = list(dict.fromkeys(import_path))  # without duplicates
        self.specs = dict(_find_modules(directory))
        self.specs.update(_find_modules_of_package(directory))
        for library in libraries:
            self.specs.update(_find_modules(library))
        self.classes = ModuleRegistry(
            name for name, spec in self.specs.items() if spec.origin != self.path
        )
        self._main_spec = self._make_main_spec()
        self.data_files = _data_files(directory, self.path, self.specs)
        self.large_files = large_files.listed_in(directory)
        #: the patterns of the files that the slave returns
        self.outputs = _lines_of(directory, OUTPUTS_MEMBER)
        self.lists_programs = os.path.exists(os.path.join(directory, PROGRAMS_MEMBER))
        self.runs_calls = os.path.isdir(os.path.join(directory, EXECUTOR_DIRECTORY))

    def check_large_files(self) -> None:
        """Raise :class:`SlaveError` unless each large file has its listed content."""
        for file in self.large_files:
            path = os.path.join(self.directory, file.name)
            large_files.check(path, file, self._large_file_store)

    def _make_main_spec(self) -> _MainSpec:
        # A child that `multiprocessing` spawns imports the main module again, and learns only this
        # name.  So the name encodes the slave's path, from which child.py loads the slave.
        name = "pyboinc.slave.child." + os.fsencode(f"{self.directory}//{self.slave}").hex()
        main = _MainSpec(name, _CachingLoader(name, self.path), origin=self.path)
        main.has_location = True
        # The slave may be importable as both "slave" and "package.slave".  Its relative imports
        # need the package, so take the longer name.
        aliases = [alias for alias, spec in self.specs.items() if spec.origin == self.path]
        package, _, _ = max(aliases, key=len, default="").rpartition(".")
        main.parent = package or None
        return main

    def prepare(self) -> None:
        """Compile all modules in advance.  Errors are ignored here and raised again on import."""
        for name, spec in self.specs.items():
            try:
                if isinstance(spec.loader, _CachingLoader):
                    spec.loader.get_code(name)
            except _COMPILE_ERRORS:
                pass

    def install(self) -> None:
        """Set this process up for the program, without running any user code."""
        self.main.__dict__.update(__file__=self.path, __builtins__=builtins, __cached__=None)
        self.main.__spec__ = self._main_spec
        self.main.__package__ = self._main_spec.parent  # for the slave's relative imports
        try:
            self._compile_slave()
        except _COMPILE_ERRORS:
            pass  # execute() raises it again
        sys.modules["__main__"] = self.main
        sys.argv[:] = [self.path]
        sys.path[:0] = self._import_path  # for libraries that start processes in their own way
        sys.meta_path.insert(0, self)

    def uninstall(self) -> None:
        """Undo :meth:`install`, for another program in the same process."""
        for directory in self._import_path:
            sys.path.remove(directory)
        sys.meta_path.remove(self)

    def execute(self) -> None:
        """Run the slave as ``__main__``; its exceptions propagate."""
        self.add_implicit_imports(self.main.__dict__)
        exec(self._compile_slave(), self.main.__dict__)

    def add_implicit_imports(self, namespace: dict[str, Any]) -> None:
        """Put PyBOINC's functions and ``app_types`` into *namespace*, if the slave omits imports.

        PyBOINC implements a design that the BOINC project published.  That design shows a slave
        that uses these names without any import statement, so such a slave must work.
        """
        self._compile_slave()
        if self._omits_imports:
            namespace.update((name, getattr(pyboinc, name)) for name in _SLAVE_API)
            if "app_types" in self.specs:
                exec("from app_types import *", namespace)

    def _compile_slave(self) -> CodeType:
        if self.code is None:
            self.code = compile_file(self.path)
            self._omits_imports = "pyboinc" not in names_in(self.code)
        return self.code

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return self._main_spec if name == self._main_spec.name else self.specs.get(name)


def _raise(error: OSError) -> None:
    """Raise *error*; by default ``os.walk`` silently skips a directory that it cannot list."""
    raise error


def _find_modules(directory: str, package: Sequence[str] = ()) -> Iterator[tuple[str, ModuleSpec]]:
    """Yield (name, spec) for each module under *directory*, with *package* as the name's prefix."""
    for parent, subdirectories, files in os.walk(directory, onerror=_raise):
        subdirectories[:] = [name for name in subdirectories if name.isidentifier()]
        relative = os.path.relpath(parent, directory)
        packages = list(package) if relative == os.curdir else [*package, *relative.split(os.sep)]
        for file in files:
            stem, extension = os.path.splitext(file)
            is_package = stem == "__init__"
            name = ".".join(packages if is_package else [*packages, stem])
            if extension == ".py" and stem.isidentifier() and name:
                path = os.path.join(parent, file)
                spec = ModuleSpec(name, _CachingLoader(name, path), origin=path)
                spec.has_location = True
                if is_package:
                    spec.submodule_search_locations = [parent]
                yield name, spec


def _find_modules_of_package(directory: str) -> Iterator[tuple[str, ModuleSpec]]:
    """Yield (qualified name, spec) for each module, if *directory* was originally a package.

    If the package was ``physics.sim``, then ``import physics.sim.model`` also needs the parent
    ``physics``.  Unless that is installed, an empty package is provided for it.
    """
    try:
        package = read_bytes(os.path.join(directory, PACKAGE_FILE)).decode().split(".")
    except FileNotFoundError:
        return
    for depth in range(1, len(package) + 1):
        name = ".".join(package[:depth])
        is_innermost = depth == len(package)
        if is_innermost or not _is_installed(name):
            spec = ModuleSpec(name, None, is_package=True)
            spec.submodule_search_locations = [directory] if is_innermost else []
            yield name, spec
    yield from _find_modules(directory, package)


def _library_directories(directory: str) -> list[str]:
    """Return the subdirectories of *directory* from which the slave also imports modules."""
    names = _lines_of(directory, SEARCH_PATH_FILE)
    paths = (os.path.join(directory, *name.rstrip("/").split("/")) for name in names)
    return list(filter(os.path.isdir, paths))  # one from which it imports nothing is not sent


def _lines_of(directory: str, member: str) -> list[str]:
    """Return the lines of an optional *member* of the archive that is unpacked in *directory*."""
    try:
        return read_bytes(os.path.join(directory, member)).decode().split("\n")
    except FileNotFoundError:
        return []


def _is_installed(name: str) -> bool:
    from importlib.util import find_spec

    try:
        return find_spec(name) is not None
    except ImportError:
        return False


def _data_files(directory: str, slave_path: str, specs: dict[str, ModuleSpec]) -> list[str]:
    """Return the paths of the data files in *directory*, relative to it, sorted.

    These are all files other than modules, plus any module whose file name appears in the source
    code, because the program may run that file as a subprocess.
    """
    module_paths = {spec.origin for spec in specs.values()} | {slave_path}
    paths = []
    for parent, subdirectories, files in os.walk(directory, onerror=_raise):
        subdirectories[:] = set(subdirectories) - {"__pycache__", EXECUTOR_DIRECTORY}
        names = set(files) - _GENERATED_MEMBERS
        paths += [os.path.join(parent, name) for name in names]
    sources = [read_bytes(path) for path in paths if path in module_paths]

    def is_data(path: str) -> bool:
        if path not in module_paths:
            return True
        file_name = os.path.basename(path).encode()
        return path != slave_path and any(file_name in source for source in sources)

    return sorted(os.path.relpath(path, directory) for path in paths if is_data(path))


def place_data(program: SlaveProgram, directory: str) -> dict[str, str]:
    """Put the data files of *program* into *directory*, the working directory of a slave.

    For the slave ``a/b/s.py``, the file ``a/b/x`` is also placed as ``b/x`` and ``x``.  Existing
    files are kept.  Small files and the archive's files that match ``outputs`` are copied, and the
    slave may modify them; the others are links to read-only files that jobs share.  Raises
    ``OSError`` if the disk is full.

    Return the paths of the files in *directory*, each with that of its original.
    """
    program.check_large_files()
    large = {os.path.normpath(file.name) for file in program.large_files}
    placed: dict[str, str] = {}
    slave_directories = program.slave.split("/")[:-1]
    for depth in range(len(slave_directories) + 1):
        base = os.path.join(os.curdir, *slave_directories[:depth])
        for name in program.data_files:
            relative = os.path.relpath(name, base) if depth else name
            if not relative.startswith(os.pardir + os.sep):
                source = os.path.join(program.directory, name)
                target = os.path.join(directory, relative)
                is_large = os.path.normpath(name) in large
                is_output = not is_large and _matches(relative, program.outputs)
                # A client counts each hard link towards the job's disk, so there is only one.
                first = os.path.join(directory, name)
                origin = first if is_large and os.path.exists(first) else source
                copy_or_link(origin, target, bool(program.outputs), is_output)
                placed.setdefault(target, source)
    return placed


def _matches(name: str, outputs: Sequence[str]) -> bool:
    if not outputs:  # most slaves need not wait for the import
        return False
    from pyboinc.slave.output_files import is_declared

    return is_declared(name.replace(os.sep, "/"), outputs)


def compile_file(path: str) -> CodeType:
    return compile(read_source(path), path, "exec", dont_inherit=True)


def names_in(code: CodeType) -> set[str]:
    """Return the global, attribute and import names used by *code* and its nested functions."""
    names = set(code.co_names)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names |= names_in(constant)
    return names
