"""Finds the variables and dictionary keys that are only ever used as paths to write to.

A master (which submits jobs) may share a module containing ``OUTPUT = "sum.txt"`` with its slaves
(which compute them).  That file need not be sent to hosts, although a slave's module mentions it.
"""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cache
from itertools import chain

from pyboinc.app.path_expressions import path_written
from pyboinc.app.syntax import FUNCTION_NODES, last_name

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
    all_targets = set(chain.from_iterable(destinations.values()))
    dead_ends = all_targets - destinations.keys() - {_WRITTEN_FILE}  # unseen code may read them
    written = _names_leading_to({_WRITTEN_FILE}, destinations)
    maybe_read = _names_leading_to({_READ_FILE, *dead_ends}, destinations)
    return written - maybe_read - {_WRITTEN_FILE}


def _names_leading_to(sinks: set[str], destinations: Mapping[str, set[str]]) -> set[str]:
    """Return *sinks* and all names whose values reach a sink, directly or through other names."""
    names = set(sinks)
    while True:
        sources = {name for name, targets in destinations.items() if targets & names}
        if sources <= names:
            return names
        names |= sources


@cache
def _names_bound(function: ast.AST) -> set[str]:
    """Return the parameters and local variables of *function* and of its nested functions."""
    names = set()
    for node in ast.walk(function):
        match node:
            case ast.arg(arg=name) | ast.Name(id=name, ctx=ast.Store()):
                names.add(name)
    return names


def _key_in_call(node: ast.AST) -> str | None:
    """Return the key if *node* is like ``config.get("key")`` or ``os.getenv("KEY")``."""
    match node:
        case ast.Call(func=function, args=[ast.Constant(value=str(key)), *_]):
            return key if last_name(function) in ("get", "getenv") else None
    return None


class _ValueFlow:
    """Traces where the value of each name in a module flows: to another name, or to a sink."""

    def __init__(self, tree: ast.Module) -> None:
        self._nodes = list(ast.walk(tree))
        self._parents: dict[ast.AST, ast.AST] = {}
        self._parameters_by_function: dict[str, list[str]] = {}
        for node in self._nodes:
            for child in ast.iter_child_nodes(node):
                self._parents[child] = node
            if isinstance(node, FUNCTION_NODES):
                parameters = node.args.posonlyargs + node.args.args
                self._parameters_by_function[node.name] = [item.arg for item in parameters]

    def add_to(self, destinations: dict[str, set[str]]) -> None:
        """Add this module's edges to the graph *destinations*, which maps names to targets."""
        for node in self._nodes:
            if isinstance(getattr(node, "ctx", None), ast.Load) or _key_in_call(node):
                destinations[self._name(node)] |= self._destinations(node)

    def _name(self, node: ast.AST) -> str:
        """Return the name of *node* in the graph; see :func:`output_names` for its form."""
        if key := _key_in_call(node):
            return f".{key}"
        match node:
            case ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(value=str(name))):
                return f".{name}"
            case ast.Name(id=name):
                function = self._outermost_function(node)
                if function and name in _names_bound(function):
                    return f"{function.name}.{name}"
                return f".{name}"
        return _READ_FILE

    def _outermost_function(self, node: ast.AST) -> ast.FunctionDef | ast.AsyncFunctionDef | None:
        function = None
        while node in self._parents:
            node = self._parents[node]
            if isinstance(node, FUNCTION_NODES):
                function = node
        return function

    def _destinations(self, node: ast.AST) -> set[str]:
        """Return the names and sinks that the value of the expression *node* flows into."""
        parent = self._parents[node]
        match parent:
            case ast.keyword(arg=keyword):
                return self._destinations_of_argument(self._parents[parent], node, keyword)
            case ast.Call():
                return self._destinations_of_argument(parent, node, None)
            case ast.Attribute() if self._is_called(parent):  # node.method()
                return self._destinations_of_argument(self._parents[parent], node, None)
            case ast.BinOp() | ast.JoinedStr() | ast.FormattedValue() | ast.Attribute():
                return self._destinations(parent)
            case ast.Assign(targets=[target]):
                return {self._name(target)}
            case ast.Return() | ast.If() | ast.Expr():
                return set()
        return {_READ_FILE}

    def _is_called(self, node: ast.AST) -> bool:
        parent = self._parents[node]
        return isinstance(parent, ast.Call) and parent.func is node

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
        parameters = self._parameters_by_function.get(function, [])
        if keyword is None and node in call.args:
            position = call.args.index(node)
            if parameters[:1] == ["self"]:
                position += 1
            if position < len(parameters):
                keyword = parameters[position]
        return {f"{function}.{keyword}"} if keyword in parameters else {_READ_FILE}
