"""Unpacks, compiles and runs a slave program with its local modules.

An archive is a zip of the slave program and of the local modules that it imports.
:func:`unpack` makes files of it, once, so that ``__file__``, tracebacks, ``inspect`` and data files
beside a module work as they do at home.  :class:`Program` runs these files.  A process that runs
the same program in many forks of itself compiles it only once.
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
"""The file of an archive with the name of the package that has the slave's modules at home."""

SEARCH_PATH_FILE = ".searched"
"""The file of an archive with the other directories in which modules are searched at home."""

OUTSIDE_FOLDER = ".outside"
"""The folder of an archive with digests of files that the slave uses at home, but no host has."""

PARTS_FOLDER = ".parts"
"""The folder of an archive with everything that calls of a pool need."""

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
"""A slave gets a copy of a data file up to this size; of a larger one it gets a link."""

_ADDED_PERMISSIONS = 0o222 if os.name == "nt" else 0
"""Permissions that shared files get on Windows, which can't remove read-only files."""

_TYPES_MODULE = "app_types"
_READ_ERRORS = (SyntaxError, ValueError, OSError)


class _Loader(SourceFileLoader):
    """Loads a module of the archive; its code may have been compiled before."""

    def __init__(self, name: str, path: str) -> None:
        super().__init__(name, path)
        self.compiled: CodeType | None = None

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the compiled module."""
        if self.compiled is None:
            self.compiled = compile_file(self.path)
        return self.compiled

    def exec_module(self, module: ModuleType) -> None:
        """Run the module, or raise its syntax error."""
        code = self.get_code(module.__name__)
        assert code is not None
        _run_module(module, code)


def _run_module(module: ModuleType, code: CodeType) -> None:
    """Run the *code* of *module*; if that is a master's file, without beginning a master."""
    try:
        exec(code, module.__dict__)
    except (Exception, SystemExit, NoMasterHere) as error:  # whatever a master does first
        if not isinstance(error, NoMasterHere) and "pyboinc_master" not in names_in(code):
            raise
        from pyboinc.slave.masters_file import run_rest

        run_rest(module, code, error)


class _MainSpec(ModuleSpec):
    """The spec of a slave's ``__main__``; *parent* is its package, which its name does not tell."""

    parent: str | None = None


def name_for_children(directory: str, slave: str) -> str:
    """Return the name by which a new interpreter of ``multiprocessing`` imports the program."""
    return "pyboinc.slave.child." + os.fsencode(f"{directory}//{slave}").hex()


