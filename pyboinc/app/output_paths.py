"""Finds the variables and dictionary keys that are only ever used as paths to write to.

A master (which submits jobs) may share a module containing ``OUTPUT = "sum.txt"`` with its slaves
(which compute them).  That file need not be sent to hosts, although a slave's module mentions it.
"""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cache

from pyboinc.app.path_expressions import path_written
from pyboinc.app.syntax import last_name

_FUNCTION_NODES = ast.FunctionDef | ast.AsyncFunctionDef

_PATH_FUNCTIONS = frozenset(
    {"Path", "str", "fspath", "join", "joinpath", "format", "with_suffix", "with_name"}
    | {"abspath", "realpath", "absolute", "resolve", "expanduser", "dirname"}
)
"""Functions and methods that derive a new path from the path they are given."""

_FUNCTIONS_THAT_DONT_READ = frozenset(
    {"exists", "isfile", "isdir", "is_file", "is_dir", "getsize", "stat"}
    | {"print", "debug", "info", "warning"}
)
"""Functions and methods that take a path without reading the file or folder."""

_READ_FILE, _WRITTEN_FILE = "<read>", "<written>"
"""The two sinks of the flow graph: a path that may be read, and a path that is written."""


def output_names(trees: Iterable[ast.Module]) -> set[str]:
    """Return the names that the modules in *trees* use only as paths to write to.

    An attribute, dictionary key or global variable is returned as ``.results``.  A parameter or
    local variable of the function ``fit`` is returned as ``fit.results``.
    """
    destinations: dict[str, set[str]] = defaultdict(set)
    for tree in trees:
        _ValueFlow(tree).add_to(destinations)
    unknown = set[str]().union(*destinations.values()) - destinations.keys() - {_WRITTEN_FILE}
    written = _names_leading_to({_WRITTEN_FILE}, destinations)
    maybe_read = _names_leading_to({_READ_FILE, *unknown}, destinations)
    return written - maybe_read - {_WRITTEN_FILE}


def _names_leading_to(sinks: set[str], destinations: Mapping[str, set[str]]) -> set[str]:
    """Return *sinks* and all names whose values reach a sink, directly or through other names."""
    names = sinks
    while new_names := {name for name, targets in destinations.items() if targets & names} - names:
        names = names | new_names
    return names


@cache
def _names_bound(function: ast.AST) -> set[str]:
    """Return the parameters and local variables of *function* and of its nested functions."""
    nodes = list(ast.walk(function))
    names = {node.arg for node in nodes if isinstance(node, ast.arg)}
    return names | {
        node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
    }


def _key_in_call(node: ast.AST) -> str:
    """Return the key in ``config.get("key")`` or ``os.getenv("KEY")``, or an empty string."""
    match node:
        case ast.Call(func=function, args=[ast.Constant(value=str(key)), *_]):
            return key if last_name(function) in ("get", "getenv") else ""
    return ""


class _ValueFlow:
    """Traces where the value of each name in a module flows: to another name, or to a sink."""

    def __init__(self, tree: ast.Module) -> None:
        self._nodes = list(ast.walk(tree))
        self._parents = {part: node for node in self._nodes for part in ast.iter_child_nodes(node)}
        self._parameters = {
            node.name: [parameter.arg for parameter in [*node.args.posonlyargs, *node.args.args]]
            for node in self._nodes
            if isinstance(node, _FUNCTION_NODES)
        }

    def add_to(self, destinations: dict[str, set[str]]) -> None:
        """Add this module's edges to the graph *destinations*, which maps names to targets."""
        for node in self._nodes:
            if isinstance(getattr(node, "ctx", None), ast.Load) or _key_in_call(node):
                destinations[self._name(node)] |= self._destinations(node)

    def _name(self, node: ast.AST) -> str:
        if item := _key_in_call(node):
            return f".{item}"
        match node:
            case ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(value=str(name))):
                return f".{name}"
            case ast.Name(id=name):
                function = self._outermost_function(node)
                return (
                    f"{function.name}.{name}"
                    if function and name in _names_bound(function)
                    else f".{name}"
                )
        return _READ_FILE

    def _outermost_function(self, node: ast.AST) -> ast.FunctionDef | ast.AsyncFunctionDef | None:
        function = None
        while node in self._parents:
            node = self._parents[node]
            if isinstance(node, _FUNCTION_NODES):
                function = node
        return function

    def _destinations(self, node: ast.AST) -> set[str]:
        parent = self._parents[node]
        match parent:
            case ast.keyword(arg=keyword):
                return self._destinations_of_argument(self._parents[parent], node, keyword)
            case ast.Call():
                return self._destinations_of_argument(parent, node, None)
            case ast.Attribute() if getattr(call := self._parents[parent], "func", None) is parent:
                return self._destinations_of_argument(call, node, None)
            case ast.BinOp() | ast.JoinedStr() | ast.FormattedValue() | ast.Attribute():
                return self._destinations(parent)
            case ast.Assign(targets=[target]):
                return {self._name(target)}
            case ast.Return() | ast.If() | ast.Expr():
                return set()
        return {_READ_FILE}

    def _destinations_of_argument(
        self, call: ast.AST, node: ast.AST, keyword: str | None
    ) -> set[str]:
        """Return the destinations of *node*, which is an argument or the receiver of *call*."""
        if not isinstance(call, ast.Call):  # a keyword in a class definition, such as metaclass=
            return {_READ_FILE}
        function = last_name(call.func) or ""
        if path_written(call) is node:
            return {_WRITTEN_FILE}
        if function in _FUNCTIONS_THAT_DONT_READ:
            return set()
        if function in _PATH_FUNCTIONS:
            return self._destinations(call)
        names = self._parameters.get(function, [])
        if keyword is None and node in call.args:
            parameters = names[1:] if names[:1] == ["self"] else names
            position = call.args.index(node)
            keyword = parameters[position] if position < len(parameters) else None
        return {f"{function}.{keyword}"} if keyword in names else {_READ_FILE}
