"""Recognises masters, the user's programs that submit jobs, by the functions that they call."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

from pyboinc.app.job_files import read_inside
from pyboinc.app.syntax import called_names, parse
from pyboinc.errors import ConfigurationError

MASTER_FUNCTIONS = frozenset({"pyboinc_master", "pyboinc_call"})


def is_master(root: Path, path: Path) -> bool:
    """Return whether the file *path* in the job directory *root* is a master."""
    return _tree_of_master(root, path) is not None


def masters_in(root: Path) -> Iterator[tuple[Path, ast.Module]]:
    """Yield each master directly in *root*, with its syntax tree."""
    for path in sorted(root.glob("*.py")):
        if tree := _tree_of_master(root, path):
            yield path, tree


def _tree_of_master(root: Path, path: Path) -> ast.Module | None:
    if path.suffix != ".py":
        return None
    try:
        source = read_inside(root, path)
        if any(name.encode() in source for name in MASTER_FUNCTIONS):
            tree = parse(source, path)
            return None if MASTER_FUNCTIONS.isdisjoint(called_names(tree)) else tree
    except ConfigurationError:
        pass  # the error is reported if the file is needed
    return None
