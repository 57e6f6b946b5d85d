"""Finds the data files that a slave's source code refers to, so that they can be sent with it.

The slave is the program that runs on hosts; the master is the program that submits its jobs.
:mod:`pyboinc.app.path_expressions` extracts path strings from the source, with placeholders for the
parts that are only known at run time.  This module matches those strings against the disk, and
excludes the files that the program writes.
"""

from __future__ import annotations

import ast
import os
import posixpath
import re
import stat
from collections.abc import Container, Iterator, Sequence
from itertools import islice, takewhile
from pathlib import Path, PurePosixPath
from unicodedata import normalize

from pyboinc.app.include_patterns import MASTER_FUNCTIONS
from pyboinc.app.path_expressions import (
    PathExpression,
    PathUse,
    has_wildcard,
    paths_in,
    paths_in_script,
)
from pyboinc.app.send_policy import fault_in_name, is_pyboinc_file, is_secret
from pyboinc.app.string_evaluator import ANY_DEPTH, MODULE_FOLDER, UNKNOWN, StringEvaluator
from pyboinc.app.syntax import called_names
from pyboinc.users_files import is_users_file

_READING_USES = frozenset({PathUse.READ, PathUse.LISTED})
_WRITING_USES = frozenset({PathUse.WRITTEN, PathUse.UPDATED})

#: Functions that open a log file and keep it open.
_LOG_FUNCTIONS = frozenset({"basicConfig", "addHandler"})

#: If a program refers to more files outside the job directory, none is checked for changes.
MAX_FILES_COMPARED = 1_000

#: Longer strings are assumed not to be paths.
_MAX_PATH_CHARACTERS = 500

#: Suffixes of files that change merely by being used.
_CHANGING_SUFFIX_PATTERN = re.compile(r"\.(db|sqlite3?|lock|pid)", re.IGNORECASE)


