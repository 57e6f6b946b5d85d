"""Finds the paths in a program's text, and what the program does with each.

``open("power.txt")`` has one, and so has ``np.load(HERE / "tables" / f"{name}.npy")``.  The program
is not run.  :mod:`pyboinc.app.data_files` finds out which of these files exist.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterable, Iterator, Set
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property, partial
from itertools import islice, product

from pyboinc.app.string_evaluator import (
    ANY_DEPTH,
    LISTING_FUNCTIONS,
    MAX_TEXTS,
    MODULE_FOLDER,
    TEXT_EXPRESSIONS,
    UNKNOWN,
    StringEvaluator,
)
from pyboinc.app.syntax import called_names, last_name, literal_text

_COMMAND_FUNCTIONS = frozenset(
    {"system", "popen", "run", "Popen", "call", "check_call", "check_output", "getoutput"}
)
_WRITING_METHODS = frozenset({"write_text", "write_bytes", "touch", "mkdir"})
_WRITING_FUNCTION = re.compile(
    r"save\w*|imsave|imwrite|to_\w+|write_\w+|makedirs|mkdir|\w*FileHandler|basicConfig"
)
#: Names of the parameter for the path, in functions that write.
_PATH_PARAMETERS = frozenset({"file", "filename", "fname", "path", "path_or_buf", "excel_writer"})
_SEARCH_PATH_CHANGES = frozenset(
    {"sys.path.insert", "sys.path.append", "path.insert", "path.append"}
)
#: Functions and methods that tell whether a file exists.
_EXISTENCE_CHECKS = frozenset({"exists", "lexists", "isfile", "is_file"})
_MOVING_FUNCTIONS = frozenset(
    {"copy", "copy2", "copyfile", "move", "rename", "replace", "remove", "unlink"}
)
_FILE_MODE = re.compile(r"[rwxabt+U]{1,4}([:|]\w*)?")
_UPDATING_MODES = frozenset({"r+", "r+b", "rb+", "r+t", "rt+", "+r"})
_COMMAND_WORDS = re.compile(r"""(?<=")[^"]+(?=")|(?<=')[^']+(?=')|[^\s"'=<>;|&()]+""")
_OUTPUT_OF_COMMAND = re.compile(r"""(?:>|(?:^|\s)(?:-o|--?out\w*)[\s=])\s*([^\s"'<>;|&()]+)""")

#: After these functions and methods there is a folder or nothing at the path that they got.
_FUNCTIONS_LEAVING_NO_FILE = frozenset({"mkdir", "makedirs", "remove", "unlink"})
_ANY_TEXT = f"[^{MODULE_FOLDER}{ANY_DEPTH}]*"
#: A file below the program's directory that has a suffix, or whose folder is known.
_RESULT_FILE = re.compile(
    rf"(?!/|~|\.\./|{UNKNOWN}/){_ANY_TEXT}\w{_ANY_TEXT}(?:\.\w+|/[^/{ANY_DEPTH}]*{UNKNOWN}[^/{ANY_DEPTH}]*)"
)
_SHELL_COMMENT = re.compile(r"(^|\s)#.*")
_SHELL_VALUE = re.compile(
    r"\$\((?:cd|dirname|pwd|readlink|realpath)\b[^()]*\)|`dirname [^`]*`|\$\{[^}]*\}|\$[\w@*#]\w*"
)


class PathUse(Enum):
    """What a program does with a path."""

    READ = auto()
    #: It lists all files that match a pattern, as ``glob`` does.
    LISTED = auto()
    #: It writes the file, which need not exist before.
    WRITTEN = auto()
    #: It changes the file, which has to exist before.
    UPDATED = auto()
    #: It checks whether the file exists.  The same path may have another use, too.
    CHECKED = auto()
    #: It removes the file, or makes a folder at this path.
    NO_FILE = auto()
    #: It searches the folder for modules.
    SEARCHED_FOR_MODULES = auto()


@dataclass
class PathExpression:
    """An expression that may be a path, and how the program uses it."""

    use: PathUse
    evaluate: Callable[[], Iterable[str]]
    #: The caller of :func:`paths_in` sets this if the expression names a file.  Then the parts of
    #: the expression are skipped.
    is_file: bool = False

    @cached_property
    def texts(self) -> tuple[str, ...]:
        """Each text that the expression can have."""
        return tuple(self.evaluate())


def paths_in(tree: ast.AST) -> Iterator[PathExpression]:
    """Yield each expression of *tree* that may be a path, and then its parts."""
    texts = StringEvaluator(tree)
    pending: list[ast.AST] = [tree]
    while pending:
        node = pending.pop()
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            continue  # a docstring
        parts: Iterable[ast.AST] = ast.iter_child_nodes(node)
        use, written = PathUse.READ, None
        if isinstance(node, ast.Call):
            parts, name, written = (
                _receiver_and_arguments(node),
                last_name(node.func),
                path_written(node),
            )
            for other, path in _special_uses(node):
                yield PathExpression(other, partial(texts.evaluate, path))
            if written is not None:
                yield PathExpression(PathUse.WRITTEN, partial(texts.evaluate, written))
            elif name in _COMMAND_FUNCTIONS and node.args:
                yield PathExpression(PathUse.READ, partial(_words_of_command, texts, node.args[0]))
                yield PathExpression(
                    PathUse.WRITTEN, partial(_outputs_of_command, texts, node.args[0])
                )
            use = PathUse.LISTED if name in LISTING_FUNCTIONS else use
        if isinstance(node, TEXT_EXPRESSIONS) and written is None:
            path_in_text = PathExpression(use, partial(texts.evaluate, node))
            yield path_in_text
            if path_in_text.is_file:
                continue
        if written is not None:
            parts = [part for part in parts if part is not written]
        pending += reversed([*parts])


def _special_uses(call: ast.Call) -> Iterator[tuple[PathUse, ast.expr]]:
    """Yield the paths that *call* neither reads nor writes."""
    name, parts = last_name(call.func), _receiver_and_arguments(call)
    if name in _EXISTENCE_CHECKS:
        yield PathUse.CHECKED, parts[-1]
    if name in _FUNCTIONS_LEAVING_NO_FILE:
        yield PathUse.NO_FILE, path_written(call) or parts[0]
    if (
        name in ("insert", "append")
        and call.args
        and ast.unparse(call.func) in _SEARCH_PATH_CHANGES
    ):
        yield PathUse.SEARCHED_FOR_MODULES, call.args[-1]
    if (updated := _path_updated(call)) is not None:
        yield PathUse.UPDATED, updated


def paths_used(tree: ast.AST, *uses: PathUse) -> Set[str]:
    """Return the paths that the program uses in one of these ways, in the order of its text."""
    texts = (
        text
        for path_in_text in paths_in(tree)
        if path_in_text.use in uses
        for text in path_in_text.texts
    )
    return dict.fromkeys(texts).keys()


def results_left_behind(tree: ast.AST) -> list[str]:
    """Return patterns of the files that the program writes and does not use afterwards.

    Logs are left out, and so are all files if the program starts commands, which may read them.
    """
    if called_names(tree) & _COMMAND_FUNCTIONS:
        return []
    written: dict[str, None] = {}
    used_otherwise: set[str] = set()
    for path_in_text in paths_in(tree):
        texts = [
            text.removeprefix(f"{MODULE_FOLDER}/").removeprefix("./") for text in path_in_text.texts
        ]
        if path_in_text.use is PathUse.WRITTEN:
            written.update(dict.fromkeys(texts))
        else:
            used_otherwise.update(texts)
    return [
        text.replace(UNKNOWN, "*")
        for text in written
        if text not in used_otherwise and _RESULT_FILE.fullmatch(text) and "log" not in text
    ]


def paths_in_script(text: str) -> Iterator[PathExpression]:
    """Yield each word of a shell script, as a path that may begin in the folder of the script."""
    for line in text.splitlines():
        command = _SHELL_COMMENT.sub("", line)
        for _ in range(2):  # twice, because $(cd "$(dirname "$0")" && pwd) is nested
            command = _SHELL_VALUE.sub(UNKNOWN, command)
        written = set(_OUTPUT_OF_COMMAND.findall(command))
        for word in {*_COMMAND_WORDS.findall(command), *written}:
            below = word.removeprefix(f"{UNKNOWN}/")
            use = PathUse.WRITTEN if word in written else PathUse.READ
            yield PathExpression(use, partial(tuple, (below, f"{MODULE_FOLDER}/{below}")))


def optional_paths(tree: ast.AST) -> set[str]:
    """Return the paths of files whose absence may change what the program does.

    The program names such a file, lists it, checks whether it exists, or continues if it can't be
    opened.
    """
    paths: set[str] = set()
    for path_in_text in paths_in(tree):
        if path_in_text.use is PathUse.READ:
            paths.update(
                text for text in path_in_text.texts if not {UNKNOWN, ANY_DEPTH} & set(text)
            )
        elif path_in_text.use in (PathUse.LISTED, PathUse.CHECKED):
            paths.update(path_in_text.texts)
    texts = StringEvaluator(tree)
    for node in ast.walk(tree):
        if isinstance(node, ast.Try) and any(map(_catches_missing_file, node.handlers)):
            calls = [call for part in node.body for call in ast.walk(part)]
            parts = [
                part
                for call in calls
                if isinstance(call, ast.Call)
                for part in _receiver_and_arguments(call)
            ]
            paths.update(text for part in parts for text in texts.evaluate(part))
    return paths


def _catches_missing_file(handler: ast.ExceptHandler) -> bool:
    """Return whether *handler* catches the error for a missing file."""
    names = ast.unparse(handler.type) if handler.type else "OSError"
    return re.search(r"\b(FileNotFoundError|OSError|IOError|Exception)\b", names) is not None


def _receiver_and_arguments(call: ast.Call) -> list[ast.expr]:
    """Return all arguments of *call*, and before them the object if it calls a method."""
    receiver = [call.func.value] if isinstance(call.func, ast.Attribute) else []
    return [*receiver, *call.args, *(keyword.value for keyword in call.keywords)]


def path_written(call: ast.Call) -> ast.expr | None:
    """Return the path that *call* writes to, as in ``open(path, "w")`` or ``path.touch()``."""
    name = last_name(call.func) or ""
    receiver = call.func.value if isinstance(call.func, ast.Attribute) else None
    if receiver is not None and name in _WRITING_METHODS:
        return receiver
    path_arguments = [keyword.value for keyword in call.keywords if keyword.arg in _PATH_PARAMETERS]
    first = next(iter([*call.args, *path_arguments]), None)
    if first is None or _WRITING_FUNCTION.fullmatch(name):
        return first
    if name in _MOVING_FUNCTIONS and last_name(receiver) in ("os", "shutil"):
        return call.args[-1]
    mode_arguments = [keyword.value for keyword in call.keywords if keyword.arg == "mode"]
    for mode in [*mode_arguments, *call.args[:2]]:
        text = literal_text(mode)
        if _FILE_MODE.fullmatch(text) and text[0] in "wxa":
            return receiver if mode is first else first
    return None


def _path_updated(call: ast.Call) -> ast.expr | None:
    """Return the path of a file that *call* reads and changes, as in ``open(path, "r+")``."""
    arguments = [*call.args, *(keyword.value for keyword in call.keywords if keyword.arg == "mode")]
    modes = [node for node in arguments if literal_text(node) in _UPDATING_MODES]
    if modes and modes[0] is arguments[0]:
        return call.func.value if isinstance(call.func, ast.Attribute) else None
    return arguments[0] if modes else None


def _words_of_command(texts: StringEvaluator, command: ast.expr) -> tuple[str, ...]:
    """Return the words of a command line, which may be files."""
    nodes = command.elts if isinstance(command, ast.List | ast.Tuple) else [command]
    return tuple(
        word
        for node in nodes
        for text in texts.evaluate(node)
        for word in _COMMAND_WORDS.findall(text)
    )


def _outputs_of_command(texts: StringEvaluator, command: ast.expr) -> tuple[str, ...]:
    """Return the files that a command line writes in one of the usual forms: ``> x``, ``-o x``."""
    nodes = command.elts if isinstance(command, ast.List | ast.Tuple) else [command]
    lines = islice(product(*map(texts.evaluate, nodes)), MAX_TEXTS)
    return tuple(word for line in lines for word in _OUTPUT_OF_COMMAND.findall(" ".join(line)))
