"""Unpacks, compiles and runs a *slave*, the user's program that computes one job.

An *archive* is a zip of the slave and the local modules that it imports.  :func:`unpack` extracts
it once, so that ``__file__``, tracebacks, ``inspect`` and data files next to a module work as they
do on the author's computer.  :class:`Program` runs the extracted files.  A process that runs the
same program in many forks compiles it only once.  The *master* is the program that submits jobs.
"""

from __future__ import annotations

import builtins
import os
import sys
from importlib.machinery import ModuleSpec, SourceFileLoader
from types import CodeType, ModuleType

import pyboinc
from pyboinc.errors import ConfigurationError, NoMasterHere
from pyboinc.slave import Classes, read, write
from pyboinc.slave.code_names import names_in

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Iterator, Sequence
    from typing import Any, BinaryIO

PACKAGE_FILE = ".package"
"""The archive member that names the package containing the slave on the author's computer."""

SEARCH_PATH_FILE = ".searched"
"""The archive member that lists additional directories to search for modules."""

OUTSIDE_FOLDER = ".outside"
"""The archive folder with digests of files that the slave uses locally but that are not sent."""

PARTS_FOLDER = ".parts"
"""The archive folder with everything that the jobs of an ``Executor`` need."""

SLAVE_NAMES = frozenset(
    [
        "pyboinc_get_input",
        "pyboinc_return_output",
        "pyboinc_fraction_done",
        "pyboinc_save_checkpoint",
        "pyboinc_load_checkpoint",
        "pyboinc_send_trickle_up",
    ]
)
"""The functions that a slave imports from pyboinc."""

_MAX_COPY_BYTES = 1 << 20
"""Data files up to this size are copied into the working directory; larger ones are linked."""

_ADDED_PERMISSIONS = 0o222 if os.name == "nt" else 0
"""Unpacked files are made writable on Windows, which can not delete read-only files."""

_TYPES_MODULE = "app_types"
_READ_ERRORS = (SyntaxError, ValueError, OSError)


class _Loader(SourceFileLoader):
    """Loads a module of the archive, and caches its compiled code."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        self.compiled: CodeType | None = None

    def get_code(self, fullname: str) -> CodeType | None:
        if self.compiled is None:
            self.compiled = compile_file(self.path)
        return self.compiled

    def exec_module(self, module: ModuleType) -> None:
        """Run the module, or raise its syntax error."""
        code = self.get_code(module.__name__)
        assert code is not None
        _run_module(module, code)


def _run_module(module: ModuleType, code: CodeType) -> None:
    """Execute *code* in *module*.  If the module is a master, skip the statements that fail."""
    try:
        exec(code, module.__dict__)
    except (Exception, SystemExit, NoMasterHere) as error:  # a master's set-up may raise anything
        is_master = isinstance(error, NoMasterHere) or "pyboinc_master" in names_in(code)
        if not is_master:
            raise
        from pyboinc.slave.masters_file import run_rest

        run_rest(module, code, error)


class _MainSpec(ModuleSpec):
    """The spec of a slave's ``__main__``, whose *parent* package is not part of its name."""

    parent: str | None = None


def name_for_children(directory: str, slave: str) -> str:
    """Return the module name under which ``multiprocessing`` children import the program."""
    return "pyboinc.slave.child." + os.fsencode(f"{directory}//{slave}").hex()


