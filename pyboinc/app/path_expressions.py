"""Finds the expressions in a program's source that may be paths, and how each path is used.

Examples are ``open("power.txt")`` and ``np.load(HERE / "tables" / f"{name}.npy")``.  The program is
never executed.  Any string counts as a path that is read, unless the call around it says otherwise.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto
from itertools import chain, islice, product
from typing import NamedTuple

from pyboinc.app import shell_paths
from pyboinc.app.file_calls import path_updated, path_written
from pyboinc.app.path_evaluator import LISTING_FUNCTIONS, MAX_VALUES, PathEvaluator
from pyboinc.app.path_patterns import MODULE_DIRECTORY, UNKNOWN
from pyboinc.app.syntax import last_name, operands_of

#: Functions of ``os`` and ``subprocess`` that run a command.
COMMAND_FUNCTIONS = frozenset(
    {"system", "popen", "run", "Popen", "call", "check_call", "check_output", "getoutput"}
)
_READING_PATTERN = re.compile("read|load|open")


class PathUse(Enum):
    """What a program does with a path.  One call may have several uses."""

    READ = auto()
    #: All files that match a pattern are listed, as by ``glob``.
    LISTED = auto()
    #: The file is written, and need not exist beforehand.
    WRITTEN = auto()
    #: The file is modified, and must exist beforehand.
    UPDATED = auto()
    CHECKED_FOR_EXISTENCE = auto()
    REMOVED = auto()
    MADE_DIRECTORY = auto()


class PathExpression(NamedTuple):
    """An expression that may be a path, and how the program uses it."""

    use: PathUse
    #: each path that it may stand for, with placeholders (:mod:`pyboinc.app.path_patterns`)
    patterns: Sequence[str]


def visit_paths(tree: ast.AST, visit: Callable[[PathExpression], bool | None]) -> None:
    """Call *visit* with each expression in *tree* that may be a path, from the outside in.

    If *visit* returns True for a path that is read, its parts are not visited: once
    ``Path("old") / "a.csv"`` is known to be a file, ``"a.csv"`` is not another one.
    """
    evaluator = PathEvaluator(tree)
    pending = [tree]
    while pending:
        node = pending.pop()
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            continue  # a docstring
        use = PathUse.READ
        children = list(ast.iter_child_nodes(node))
        if isinstance(node, ast.Call):
            for expression in _paths_in_call(node, evaluator):
                visit(expression)
            written = path_written(node)
            children = [operand for operand in operands_of(node) if operand is not written]
            if written is not None:
                pending += reversed([*_reading_calls_in(written), *children])
                continue
            if last_name(node.func) in LISTING_FUNCTIONS:
                use = PathUse.LISTED
        if isinstance(node, ast.expr) and visit(PathExpression(use, evaluator.evaluate(node))):
            continue
        pending += reversed(children)


def paths_in(tree: ast.AST) -> list[PathExpression]:
    """Return each expression in *tree* that may be a path, followed by its parts."""
    expressions: list[PathExpression] = []
    visit_paths(tree, expressions.append)
    return expressions


def _reading_calls_in(written: ast.expr) -> Iterator[ast.Call]:
    """Yield the calls that read a file within a written path: ``load("setup.json")["output"]``."""
    for node in ast.walk(written):
        if isinstance(node, ast.Call) and _READING_PATTERN.search(last_name(node.func) or ""):
            yield node


def _paths_in_call(call: ast.Call, evaluator: PathEvaluator) -> Iterator[PathExpression]:
    """Yield the paths that *call* checks or changes, and those in a command that it runs."""
    function, written = last_name(call.func), path_written(call)
    match function, operands_of(call):
        case "exists" | "lexists" | "isfile" | "is_file", [*_, path]:
            yield PathExpression(PathUse.CHECKED_FOR_EXISTENCE, evaluator.evaluate(path))
        case "remove" | "unlink", [receiver, *_]:
            yield PathExpression(PathUse.REMOVED, evaluator.evaluate(written or receiver))
        case "mkdir" | "makedirs", _:
            yield PathExpression(PathUse.MADE_DIRECTORY, evaluator.evaluate(written))
    if updated := path_updated(call):
        yield PathExpression(PathUse.UPDATED, evaluator.evaluate(updated))
    if written:
        yield PathExpression(PathUse.WRITTEN, evaluator.evaluate(written))
    elif function in COMMAND_FUNCTIONS and call.args:
        yield from _paths_in_command(call.args[0], evaluator)


def _paths_in_command(command: ast.expr, evaluator: PathEvaluator) -> Iterator[PathExpression]:
    """Yield a command's words as paths read, then its ``> x`` and ``-o x`` as paths written."""
    arguments = command.elts if isinstance(command, ast.List | ast.Tuple) else [command]
    choices = [evaluator.evaluate(argument) for argument in arguments]
    words = [word for text in chain(*choices) for word in shell_paths.words_in(text)]
    yield PathExpression(PathUse.READ, words)
    lines = map(" ".join, islice(product(*choices), MAX_VALUES))
    outputs = [word for line in lines for word in shell_paths.output_files_in(line)]
    yield PathExpression(PathUse.WRITTEN, outputs)


def paths_in_script(script: str) -> Iterator[PathExpression]:
    """Yield each word of a shell *script* as a path, which may be relative to the script."""
    for command in shell_paths.commands_in(script):
        written = shell_paths.output_files_in(command)
        for word in {*shell_paths.words_in(command), *written}:
            path = word.removeprefix(f"{UNKNOWN}/")
            use = PathUse.WRITTEN if word in written else PathUse.READ
            yield PathExpression(use, (path, f"{MODULE_DIRECTORY}/{path}"))
