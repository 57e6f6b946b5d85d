"""Finds the data files that a slave's source code refers to, so that they can be sent with it.

The slave is the program that runs on hosts.  A file is its data if a path in the source matches the
file, and if no program writes to it: an output changes with every run, while the slave does not.
"""

from __future__ import annotations

import ast
import os
from collections.abc import Iterable, Sequence, Set
from itertools import islice
from pathlib import Path

from pyboinc.app.file_finder import FileFinder
from pyboinc.app.path_expressions import PathExpression, PathUse, paths_in_script, visit_paths
from pyboinc.app.path_patterns import UNKNOWN, has_wildcard, is_specific

#: If a program refers to more files outside the job directory, none is checked for changes.
MAX_FILES_COMPARED = 1_000


class DataFiles:
    """The files that source code reads and writes, each by its name as spelt in the source.

    *root* is the job directory.  Relative paths may start from any of the *working_directories*.
    """

    def __init__(self, root: Path, working_directories: Sequence[Path]) -> None:
        self._finder = FileFinder(root, working_directories)
        self._read_inside: dict[str, Path] = {}
        self._read_outside: dict[str, Path] = {}
        self._written: set[str] = set()
        #: the files inside the job directory that are read by a path without wildcards
        self.read_by_exact_name: set[str] = set()
        #: the files outside the job directory that are both read and modified
        self.updated_outside: set[str] = set()

    def add_module(self, tree: ast.Module, module: Path) -> None:
        """Record the files that *module*, whose syntax tree is *tree*, reads and writes."""
        visit_paths(tree, lambda expression: self._add(expression, module))

    def add_script(self, text: str, script: Path) -> None:
        """Record the files that a shell *script*, whose content is *text*, reads and writes."""
        for expression in paths_in_script(text):
            self._add(expression, script)

    def add_writes(
        self, expressions: Iterable[PathExpression], module: Path, excluding: Set[str] = frozenset()
    ) -> None:
        """Record only the files that *expressions* of *module* change, *excluding* some names."""
        for expression in expressions:
            if expression.use is PathUse.WRITTEN:
                names = {*self._inside(expression, module), *self._outside(expression, module)}
                self._written |= names - excluding
            elif expression.use is PathUse.UPDATED:
                self.updated_outside.update(self._outside(expression, module))

    def files_read(self) -> dict[str, Path]:
        """Return the files inside the job directory that are read but never written."""
        files = self._never_written(self._read_inside)
        return {name: path for name, path in files.items() if not _is_stdout_or_stderr(path)}

    def files_read_outside(self) -> dict[str, Path]:
        """Return the files outside the job directory that are read but never written."""
        return self._never_written(self._read_outside)

    def has_wildcard_matches(self) -> bool:
        """Return whether any file counts as read only because it matches a wildcard."""
        return not self.read_by_exact_name.issuperset(self._read_inside)

    def _never_written(self, files: dict[str, Path]) -> dict[str, Path]:
        return {name: files[name] for name in sorted(files.keys() - self._written)}

    def _add(self, expression: PathExpression, module: Path) -> bool:
        """Record the files that *expression* uses; return whether it reads any inside."""
        if expression.use not in (PathUse.READ, PathUse.LISTED):
            self.add_writes([expression], module)
            return False
        inside = self._inside(expression, module)
        self._read_inside |= inside
        self._read_outside |= self._outside(expression, module)
        if not any(map(has_wildcard, expression.patterns)):
            self.read_by_exact_name.update(inside)
        return bool(inside)

    def _inside(self, expression: PathExpression, module: Path) -> dict[str, Path]:
        wants_all_matches = expression.use is PathUse.LISTED
        files: dict[str, Path] = {}
        for pattern in expression.patterns:
            # In os.path.join(directory, "data.csv") an unknown directory is usually our own.
            while not wants_all_matches and pattern.startswith(f"{UNKNOWN}/"):
                pattern = pattern.removeprefix(f"{UNKNOWN}/")
            if is_specific(pattern, wants_all_matches):
                files.update(self._finder.inside(pattern, module))
        return files

    def _outside(self, expression: PathExpression, module: Path) -> dict[str, Path]:
        files: dict[str, Path] = {}
        for pattern in filter(is_specific, expression.patterns):
            matches = self._finder.outside(pattern, module)
            files.update(islice(matches, MAX_FILES_COMPARED + 1))  # enough to tell "too many"
        return files


def _is_stdout_or_stderr(path: Path) -> bool:
    """Return whether this process prints to the file, as in ``python app_master.py > results``."""
    for descriptor in (1, 2):
        try:
            if os.path.samestat(os.fstat(descriptor), path.stat()):
                return True
        except OSError:  # the descriptor is closed, or the file was just removed
            continue
    return False