class DataFiles:
    """Collects the data files that modules refer to, keyed by their names as spelt in the source.

    *root* is the job directory.  Relative paths are resolved against each of *starts*, the possible
    working directories of the slave.
    """

    def __init__(self, root: Path, starts: Sequence[Path]) -> None:
        self._root = root
        self._starts = starts
        self._listings: dict[Path, frozenset[str]] = {}
        #: files that are read, inside and outside the job directory
        self._read: dict[str, Path] = {}
        self._read_outside: dict[str, Path] = {}
        #: files outside the job directory that the slave both reads and modifies
        self.updated: set[str] = set()
        #: files that are written, whether before or after being read
        self._written: set[str] = set()
        #: files that count as read only because they match a pattern in the source
        self.found_by_pattern: set[str] = set()

    def add_from_master(self, tree: ast.Module, module: Path) -> None:
        """Record the files that a master writes after submitting its jobs, which slaves don't need.

        Files written earlier may hold parameters for the slaves.  This method modifies *tree*.
        """
        for scope in ast.walk(tree):
            if isinstance(scope, ast.Module | ast.FunctionDef | ast.For | ast.While):
                _remove_statements_before_jobs(scope)
        self.add_from_module(tree, module, written_only=True)

    def add_from_masters_module(self, tree: ast.Module, module: Path) -> None:
        """Record the result files that a module imported by a master writes.

        A file that the slave refers to by its exact name is taken to hold parameters, not results.
        """
        written_before = set(self._written)
        self.add_from_module(tree, module, written_only=True)
        named_by_slave = self._read.keys() - self.found_by_pattern
        self._written -= named_by_slave - written_before

    def add_outputs(self, names: Container[str], tree: ast.Module, module: Path) -> None:
        """Record the files named by the variables and dictionary keys in *names* as written.

        This keeps ``OUTPUT = "sum.txt"`` from counting as data in a module that slaves also import.
        """
        evaluator = StringEvaluator(tree)
        for name, value in _values_by_name(tree):
            if f".{name}" in names:
                expression = PathExpression(PathUse.WRITTEN, evaluator.evaluate(value))
                self._record_files(expression, module.parent)

    def add_from_module(self, tree: ast.Module, module: Path, written_only: bool = False) -> None:
        """Record the files referred to by *module*, whose syntax tree is *tree*."""
        uses = _WRITING_USES if written_only else _READING_USES | _WRITING_USES
        for expression in paths_in(tree):
            if expression.use in uses:
                expression.is_file = self._record_files(expression, module.parent)

    def add_from_script(self, text: str, script: Path) -> None:
        """Record the files named in the *text* of a shell script, which a slave may start."""
        for expression in paths_in_script(text):
            self._record_files(expression, script.parent)

    def _record_files(self, expression: PathExpression, module_folder: Path) -> bool:
        """Record the files that *expression* matches; return whether any is in the job directory.

        *module_folder* is the directory of the module that contains the expression.
        """
        is_listed = expression.use is PathUse.LISTED
        inside: dict[str, Path] = {}
        outside: dict[str, Path] = {}
        for text in expression.values:
            relative = text if is_listed else _without_unknown_start(text)
            if _is_specific(relative, is_listed):
                inside.update(self._find_inside(relative, module_folder))
            if _is_specific(text, is_listed=False):
                matches = self._find_outside(text, module_folder)
                outside.update(islice(matches, MAX_FILES_COMPARED + 1))  # enough to tell "too many"
        if expression.use is PathUse.UPDATED:
            self.updated |= outside.keys()
        elif expression.use is PathUse.WRITTEN:
            self._written |= inside.keys() | outside.keys()
        else:
            self._read_outside.update(outside)
            if any(map(has_wildcard, expression.values)):
                self.found_by_pattern |= inside.keys() - self._read.keys()
            else:
                self.found_by_pattern -= inside.keys()
            self._read.update(inside)
        return bool(inside)

    def files_read(self) -> dict[str, Path]:
        """Return the files inside the job directory that are read but never written."""
        read = {name: self._read[name] for name in sorted(self._read.keys() - self._written)}
        return {name: path for name, path in read.items() if not _is_stdout_or_stderr(path)}

    def files_read_outside(self) -> dict[str, Path]:
        """Return the files outside the job directory that are read but never written."""
        names = sorted(self._read_outside.keys() - self._written)
        return {name: self._read_outside[name] for name in names}

    def _find_outside(self, text: str, module_folder: Path) -> Iterator[tuple[str, Path]]:
        """Yield the name and path of each user file outside the job directory matching *text*."""
        if text.startswith(("/", "~/")):
            yield from self._find_absolute(text)
        elif not has_wildcard(text):
            for path in self._possible_paths(text, module_folder):
                is_outside = not path.is_relative_to(self._root)
                if is_outside and path.is_file() and is_users_file(str(path)):
                    yield os.path.relpath(path, self._root), path

    def _find_absolute(self, text: str) -> Iterator[tuple[str, Path]]:
        """Yield the user's files that match *text*, which begins with ``/`` or ``~/``."""
        parts = PurePosixPath(os.path.normpath(os.path.expanduser(text))).parts
        known_folders = [*takewhile(lambda part: not has_wildcard(part), parts[:-1])]
        folder = Path(*known_folders)
        rest = parts[len(known_folders) :]
        if ANY_DEPTH in text:
            return  # too broad: most matches would not be this program's data
        if any(map(has_wildcard, rest)) and (len(known_folders) < 2 or _is_shared_folder(folder)):
            return  # likewise for a wildcard directly in / or /tmp
        for name, path in self._files_below(folder, os.path.join(folder, ""), rest):
            if is_users_file(str(path)) and not self._is_pyboinc_file(path):
                if text.startswith("~"):
                    name = "~" + name.removeprefix(os.path.expanduser("~"))
                yield name, path

    def _is_pyboinc_file(self, path: Path) -> bool:
        if not path.is_relative_to(self._root):
            return False
        return is_pyboinc_file(path.relative_to(self._root).as_posix())

    def _find_inside(self, text: str, module_folder: Path) -> Iterator[tuple[str, Path]]:
        """Yield the name and path of each file in the job directory that matches *text*."""
        if text.startswith("/"):
            return  # volunteers' computers do not have this path
        for path in self._possible_paths(text, module_folder):
            if path != self._root and path.is_relative_to(self._root):
                yield from self._files_below(self._root, "", path.relative_to(self._root).parts)

    def _possible_paths(self, text: str, module_folder: Path) -> list[Path]:
        """Return the paths that the relative path *text* may resolve to."""
        if MODULE_FOLDER in text:
            relative = text.rpartition(MODULE_FOLDER)[2].lstrip("/")
            return [Path(os.path.normpath(module_folder / relative))]
        return [Path(os.path.normpath(start / text)) for start in self._starts]

    def _files_below(
        self, folder: Path, prefix: str, parts: Sequence[str]
    ) -> Iterator[tuple[str, Path]]:
        """Yield the files below *folder* that match *parts*, with *prefix* before their names."""
        part, rest = parts[0], parts[1:]
        if part == ANY_DEPTH:  # it may stand for no folder at all
            yield from self._files_below(folder, prefix, rest)
        for name_in_source, name_on_disk in self._entries(folder, part):
            name = prefix + name_in_source
            path = folder / name_on_disk
            if part == ANY_DEPTH:
                if path.is_dir() and not path.is_symlink():
                    yield from self._files_below(path, f"{name}/", parts)
            elif rest:
                if path.is_dir():
                    yield from self._files_below(path, f"{name}/", rest)
            elif path.is_file():
                yield name, path

    def _entries(self, folder: Path, part: str) -> Iterator[tuple[str, str]]:
        """Yield each entry of *folder* that matches *part*, as (name in source, name on disk).

        The two names can differ because macOS uses a different Unicode normal form for accents.
        """
        listing = self._listing(folder)
        if part in listing:
            yield part, part
        elif UNKNOWN in part or part == ANY_DEPTH:
            pattern = re.compile(".*".join(map(re.escape, part.split(UNKNOWN))), re.DOTALL)
            for entry in sorted(listing):
                if not entry.startswith(".") and (part == ANY_DEPTH or pattern.fullmatch(entry)):
                    yield entry, entry
        elif not part.isascii():
            for entry in sorted(listing):
                if normalize("NFC", entry) == normalize("NFC", part):
                    yield part, entry

    def _listing(self, folder: Path) -> frozenset[str]:
        if folder not in self._listings:
            try:
                names = frozenset(os.listdir(folder))
            except OSError:  # it does not exist, or can't be read
                names = frozenset()
            self._listings[folder] = names
        return self._listings[folder]


