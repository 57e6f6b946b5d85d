"""Finds the path expressions in a program's source, and classifies how each path is used.

Examples are ``open("power.txt")`` and ``np.load(HERE / "tables" / f"{name}.npy")``.  The program is
never executed.  :mod:`pyboinc.app.data_files` matches the resulting paths against the disk.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import chain, islice, product

from pyboinc.app.string_evaluator import (
    ANY_DEPTH,
    LISTING_FUNCTIONS,
    MAX_VALUES,
    MODULE_FOLDER,
    STRING_EXPRESSIONS,
    UNKNOWN,
    StringEvaluator,
)
from pyboinc.app.syntax import (
    called_names,
    keyword_arguments,
    last_name,
    literal_text,
    receiver_of,
    walk_in_order,
)

_COMMAND_FUNCTIONS = frozenset(
    {"system", "popen", "run", "Popen", "call", "check_call", "check_output", "getoutput"}
)
_WRITING_METHODS = frozenset({"write_text", "write_bytes", "touch", "mkdir"})
_WRITING_FUNCTION_PATTERN = re.compile(
    r"save\w*|imsave|imwrite|to_\w+|write_\w+|makedirs|mkdir|\w*FileHandler|basicConfig"
)
#: Keyword names that the writing functions use for their path parameter.
_PATH_PARAMETERS = frozenset({"file", "filename", "fname", "path", "path_or_buf", "excel_writer"})
_EXISTENCE_CHECKS = frozenset({"exists", "lexists", "isfile", "is_file"})
_MOVING_FUNCTIONS = frozenset(
    {"copy", "copy2", "copyfile", "move", "rename", "replace", "remove", "unlink"}
)
#: A mode of ``open``, such as "wb", or of ``tarfile.open``, such as "w:gz".
_FILE_MODE_PATTERN = re.compile(r"[rwxabt+U]{1,4}([:|]\w*)?")
_UPDATING_MODES = frozenset({"r+", "r+b", "rb+", "r+t", "rt+", "+r"})
#: A word of a shell command: the text between quotes, or a run of ordinary characters.
_WORD_PATTERN = re.compile(r"""(?<=")[^"]+(?=")|(?<=')[^']+(?=')|[^\s"'=<>;|&()]+""")
#: Captures the word after ``>``, ``-o`` or ``--output`` in a shell command.
_OUTPUT_FILE_PATTERN = re.compile(r"""(?:>|(?:^|\s)(?:-o|--?out\w*)[\s=])\s*([^\s"'<>;|&()]+)""")

#: Functions and methods that leave a folder or nothing, rather than a file, at their path.
_FUNCTIONS_LEAVING_NO_FILE = frozenset({"mkdir", "makedirs", "remove", "unlink"})
_ANY_TEXT = f"[^{MODULE_FOLDER}{ANY_DEPTH}]*"
#: Matches a path below the program's directory that ends with a suffix or is in a known folder.
_RESULT_FILE_PATTERN = re.compile(
    rf"(?!/|~|\.\./|{UNKNOWN}/)"  # it does not start in another or an unknown folder
    rf"{_ANY_TEXT}\w{_ANY_TEXT}"  # at least one letter is known
    rf"(?:\.\w+|/[^/{ANY_DEPTH}]*{UNKNOWN}[^/{ANY_DEPTH}]*)"  # a suffix, or a computed file name
)
_SHELL_COMMENT_PATTERN = re.compile(r"(^|\s)#.*")
#: A shell variable, or the output of a command that prints a folder: $1, ${OUT}, $(dirname "$0").
_SHELL_VALUE_PATTERN = re.compile(
    r"\$\((?:cd|dirname|pwd|readlink|realpath)\b[^()]*\)|`dirname [^`]*`|\$\{[^}]*\}|\$[\w@*#]\w*"
)


class PathUse(Enum):
    """What a program does with a path."""

    READ = auto()
    #: All files that match a pattern are listed, as by ``glob``.
    LISTED = auto()
    #: The file is written, and need not exist beforehand.
    WRITTEN = auto()
    #: The file is modified, and must exist beforehand.
    UPDATED = auto()
    #: The file's existence is checked.  The same path may also have another use.
    CHECKED = auto()
    #: The file is removed, or a folder is created at the path.
    NO_FILE = auto()


@dataclass
class PathExpression:
    """An expression that may be a path, and how the program uses it."""

    use: PathUse
    #: Each string that the expression can evaluate to.
    values: Sequence[str]
    #: Set by the caller of :func:`paths_in` if the expression matches a file, which makes
    #: :func:`paths_in` skip its subexpressions.
    is_file: bool = False


def paths_in(tree: ast.AST) -> Iterator[PathExpression]:
    """Yield each expression in *tree* that may be a path, followed by its subexpressions."""
    evaluator = StringEvaluator(tree)
    pending: list[ast.AST] = [tree]
    while pending:
        node = pending.pop()
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            continue  # a docstring
        children = list(ast.iter_child_nodes(node))
        use = PathUse.READ
        written = None
        if isinstance(node, ast.Call):
            yield from _paths_in_call(node, evaluator)
            written = path_written(node)
            children = [child for child in _receiver_and_arguments(node) if child is not written]
            if last_name(node.func) in LISTING_FUNCTIONS:
                use = PathUse.LISTED
        if isinstance(node, STRING_EXPRESSIONS) and written is None:
            expression = PathExpression(use, evaluator.evaluate(node))
            yield expression
            if expression.is_file:
                continue
        pending += reversed(children)


def _paths_in_call(call: ast.Call, evaluator: StringEvaluator) -> Iterator[PathExpression]:
    """Yield the paths that *call* checks, removes or writes, and those in a command it runs."""
    name = last_name(call.func)
    operands = _receiver_and_arguments(call)
    written = path_written(call)
    if name in _EXISTENCE_CHECKS and operands:
        yield PathExpression(PathUse.CHECKED, evaluator.evaluate(operands[-1]))
    if name in _FUNCTIONS_LEAVING_NO_FILE and operands:
        yield PathExpression(PathUse.NO_FILE, evaluator.evaluate(written or operands[0]))
    if updated := _path_updated(call):
        yield PathExpression(PathUse.UPDATED, evaluator.evaluate(updated))
    if written:
        yield PathExpression(PathUse.WRITTEN, evaluator.evaluate(written))
    elif name in _COMMAND_FUNCTIONS and call.args:
        yield from _paths_in_command(call.args[0], evaluator)


def _paths_in_command(command: ast.expr, evaluator: StringEvaluator) -> Iterator[PathExpression]:
    """Yield a command's words as paths read, then its ``> x`` and ``-o x`` as paths written."""
    arguments = command.elts if isinstance(command, ast.List | ast.Tuple) else [command]
    choices = [evaluator.evaluate(argument) for argument in arguments]
    words = [word for text in chain(*choices) for word in _WORD_PATTERN.findall(text)]
    yield PathExpression(PathUse.READ, words)
    lines = map(" ".join, islice(product(*choices), MAX_VALUES))
    outputs = [word for line in lines for word in _OUTPUT_FILE_PATTERN.findall(line)]
    yield PathExpression(PathUse.WRITTEN, outputs)


def sys_path_additions(tree: ast.AST) -> Iterator[str]:
    """Yield the folders that the program adds to ``sys.path``, in the order of its source."""
    evaluator = StringEvaluator(tree)
    for node, _ in walk_in_order(tree):
        match node:
            case ast.Call(
                func=ast.Attribute(value=target, attr="insert" | "append"), args=[*_, folder]
            ):
                if ast.unparse(target) in ("sys.path", "path"):
                    yield from evaluator.evaluate(folder)


def results_left_behind(tree: ast.AST) -> list[str]:
    """Return glob patterns for the files that the program writes and never uses otherwise.

    Logs are omitted.  The list is empty if the program runs commands, which may read any file.
    """
    if called_names(tree) & _COMMAND_FUNCTIONS:
        return []
    written: dict[str, None] = {}  # an ordered set
    used_otherwise: set[str] = set()
    for expression in paths_in(tree):
        for value in expression.values:
            path = value.removeprefix(f"{MODULE_FOLDER}/").removeprefix("./")
            if expression.use is not PathUse.WRITTEN:
                used_otherwise.add(path)
            elif _RESULT_FILE_PATTERN.fullmatch(path) and "log" not in path:
                written[path] = None
    return [path.replace(UNKNOWN, "*") for path in written if path not in used_otherwise]


def paths_in_script(text: str) -> Iterator[PathExpression]:
    """Yield each word of a shell script as a path, possibly relative to the script's folder."""
    for line in text.splitlines():
        command = _SHELL_COMMENT_PATTERN.sub("", line)
        for _ in range(2):  # twice, because $(cd "$(dirname "$0")" && pwd) is nested
            command = _SHELL_VALUE_PATTERN.sub(UNKNOWN, command)
        written = set(_OUTPUT_FILE_PATTERN.findall(command))
        for word in {*_WORD_PATTERN.findall(command), *written}:
            path = word.removeprefix(f"{UNKNOWN}/")
            use = PathUse.WRITTEN if word in written else PathUse.READ
            yield PathExpression(use, (path, f"{MODULE_FOLDER}/{path}"))


def optional_paths(tree: ast.AST) -> set[str]:
    """Return the paths of files whose absence may change what the program does.

    These are the files that the program mentions by exact name, lists, checks for existence, or
    uses inside a ``try`` that handles a missing file.
    """
    paths: set[str] = set()
    for expression in paths_in(tree):
        if expression.use is PathUse.READ:
            paths.update(path for path in expression.values if not has_wildcard(path))
        elif expression.use in (PathUse.LISTED, PathUse.CHECKED):
            paths.update(expression.values)
    evaluator = StringEvaluator(tree)
    for call in _calls_allowed_to_miss_a_file(tree):
        for operand in _receiver_and_arguments(call):
            paths.update(evaluator.evaluate(operand))
    return paths


def has_wildcard(path: str) -> bool:
    """Return whether a part of *path* is unknown, so that several files may match it."""
    return UNKNOWN in path or ANY_DEPTH in path


def _calls_allowed_to_miss_a_file(tree: ast.AST) -> Iterator[ast.Call]:
    """Yield the calls inside a ``try`` that catches the error for a missing file."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Try) and any(map(_catches_missing_file, node.handlers)):
            for statement in node.body:
                yield from (call for call in ast.walk(statement) if isinstance(call, ast.Call))


def _catches_missing_file(handler: ast.ExceptHandler) -> bool:
    """Return whether *handler* catches the error for a missing file."""
    names = ast.unparse(handler.type) if handler.type else "OSError"
    return re.search(r"\b(FileNotFoundError|OSError|IOError|Exception)\b", names) is not None


def _receiver_and_arguments(call: ast.Call) -> list[ast.expr]:
    """Return the receiver of *call*, if it is a method call, followed by all arguments."""
    arguments = call.args + [keyword.value for keyword in call.keywords]
    receiver = receiver_of(call)
    return arguments if receiver is None else [receiver, *arguments]


def path_written(call: ast.Call) -> ast.expr | None:
    """Return the path that *call* writes to, as in ``open(path, "w")`` or ``path.touch()``."""
    name = last_name(call.func) or ""
    receiver = receiver_of(call)
    if receiver is not None and name in _WRITING_METHODS:
        return receiver
    arguments = call.args + keyword_arguments(call, *_PATH_PARAMETERS)
    if not arguments:
        return None
    first_argument = arguments[0]
    if _WRITING_FUNCTION_PATTERN.fullmatch(name):
        return first_argument
    if name in _MOVING_FUNCTIONS and last_name(receiver) in ("os", "shutil"):
        return call.args[-1] if call.args else first_argument
    for argument in keyword_arguments(call, "mode") + call.args[:2]:
        mode = literal_text(argument)
        if _FILE_MODE_PATTERN.fullmatch(mode) and mode[0] in "wxa":
            # The mode comes first in path.open("w"), and second in open(path, "w").
            return receiver if argument is first_argument else first_argument
    return None


def _path_updated(call: ast.Call) -> ast.expr | None:
    """Return the path of a file that *call* reads and changes, as in ``open(path, "r+")``."""
    arguments = call.args + keyword_arguments(call, "mode")
    for position, argument in enumerate(arguments):
        if literal_text(argument) in _UPDATING_MODES:
            return receiver_of(call) if position == 0 else arguments[0]
    return None