class Program:
    """A slave program and its local modules, unpacked in *directory*.

    *slave* is the program's path relative to *directory*.  While the program is installed, Python
    finds its modules through this object, which has their ``specs`` ready.  Raises
    ``OSError`` if *directory* can not be listed.
    """

    def __init__(self, directory: str, slave: str) -> None:
        self.directory = directory
        self.slave = slave
        self.path = os.path.join(directory, *slave.split("/"))
        self.main = ModuleType("__main__")
        self.code: CodeType | None = None
        self.specs = dict(_specs(directory))
        self.specs.update(_specs_in_package(directory))
        search_path = _search_path(directory)
        folders = [os.path.join(directory, *name[:-1].split("/")) for name in search_path]
        for folder in folders:
            self.specs.update(_specs(folder))
        self._import_path = list(dict.fromkeys([os.path.dirname(self.path), directory, *folders]))
        modules = [name for name, spec in self.specs.items() if spec.origin != self.path]
        # With the directories: a master that reads the output finds modules in them, too.
        self.classes = Classes([*modules, *search_path])
        self._main_spec = self._make_main_spec()
        self.data_files = _data_files(self)
        #: whether the program uses pyboinc's functions without importing them
        self.needs_names = False

    def _make_main_spec(self) -> _MainSpec:
        name = name_for_children(self.directory, self.slave)
        main = _MainSpec(name, _Loader(name, self.path), origin=self.path)
        main.has_location = True
        names = [name for name, spec in self.specs.items() if spec.origin == self.path]
        main.parent = max(names, key=len, default="").rpartition(".")[0] or None
        return main

    def prepare(self) -> None:
        """Compile all modules; an error is left for the slave, which shows it."""
        for name, spec in self.specs.items():
            try:
                if isinstance(spec.loader, _Loader):
                    spec.loader.get_code(name)
            except _READ_ERRORS:
                pass

    def install(self) -> None:
        """Prepare this process for the program, without running any code of the user's."""
        self.main.__dict__.update(__file__=self.path, __builtins__=builtins, __cached__=None)
        self.main.__spec__ = self._main_spec
        self.main.__package__ = self._main_spec.parent  # for the slave's relative imports
        try:
            if self.code is None:
                self.code = compile_file(self.path)
                if "pyboinc" not in names_in(self.code):
                    self.needs_names = True
                    _add_slave_functions(self.main.__dict__)
        except _READ_ERRORS:
            pass  # execute() raises it again
        sys.modules["__main__"] = self.main
        sys.argv[:] = [self.path]
        sys.path[:0] = self._import_path  # also for what starts processes in its own way
        sys.meta_path.insert(0, self)

    def uninstall(self) -> None:
        """Undo :meth:`install`, for another program in the same process."""
        for directory in self._import_path:
            sys.path.remove(directory)
        sys.meta_path.remove(self)

    def execute(self) -> None:
        """Run the slave as ``__main__``, and let its exceptions pass."""
        if self.code is None:
            self.code = compile_file(self.path)
        if self.needs_names:
            self._add_types(self.main.__dict__)
        exec(self.code, self.main.__dict__)

    def _add_types(self, namespace: dict[str, Any]) -> None:
        if _TYPES_MODULE in self.specs:
            exec(f"from {_TYPES_MODULE} import *", namespace)

    def add_builtins_for_child(self) -> None:
        """Make the names that the program uses without importing them available in all modules.

        This is for child processes: ``multiprocessing`` imports the program into a module that it
        makes itself.
        """
        if "pyboinc" not in names_in(compile_file(self.path)):
            _add_slave_functions(builtins.__dict__)
            self._add_types(builtins.__dict__)

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the spec of a module of the archive; None for all others (import's protocol)."""
        return self._main_spec if name == self._main_spec.name else self.specs.get(name)


def _add_slave_functions(namespace: dict[str, Any]) -> None:
    """Add pyboinc's functions for a slave that does not import them, as in BOINC's design page."""
    for name in SLAVE_NAMES:
        namespace[name] = getattr(pyboinc, name)


def _raise(error: OSError) -> None:
    """Raise *error*: ``os.walk`` would take a directory that can not be listed for an empty one."""
    raise error


def _specs(directory: str, package: Sequence[str] = ()) -> Iterator[tuple[str, ModuleSpec]]:
    """Yield name and spec of each module in *directory*, which is that of a *package* if given."""
    for folder, folders, files in os.walk(directory, onerror=_raise):
        folders[:] = [name for name in folders if name.isidentifier()]
        relative = os.path.relpath(folder, directory)
        parents = [*package, *([] if relative == os.curdir else relative.split(os.sep))]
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


def _specs_in_package(directory: str) -> Iterator[tuple[str, ModuleSpec]]:
    """Yield the modules of *directory* by their full names, if it is a package at home."""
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
    yield from _specs(directory, package)


def _search_path(directory: str) -> list[str]:
    """Return the folders in *directory* that are searched for modules, too, each with a slash."""
    try:
        return read(os.path.join(directory, SEARCH_PATH_FILE)).decode().split("\n")
    except FileNotFoundError:
        return []


def _is_installed(name: str) -> bool:
    """Say whether this computer has the package *name*."""
    from importlib.util import find_spec

    try:
        return find_spec(name) is not None
    except ImportError:
        return False


def _data_files(program: Program) -> list[str]:
    """Return the paths of the data files of *program*, relative to its directory, sorted.

    These are all files that are no modules, and modules whose file name is in a source: the program
    may start one as another program.
    """
    modules = {spec.origin for spec in program.specs.values()} | {program.path}
    data: list[str] = []
    sources: list[str] = []
    for folder, folders, files in os.walk(program.directory, onerror=_raise):
        folders[:] = [name for name in folders if name not in ("__pycache__", PARTS_FOLDER)]
        for name in {*files} - {PACKAGE_FILE, SEARCH_PATH_FILE}:
            path = os.path.join(folder, name)
            (sources if path in modules else data).append(path)
    texts = [read(path) for path in sources]
    for path in sources:
        file_name = os.path.basename(path).encode()
        if path != program.path and any(file_name in text for text in texts):
            data.append(path)
    return sorted(os.path.relpath(path, program.directory) for path in data)


def place_data(program: Program, directory: str) -> None:
    """Put the data files of *program* into *directory*, the working directory of a slave.

    At home a slave names a file by its path relative to the job directory or to its own folder.
    So here a file can be found by both names.  Files that are there already stay.  Small files are
    copies, which the slave may change; larger ones are links to the read-only files that jobs
    share.  Raises ``OSError`` on a full disk.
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
    """Make the file *target* a copy of *source*, or a link to it, unless it is there."""
    if os.path.exists(target):
        return
    status = os.stat(source)
    temporary = target + ".pyboinc.tmp"
    try:
        os.makedirs(os.path.dirname(target), exist_ok=True)
        _discard(temporary)  # of a slave that was killed here
        if status.st_size > _MAX_COPY_BYTES:
            try:
                os.symlink(source, temporary)
            except OSError:  # Windows allows it only to some users
                pass
        if not os.path.lexists(temporary):
            write(temporary, read(source))
            os.chmod(temporary, status.st_mode | 0o200)
        os.replace(temporary, target)
    except (FileExistsError, NotADirectoryError):
        pass  # the slave has a file where there would be a folder


def compile_file(path: str) -> CodeType:
    return compile(read(path), path, "exec", dont_inherit=True)


def unpack(archive: str | BinaryIO, directory: str) -> None:
    """Unpack the zip *archive* into *directory*, except files that are already there.

    Files are read-only, because jobs share them, and executable if they were at home.  Several
    processes may do this at the same time.  One that is killed leaves a file
    ``.unpacked.PID.tmp`` beside *directory*.  Raises
    :class:`~pyboinc.errors.ConfigurationError` if the archive is no archive.
    """
    import zipfile

    try:
        with zipfile.ZipFile(archive) as members:
            for member in members.infolist():
                if not member.is_dir() and not member.filename.startswith(OUTSIDE_FOLDER + "/"):
                    executable = member.external_attr >> 16 & 0o100
                    mode = 0o555 if executable else 0o444
                    _unpack_file(
                        directory, member.filename, members.read(member), mode | _ADDED_PERMISSIONS
                    )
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
    """Make the file *name* of an archive in *directory*, unless it is there with this content."""
    parts = name.split("/")
    if not all(parts) or {".", ".."} & set(parts) or "\\" in name or "\0" in name:
        raise ValueError(f"a member named {name!r}")
    path = os.path.join(directory, *parts)
    try:
        if read(path) == data:
            if os.stat(path).st_mode & 0o777 != mode:
                os.chmod(path, mode)
            return
    except OSError:
        pass  # not there yet, or not as it should be
    os.makedirs(os.path.dirname(path), exist_ok=True)
    temporary = os.path.join(os.path.dirname(directory), f".unpacked.{os.getpid()}.tmp")
    _discard(temporary)  # read-only, if an earlier process with our number was killed here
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
        pass  # it was not even made, or stays: an earlier error is the one to be shown