def _values_by_name(tree: ast.Module) -> Iterator[tuple[str, ast.expr]]:
    """Yield (name, value) for each variable assignment and each item of a dictionary literal."""
    for node in ast.walk(tree):
        match node:
            case ast.Assign(targets=[ast.Name(id=name)], value=value):
                yield name, value
            case ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value):
                yield name, value
            case ast.Dict(keys=keys, values=values):
                for key, value in zip(keys, values, strict=True):
                    if isinstance(key, ast.Constant):
                        yield str(key.value), value


def _is_shared_folder(folder: Path) -> bool:
    """Return whether *folder* is shared by all users, like ``/tmp`` (it has the sticky bit)."""
    try:
        return bool(folder.stat().st_mode & stat.S_ISVTX)
    except OSError:
        return False


def _is_stdout_or_stderr(path: Path) -> bool:
    """Return whether this process prints to the file, as in ``python app_master.py > results``."""
    for descriptor in (1, 2):
        try:
            if os.path.samestat(os.fstat(descriptor), path.stat()):
                return True
        except OSError:  # the descriptor is closed, or the file was just removed
            continue
    return False


def _remove_statements_before_jobs(
    scope: ast.Module | ast.FunctionDef | ast.For | ast.While,
) -> None:
    """Remove the statements of *scope* that may write files before its last jobs are submitted.

    Those files may be meant for the slaves.  Log files are not, so logging setup is kept.  In a
    loop, every statement runs before the jobs of the next iteration.
    """
    submitting_indexes = [
        index
        for index, statement in enumerate(scope.body)
        if called_names(statement) & MASTER_FUNCTIONS
    ]
    if not submitting_indexes:
        return
    end = len(scope.body) if isinstance(scope, ast.For | ast.While) else submitting_indexes[-1]
    for index in reversed(range(end)):
        statement = scope.body[index]
        may_write = isinstance(statement, ast.Expr | ast.With | ast.For | ast.If)
        if may_write and called_names(statement).isdisjoint(MASTER_FUNCTIONS | _LOG_FUNCTIONS):
            del scope.body[index]


def _without_unknown_start(text: str) -> str:
    """Strip unknown leading folders, such as ``folder`` in ``os.path.join(folder, "data.csv")``."""
    unknown_folder = f"{UNKNOWN}/"
    while text.startswith(unknown_folder):
        text = text.removeprefix(unknown_folder)
    return text


def _is_specific(text: str, is_listed: bool) -> bool:
    """Return whether *text* is specific enough to name files.

    ``f"data/{name}"`` and ``f"table_{n}.csv"`` are specific.  ``f"{name}.csv"`` could be any file,
    so it only counts if the program lists its matches (*is_listed*) and thus wants all of them.
    """
    if len(text) > _MAX_PATH_CHARACTERS or "\n" in text:
        return False
    path = text.rpartition(MODULE_FOLDER)[2]
    if not has_wildcard(path):
        return bool(path.strip("./ "))
    folder, name = posixpath.split(path)
    if _has_known_letter(folder):
        return True
    if is_listed:
        return _has_known_letter(name)
    stem, extension = posixpath.splitext(name)
    return _has_known_letter(stem) and _has_known_letter(extension)


def _has_known_letter(text: str) -> bool:
    """Return whether *text* consists of more than placeholders and punctuation."""
    return re.search(r"\w", text) is not None


def needs_digest(name: str, path: Path) -> bool:
    """Return whether an archive should record the digest of an outside file, to detect changes.

    Files are skipped if the digest might reveal a secret, if they change merely by being used, or
    if *name* is relative: a slave can't reach an outside file by a relative path.
    """
    if not name.startswith(("/", "~")):
        return False
    is_changing = _CHANGING_SUFFIX_PATTERN.fullmatch(path.suffix) is not None
    return not (is_changing or is_secret(path) or fault_in_name(name))


def may_be_named_by(file: str, text: str) -> bool:
    """Return whether *text*, a possible value of a path expression, may refer to *file*."""
    path = posixpath.normpath(text.rpartition(MODULE_FOLDER)[2]).lstrip("./~")
    if not _is_specific(path, is_listed=True):
        return False
    pattern = re.escape(path).replace(re.escape(UNKNOWN), "[^/]*")
    any_depth = re.escape(ANY_DEPTH)
    pattern = pattern.replace(f"{any_depth}/", "(.*/)?").replace(any_depth, ".*")
    return re.fullmatch(f"(.*/)?{pattern}", file, re.DOTALL) is not None
