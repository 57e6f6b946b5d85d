"""Provides the helpers for syntax trees with which PyBOINC analyses the user's source code.

They parse a file, and find the calls and names in it.
"""

from __future__ import annotations

import ast
import warnings
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path

from pyboinc.errors import ConfigurationError

FUNCTION_NODES = ast.FunctionDef | ast.AsyncFunctionDef
_SCOPES = FUNCTION_NODES | ast.ClassDef | ast.Lambda


def parse(source: bytes, path: Path) -> ast.Module:
    """Return the syntax tree of *source*; raise ``ConfigurationError`` if it is invalid Python."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # Python warns the user when it runs the program
            return ast.parse(source, str(path))
    except SyntaxError as error:
        line = f", line {error.lineno}" if error.lineno else ""
        text = f": {error.text.strip()}" if error.text else ""
        raise ConfigurationError(f"{path}{line}: not valid Python ({error.msg}){text}") from None
    except (ValueError, RecursionError, MemoryError) as error:
        raise ConfigurationError(f"{path}: not valid Python ({error})") from None


def walk_runtime_code(tree: ast.AST) -> Iterator[tuple[ast.AST, bool]]:
    """Yield each node in source order, and whether it is inside a function.

    The body of ``if TYPE_CHECKING:`` is skipped.  The walk is iterative, because generated code can
    be nested deeper than Python's recursion limit.
    """
    stack = [(tree, False)]
    while stack:
        node, in_function = stack.pop()
        yield node, in_function
        in_function = in_function or isinstance(node, FUNCTION_NODES | ast.Lambda)
        children: Iterable[ast.AST] = ast.iter_child_nodes(node)
        if isinstance(node, ast.If) and last_name(node.test) == "TYPE_CHECKING":
            children = node.orelse
        stack += [(child, in_function) for child in reversed(list(children))]


def last_name(node: ast.AST | None) -> str | None:
    """Return the last part of a name, such as import_module for importlib.import_module."""
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else None


def receiver_of(call: ast.Call) -> ast.expr | None:
    """Return the object whose method is called, such as ``path`` in ``path.touch()``."""
    return call.func.value if isinstance(call.func, ast.Attribute) else None


def operands_of(call: ast.Call) -> list[ast.expr]:
    """Return the receiver of *call*, if it is a method call, followed by all arguments."""
    arguments = call.args + [keyword.value for keyword in call.keywords]
    receiver = receiver_of(call)
    return arguments if receiver is None else [receiver, *arguments]


def keyword_arguments(call: ast.Call, *names: str) -> list[ast.expr]:
    """Return the arguments that *call* passes by one of the keywords *names*."""
    return [keyword.value for keyword in call.keywords if keyword.arg in names]


def called_names(tree: ast.AST) -> set[str]:
    calls = (node for node, _ in walk_runtime_code(tree) if isinstance(node, ast.Call))
    return {name for call in calls if (name := last_name(call.func))}


def literal_text(node: ast.AST | None) -> str:
    """Return the value of a string literal, or an empty string for any other node."""
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def module_level_nodes(tree: ast.Module | ast.ClassDef) -> Iterator[ast.AST]:
    """Yield the nodes of a module or class, without entering nested functions or classes."""
    pending: list[ast.AST] = [*reversed(tree.body)]
    while pending:
        node = pending.pop()
        yield node
        if not isinstance(node, _SCOPES):
            pending += reversed([*ast.iter_child_nodes(node)])


def names_bound(node: ast.AST) -> list[str]:
    """Return the names that *node* itself defines, assigns to or imports.

    For ``import a.b``, the name is "a.b".
    """
    match node:
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
            return [name]
        case ast.Name(id=name, ctx=ast.Store()):
            return [name]
        case ast.Import(names=aliases) | ast.ImportFrom(names=aliases):
            return [alias.asname or alias.name for alias in aliases]
    return []


def names_used_by(start: Iterable[ast.AST], modules: Iterable[ast.Module]) -> set[str]:
    """Return the names that the code in *start* uses, directly or indirectly.

    If a name is defined in one of *modules*, the names in its definition are added too, and so on.
    Scopes are ignored, so the result may contain too many names, but never too few.
    """
    definitions = _definitions_by_name(modules)
    names: set[str] = set()
    pending = [*start]
    while pending:
        for node in ast.walk(pending.pop()):
            # These fields of nodes hold names.  "value" is that of a string literal, which may be a
            # name too, as in getattr(x, "name").
            for field in ("id", "attr", "name", "value"):
                name = getattr(node, field, None)
                if isinstance(name, str) and name not in names:
                    names.add(name)
                    pending += definitions.get(name, ())
    return names


def _definitions_by_name(modules: Iterable[ast.Module]) -> dict[str, list[ast.stmt]]:
    """Map each top-level name in *modules* to the statements that bind it."""
    definitions = defaultdict(list)
    for statement in chain.from_iterable(map(module_level_nodes, modules)):
        if not isinstance(statement, ast.stmt):
            continue
        # A function binds only its own name; its local variables don't count.
        nodes = [statement] if isinstance(statement, FUNCTION_NODES) else ast.walk(statement)
        for node in nodes:
            for name in names_bound(node):
                definitions[name].append(statement)
    return definitions