class Program:
    """A slave program and its local modules, unpacked in *directory*.

    *slave* is the program's path relative to *directory*.  While installed, this object is an
    import finder that serves the modules from ``specs``.  Raises ``OSError`` if *directory* can not
    be listed.
    """

    def __init__(self, directory: str, slave: str) -> None:
        self.directory = directory
        self.slave = slave
        self.path = os.path.join(directory, *slave.split("/"))
        self.main = ModuleType("__main__")
        self.code: CodeType | None = None
        self.specs = dict(_find_modules(directory))
        self.specs.update(_find_modules_of_package(directory))
        search_path = _search_path(directory)
        folders = [os.path.join(directory, *name[:-1].split("/")) for name in search_path]
        for folder in folders:
            self.specs.update(_find_modules(folder))
        import_path = [os.path.dirname(self.path), directory, *folders]
        self._import_path = list(dict.fromkeys(import_path))  # without duplicates
        modules = [name for name, spec in self.specs.items() if spec.origin != self.path]
        # The search path is included, because the master needs it to decode the output.
        self.classes = Classes([*modules, *search_path])
        self._main_spec = self._make_main_spec()
        self.data_files = _data_files(self)
        self._omits_imports = False  # it uses pyboinc's functions without importing them

    def _make_main_spec(self) -> _MainSpec:
        name = name_for_children(self.directory, self.slave)
        main = _MainSpec(name, _Loader(name, self.path), origin=self.path)
        main.has_location = True
        # The slave's file may be importable under several names; the longest has its package.
        aliases = [alias for alias, spec in self.specs.items() if spec.origin == self.path]
        package, _, _ = max(aliases, key=len, default="").rpartition(".")
        main.parent = package or None
        return main

    def prepare(self) -> None:
        """Compile all modules in advance.  Errors are ignored here and raised again on import."""
        for name, spec in self.specs.items():
            try:
                if isinstance(spec.loader, _Loader):
                    spec.loader.get_code(name)
            except _READ_ERRORS:
                pass

    def install(self) -> None:
        """Prepare this process for the program, without running any user code."""
        self.main.__dict__.update(__file__=self.path, __builtins__=builtins, __cached__=None)
        self.main.__spec__ = self._main_spec
        self.main.__package__ = self._main_spec.parent  # for the slave's relative imports
        try:
            if self.code is None:
                self.code = compile_file(self.path)
                if "pyboinc" not in names_in(self.code):
                    self._omits_imports = True
                    _add_slave_functions(self.main.__dict__)
        except _READ_ERRORS:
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
        if self.code is None:
            self.code = compile_file(self.path)
        if self._omits_imports:
            self._add_types(self.main.__dict__)
        exec(self.code, self.main.__dict__)

    def _add_types(self, namespace: dict[str, Any]) -> None:
        if _TYPES_MODULE in self.specs:
            exec(f"from {_TYPES_MODULE} import *", namespace)

    def add_builtins_for_child(self) -> None:
        """Put the names that the program uses without importing them into ``builtins``.

        A ``multiprocessing`` child needs this, because it creates the program's module itself.
        """
        if "pyboinc" not in names_in(compile_file(self.path)):
            _add_slave_functions(builtins.__dict__)
            self._add_types(builtins.__dict__)

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the spec of a module in the archive, or None (the import finder protocol)."""
        return self._main_spec if name == self._main_spec.name else self.specs.get(name)


def _add_slave_functions(namespace: dict[str, Any]) -> None:
    """Add pyboinc's functions for a slave that does not import them, as in BOINC's design page."""
    for name in SLAVE_NAMES:
        namespace[name] = getattr(pyboinc, name)


def _raise(error: OSError) -> None:
    """Raise *error*; by default ``os.walk`` silently skips a directory that it can not list."""
    raise error


def _find_modules(directory: str, package: Sequence[str] = ()) -> Iterator[tuple[str, ModuleSpec]]:
    """Yield (name, spec) for each module under *directory*, with *package* as the name's prefix."""
    for folder, subfolders, files in os.walk(directory, onerror=_raise):
        subfolders[:] = [name for name in subfolders if name.isidentifier()]
        relative = os.path.relpath(folder, directory)
        parents = list(package) if relative == os.curdir else [*package, *relative.split(os.sep)]
        for file in files:
            stem, extension = os.path.splitext(file)
            is_package = stem == "__init__"
            name = ".".join(parents if is_package else [*parents, stem])
            if extension == ".py" and stem.isidentifier() and name:
                path = os.path.join(folder, file)
                spec = ModuleSpec(name, _Loader(name, path), origin=path)
                spec.has_location = True
                if is_package:
                    spec.submodule_search_locations = [folder]
                yield name, spec


def _find_modules_of_package(directory: str) -> Iterator[tuple[str, ModuleSpec]]:
    """Yield (qualified name, spec) for each module, if *directory* was originally a package."""
    try:
        package = read(os.path.join(directory, PACKAGE_FILE)).decode().split(".")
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


def _search_path(directory: str) -> list[str]:
    """Return the additional module folders in *directory*, each with a trailing slash."""
    try:
        return read(os.path.join(directory, SEARCH_PATH_FILE)).decode().split("\n")
    except FileNotFoundError:
        return []


def _is_installed(name: str) -> bool:
    """Return whether the package *name* is installed."""
    from importlib.util import find_spec

    try:
        return find_spec(name) is not None
    except ImportError:
        return False


