"""Copies a user's program and its data, so that simulated runs leave the originals untouched.

A file in the parent or the current directory is available only if the program's source or arguments
name it.  A program that needs more gets a copy of its whole project (``copied_project.py``).
"""

from __future__ import annotations

import ast
import os
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

from pyboinc.errors import ConfigurationError, PyboincError
from pyboinc.jobs.jobdir.ownership import OUTCOME_DIRECTORIES, known_batches, names_of_outcomes
from pyboinc.jobs.jobdir.paths import CHECKPOINT_FILE, STATE_DIRECTORY
from pyboinc.shipping.analysis.data_files import DataFiles
from pyboinc.shipping.analysis.module_search import package_name_at
from pyboinc.shipping.analysis.program_modules import ProgramModules
from pyboinc.utils.introspection.user_code import is_shared_folder

_NEVER_COPIED = frozenset(
    {STATE_DIRECTORY, CHECKPOINT_FILE, ".git", ".tox", ".venv", "__pycache__", "node_modules"}
)

NameFilter = Callable[[str, Sequence[str]], list[str]]
"""Gets a directory and the names in it, and returns those to leave out."""


@dataclass(frozen=True)
class WorkingCopy:
    """A copy in *root*, where *place* is the relative path of the program's *original* directory.

    A copy of a project has every directory at its absolute path below *root*, and the program runs
    in *working_place*.  Otherwise it runs in its own directory.
    """

    root: Path
    original: Path
    place: Path
    working_place: Path | None = None

    @property
    def has_project(self) -> bool:
        return self.working_place is not None

    @property
    def directory(self) -> Path:
        return self.root / self.place

    @property
    def working_directory(self) -> Path:
        return self.root / (self.working_place or self.place)

    @property
    def top(self) -> Path:
        """The directory below which the program's files are compared."""
        return self.root if self.has_project else self.directory.parent

    def as_original(self, text: str) -> str:
        """Return *text* with paths into this copy changed to the user's own."""
        if self.has_project:
            return text.replace(str(self.root), "")
        return text.replace(str(self.directory), str(self.original))


@dataclass(frozen=True)
class MasterProgram:
    """The program to simulate, with its own *arguments* and the PyBOINC *flags* to run it with.

    For example::

        program = MasterProgram(Path("app_master.py").absolute(), ("--size=4",), ("--quorum=2",))
        program.copy_directory(scratch / "copy")
    """

    path: Path
    arguments: tuple[str, ...] = ()
    flags: tuple[str, ...] = ()

    def modules_to_preload(self) -> list[str]:
        """Return the installed modules that the program imports at its start."""
        try:
            return ProgramModules(self.path.parent, self.path.name).preload
        except PyboincError:
            return []  # running the program reports the error

    def files(self) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the path and ``stat`` result of each file to copy from the program's directory."""
        return files_in(self.path.parent, names_not_copied)

    def size(self) -> int:
        """Return the total size of :meth:`files` in bytes."""
        return sum(status.st_size for _, status in self.files())

    def copy_with_dependencies(self, target: Path) -> WorkingCopy:
        """Copy the program's directory into *target*.

        Also copies the data files that the program names in the parent directory, and the
        ``__init__.py`` of each enclosing package.  For the directory of the package ``lab.fits``,
        the copy is ``lab/fits``, with ``lab/__init__.py`` beside it.
        """
        directory = self.path.parent.resolve()
        # Strip the directory's own name before splitting: it may contain dots, as in study-1.2.
        packages = package_name_at(directory).removesuffix(directory.name).split(".")[:-1]
        parent = target.joinpath(*packages)
        self.copy_directory(parent / directory.name)
        _add_files(_data_in_parent_directory(self.path), parent)
        for package, copy in zip(
            directory.parents[: len(packages)], (parent, *parent.parents), strict=False
        ):
            shutil.copy2(package / "__init__.py", copy)
        return WorkingCopy(target, self.path.parent, Path(*packages, directory.name))

    def copy_directory(self, target: Path) -> None:
        """Copy the program's directory to *target*, excluding PyBOINC's own files."""
        copy_users_directory(self.path.parent, target, names_not_copied)
        _add_files(_data_in_current_directory(self.path, self.arguments), target)


def files_in(directory: Path, left_out: NameFilter) -> Iterator[tuple[str, os.stat_result]]:
    """Yield the path and ``stat`` result of each file that a copy of *directory* would have."""
    for parent, subdirectories, names in os.walk(directory):
        not_copied = left_out(parent, [*subdirectories, *names])
        subdirectories[:] = [name for name in subdirectories if name not in not_copied]
        for name in names:
            if name not in not_copied:
                path = os.path.join(parent, name)
                yield path, os.stat(path)


