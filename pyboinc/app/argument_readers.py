"""Detects from source code whether a slave reads command-line arguments or environment variables.

A slave on a host does not get those of its master.  No error reveals that: it takes the defaults.
"""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Iterable
from pathlib import Path

from pyboinc.app.syntax import literal_text, names_used_by, parse

_ARGUMENT_READER = re.compile(r"argv|docopt|parse_(known_)?(intermixed_)?args")
_VARIABLE_READER = re.compile(rb"\benviron|\bgetenv\b|\benvvar\b")
_PROGRAM_NAME = re.compile(rb"\bargv\[0\]")

_IGNORED_VARIABLE = re.compile(
    r"PATH|HOME|USER|USERNAME|LOGNAME|SHELL|PWD|OLDPWD|HOSTNAME|DISPLAY|TERM|LANG|TE?MP(DIR)?|CI"
    r"|PYTHON.*|(PYBOINC|BOINC|LC|LD|DYLD|XDG|SSH|SLURM|CONDA|VIRTUAL)_.*|.*_(NUM_THREADS|DEVICES)"
)
"""Variables that describe the computer or the run, so that each host has its own."""


def reads_arguments(program: bytes, modules: Iterable[bytes]) -> bool:
    """Return whether a slave reads arguments, in its *program* or in what it uses of *modules*."""
    program_tree = _parse(program)
    module_trees = [_parse(module) for module in modules]
    on_import = [node for tree in module_trees for node in tree.body if _runs_on_import(node)]
    names = names_used_by([program_tree, *on_import], module_trees)
    return any(map(_ARGUMENT_READER.fullmatch, names))


def environment_variables_read(sources: Iterable[bytes]) -> list[str]:
    """Return the variables that are set here, and named by *sources* that read the environment."""
    trees = [_parse(source) for source in sources if _VARIABLE_READER.search(source)]
    literals = {literal_text(node) for tree in trees for node in ast.walk(tree)}
    return sorted(
        name for name in literals & {*os.environ} if not _IGNORED_VARIABLE.fullmatch(name)
    )


def _parse(source: bytes) -> ast.Module:
    """Parse *source* without its uses of ``argv[0]``, which is no argument."""
    return parse(_PROGRAM_NAME.sub(b"name[0]", source), Path("slave"))


def _runs_on_import(statement: ast.stmt) -> bool:
    """Return whether a top-level *statement* is neither a function nor the main program."""
    if isinstance(statement, ast.If):
        return "__name__" not in ast.unparse(statement.test)
    return not isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef)
