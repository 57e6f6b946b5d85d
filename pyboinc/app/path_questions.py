"""Answers two questions about a slave (a program that runs on hosts) from the paths it mentions.

Which files does it write that nobody will see?  And which files may it have missed?
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

from pyboinc.app.path_evaluator import PathEvaluator
from pyboinc.app.path_expressions import COMMAND_FUNCTIONS, PathUse, paths_in
from pyboinc.app.path_patterns import ANY_DEPTH, MODULE_DIRECTORY, UNKNOWN, has_wildcard
from pyboinc.app.syntax import called_names, operands_of
from pyboinc.slave.files_left import LOG_FILE_NAME


def files_only_written(tree: ast.AST) -> list[str]:
    """Return globs for the result files that the program writes and never uses otherwise.

    The list is empty if the program runs commands, which may read any file.
    """
    if called_names(tree) & COMMAND_FUNCTIONS:
        return []
    written: dict[str, None] = {}  # an ordered set
    used_otherwise: set[str] = set()
    for use, patterns in paths_in(tree):
        for pattern in patterns:
            path = pattern.removeprefix(f"{MODULE_DIRECTORY}/").removeprefix("./")
            if use is not PathUse.WRITTEN:
                used_otherwise.add(path)
            elif _is_result_file(path):
                written[path] = None
    return [path.replace(UNKNOWN, "*") for path in written if path not in used_otherwise]


def _is_result_file(path: str) -> bool:
    """Return whether *path* is recognisably a file below the working directory, and not a log."""
    starts_elsewhere = path.startswith(("/", "~", "../", f"{UNKNOWN}/")) or MODULE_DIRECTORY in path
    if starts_elsewhere or ANY_DEPTH in path or LOG_FILE_NAME.search(path):
        return False
    directory, _, name = path.rpartition("/")
    has_stem_and_suffix = re.search(r"\w.*\.\w+$", path) is not None
    is_in_known_directory = re.search(r"\w", directory) is not None
    return has_stem_and_suffix or (is_in_known_directory and UNKNOWN in name)


def paths_looked_for(tree: ast.AST) -> set[str]:
    """Return patterns for the files whose absence may change what the program does.

    These are the files that the program mentions by exact name, lists, checks for existence, or
    uses inside a ``try`` that handles a missing file.
    """
    paths: set[str] = set()
    for use, patterns in paths_in(tree):
        if use is PathUse.READ:
            paths.update(pattern for pattern in patterns if not has_wildcard(pattern))
        elif use in (PathUse.LISTED, PathUse.CHECKED_FOR_EXISTENCE):
            paths.update(patterns)
    evaluator = PathEvaluator(tree)
    for call in _calls_allowed_to_miss_a_file(tree):
        for operand in operands_of(call):
            paths.update(evaluator.evaluate(operand))
    return paths


def _calls_allowed_to_miss_a_file(tree: ast.AST) -> Iterator[ast.Call]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Try) and any(map(_catches_missing_file, node.handlers)):
            for statement in node.body:
                yield from (call for call in ast.walk(statement) if isinstance(call, ast.Call))


def _catches_missing_file(handler: ast.ExceptHandler) -> bool:
    names = ast.unparse(handler.type) if handler.type else "OSError"
    return re.search(r"\b(FileNotFoundError|OSError|IOError|Exception)\b", names) is not None