def copy_users_directory(directory: Path, target: Path, left_out: NameFilter) -> None:
    """The copy is writable even if the original is read-only, as a CI checkout may be."""
    copy_tree(directory, target, shutil.copy2, left_out)
    for path in chain([target], target.rglob("*")):
        if not path.is_symlink():
            owner_access = 0o700 if path.is_dir() else 0o600
            path.chmod(path.stat().st_mode | owner_access)
    _redirect_links(directory, target)


def _add_files(files: Mapping[str, Path], target: Path) -> None:
    """Copy *files*, which maps destination names to source paths, into *target*."""
    for name, file in files.items():
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(file, target / name)


def copy_tree(
    directory: Path,
    target: Path,
    copy_file: Callable[[str, str], object],
    left_out: NameFilter | None = None,
) -> None:
    """Copy *directory* to *target*; by default, skip files made by PyBOINC, Python or git."""
    ignore = left_out or names_not_copied
    try:
        shutil.copytree(directory, target, symlinks=True, ignore=ignore, copy_function=copy_file)
    except (OSError, shutil.Error) as error:
        raise ConfigurationError(
            f"{directory} cannot be copied to {target} to run the program there: "
            f"{error}; fix that, or set TMPDIR to a directory with more free space"
        ) from None


def _redirect_links(original: Path, copy: Path) -> None:
    """Retarget the symlinks in *copy*: links into *original* now point into *copy*.

    Other links become absolute, so that they still reach their targets from the new place.
    """
    root = os.path.realpath(original)
    for link in [path for path in copy.rglob("*") if path.is_symlink()]:
        target = os.path.realpath(original / link.relative_to(copy))
        if target.startswith(os.path.join(root, "")):
            target_in_copy = copy / os.path.relpath(target, root)
            target = os.path.relpath(target_in_copy, link.parent)
        link.unlink()
        link.symlink_to(target)


def names_not_copied(directory: str, names: Sequence[str]) -> list[str]:
    """Return the *names* to skip: PyBOINC's, Python's and git's files, sockets, broken links."""
    left_out = _NEVER_COPIED | _find_outcomes(Path(directory))
    paths = {name: Path(directory, name) for name in names}
    return [
        name
        for name, path in paths.items()
        if name in left_out or not (path.is_file() or path.is_dir()) or _has_only_outcomes(path)
    ]


def _find_outcomes(directory: Path) -> set[str]:
    """Return the names of the outcome files in *directory*, if it is a master's new/ or old/."""
    if directory.name not in OUTCOME_DIRECTORIES:
        return set()
    return set(names_of_outcomes(directory, known_batches(directory.parent)))


def _has_only_outcomes(path: Path) -> bool:
    return (
        path.name in OUTCOME_DIRECTORIES
        and path.is_dir()
        and _find_outcomes(path) == set(os.listdir(path))
    )


def _find_data_files(program: Path, start: Path) -> DataFiles:
    """Find the data files named in the program's source, if *start* is its working directory."""
    data = DataFiles(start, [start])
    with suppress(SyntaxError, ValueError):  # running the program reports the error
        data.add_module(ast.parse(program.read_bytes()), program)
    return data


def _data_in_current_directory(program: Path, arguments: Sequence[str]) -> dict[str, Path]:
    """Return the files that the program reads from the current directory, by relative name.

    The names come from its source and its arguments.  This supports the common layout in which
    users run ``python scripts/fit.py`` from the parent of ``scripts`` and ``data``.
    """
    current = Path.cwd()
    original = program.parent.resolve()
    if current == original:
        return {}
    files = {}
    for argument in arguments:
        name = os.path.normpath(argument.rpartition("=")[2])  # also finds --data=NAME
        if not name.startswith((os.sep, os.pardir)) and (current / name).is_file():
            files[name] = current / name
    # A home or temporary directory holds unrelated files whose names could match by chance.
    if not is_shared_folder(str(current)):
        for name, path in _find_data_files(program, current).files_read().items():
            if not path.is_relative_to(original):
                files[name] = path
    return {name: path for name, path in files.items() if not (original / name).exists()}


def _data_in_parent_directory(program: Path) -> dict[str, Path]:
    """Return the files in the parent directory that the program names, such as ``../data.csv``."""
    files = {}
    for name, path in _find_data_files(program, program.parent).files_read_outside().items():
        first_part, _, rest = os.path.normpath(name).partition(os.sep)
        if first_part == os.pardir and rest and not rest.startswith(os.pardir + os.sep):
            files[rest] = path
    return files