def _data_files(program: Program) -> list[str]:
    """Return the paths of the data files of *program*, relative to its directory, sorted.

    These are all files other than modules, plus any module whose file name appears in the source
    code, because the program may run that file as a subprocess.
    """
    module_paths = {spec.origin for spec in program.specs.values()} | {program.path}
    paths = []
    for folder, subfolders, files in os.walk(program.directory, onerror=_raise):
        subfolders[:] = [name for name in subfolders if name not in ("__pycache__", PARTS_FOLDER)]
        for name in files:
            if name not in (PACKAGE_FILE, SEARCH_PATH_FILE):
                paths.append(os.path.join(folder, name))
    sources = [read(path) for path in paths if path in module_paths]

    def is_data(path: str) -> bool:
        if path not in module_paths:
            return True
        file_name = os.path.basename(path).encode()
        return path != program.path and any(file_name in source for source in sources)

    return sorted(os.path.relpath(path, program.directory) for path in paths if is_data(path))


def place_data(program: Program, directory: str) -> None:
    """Put the data files of *program* into *directory*, the working directory of a slave.

    A slave may refer to a file relative to the archive's root or to the slave's own folder, so the
    file is placed under both names.  Existing files are kept.  Small files are copied, and the
    slave may modify them; larger ones are links to read-only files that jobs share.  Raises
    ``OSError`` if the disk is full.
    """
    parents = [""]
    for folder in program.slave.split("/")[:-1]:
        parents.append(os.path.join(parents[-1], folder))
    for parent in parents:
        for name in program.data_files:
            relative = os.path.relpath(name, parent) if parent else name
            if not relative.startswith(os.pardir):
                source = os.path.join(program.directory, name)
                copy_or_link(source, os.path.join(directory, relative))


def copy_or_link(source: str, target: str) -> None:
    """Copy a small *source* to *target*, or link a large one, unless *target* exists."""
    if os.path.exists(target):
        return
    status = os.stat(source)
    temporary = target + ".pyboinc.tmp"
    try:
        os.makedirs(os.path.dirname(target), exist_ok=True)
        _discard(temporary)  # left over if an earlier slave was killed at this point
        if status.st_size > _MAX_COPY_BYTES:
            try:
                os.symlink(source, temporary)
            except OSError:  # on Windows, only some users may create symlinks
                pass
        if not os.path.lexists(temporary):
            write(temporary, read(source))
            os.chmod(temporary, status.st_mode | 0o200)
        os.replace(temporary, target)
    except (FileExistsError, NotADirectoryError):
        pass  # the slave created a file in the place of a parent directory


def compile_file(path: str) -> CodeType:
    return compile(read(path), path, "exec", dont_inherit=True)


def unpack(archive: str | BinaryIO, directory: str) -> None:
    """Extract the zip *archive* into *directory*, skipping files that are already up to date.

    Files are read-only, because jobs share them, and keep their executable bit.  Several processes
    may unpack concurrently.  A killed process may leave ``.unpacked.PID.tmp`` next to *directory*.
    Raises :class:`~pyboinc.errors.ConfigurationError` if the archive can not be extracted.
    """
    import zipfile

    try:
        with zipfile.ZipFile(archive) as zip_file:
            for member in zip_file.infolist():
                if member.is_dir() or member.filename.startswith(OUTSIDE_FOLDER + "/"):
                    continue
                original_mode = member.external_attr >> 16
                is_executable = original_mode & 0o100
                mode = (0o555 if is_executable else 0o444) | _ADDED_PERMISSIONS
                _unpack_file(directory, member.filename, zip_file.read(member), mode)
    except OSError as error:
        raise ConfigurationError(
            f"the slave's archive {archive} can not be used: {error}; mend that and run it again"
        ) from error
    except (zipfile.BadZipFile, ValueError) as error:
        raise ConfigurationError(
            f"the slave's archive {archive} can not be used: {error}; remove it, and run the same "
            "command: it will be packed anew"
        ) from error


def _unpack_file(directory: str, name: str, data: bytes, mode: int) -> None:
    """Write the member *name* atomically into *directory*, unless it already has this content."""
    parts = name.split("/")
    if any(part in ("", ".", "..") for part in parts) or "\\" in name or "\0" in name:
        raise ValueError(f"a member named {name!r}")
    path = os.path.join(directory, *parts)
    try:
        if read(path) == data:
            if os.stat(path).st_mode & 0o777 != mode:
                os.chmod(path, mode)
            return
    except OSError:
        pass  # missing or unreadable: write it
    os.makedirs(os.path.dirname(path), exist_ok=True)
    temporary = os.path.join(os.path.dirname(directory), f".unpacked.{os.getpid()}.tmp")
    _discard(temporary)  # a killed process with the same pid may have left a read-only file
    try:
        write(temporary, data)
        os.chmod(temporary, mode)
        os.replace(temporary, path)
    except OSError:
        _discard(temporary)
        raise


def _discard(path: str) -> None:
    try:
        os.unlink(path)
    except OSError:
        pass  # best effort; this must not mask an earlier error
