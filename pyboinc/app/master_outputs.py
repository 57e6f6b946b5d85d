"""Finds the files that masters write, so that they are not mistaken for a slave's data.

A master submits jobs, and a slave computes them on hosts.  If the slave reads ``*.csv`` and the
master saves ``results.csv`` next to it, every run would otherwise send a different slave.  But what
a master writes *before* submitting its jobs may hold their parameters, and must be sent.
"""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from pyboinc.app.data_files import DataFiles
from pyboinc.app.path_evaluator import PathEvaluator
from pyboinc.app.path_expressions import PathExpression, PathUse, path_written, paths_in
from pyboinc.app.program_modules import MASTER_FUNCTIONS, Module, ProgramModules, masters_in
from pyboinc.app.syntax import FUNCTION_NODES, called_names, last_name
from pyboinc.errors import ConfigurationError

#: Functions that open a log file, which is an output even if it is opened early.
_LOG_FUNCTIONS = frozenset({"basicConfig", "addHandler"})

_PATH_FUNCTIONS = frozenset(
    {"Path", "str", "fspath", "join", "joinpath", "format", "with_suffix", "with_name"}
    | {"abspath", "realpath", "absolute", "resolve", "expanduser", "dirname"}
)
"""Functions and methods that derive a new path from the path they are given."""

_HARMLESS_FUNCTIONS = frozenset(
    {"exists", "isfile", "isdir", "is_file", "is_dir", "getsize", "stat"}
    | {"print", "debug", "info", "warning"}
)
"""Functions and methods that take a path without reading the file."""

_LOOKUPS = ("get", "getenv")  # config.get("key"), os.getenv("KEY")


def add_master_outputs(data: DataFiles, root: Path, slave_modules: Sequence[Module]) -> None:
    """Record in *data*, which already holds the slave's reads, what the masters in *root* write."""
    for master, tree in masters_in(root):
        for node in ast.walk(tree):
            if isinstance(node, ast.Module | ast.FunctionDef | ast.For | ast.While):
                node.body = _without_early_writes(node.body, isinstance(node, ast.For | ast.While))
        data.add_writes(paths_in(tree), master)

        # The master may take the path of its output from a module that the slave imports too.
        if names := _write_only_names([tree, *(module.tree for module in slave_modules)]):
            for module in slave_modules:
                evaluator = PathEvaluator(module.tree)
                for name, value in _values_by_name(module.tree):
                    if name in names:
                        output = PathExpression(PathUse.WRITTEN, evaluator.evaluate(value))
                        data.add_writes([output], module.path)

        # We can't tell when the master's modules write.  A file that the slave asks for by its
        # exact name is taken to hold parameters, so only matches of wildcards can be excluded.
        if data.has_wildcard_matches():
            with suppress(ConfigurationError):  # if this master is run, it will report the error
                _master_itself, *imported = ProgramModules(root, master.name).parsed
                for module in imported:
                    data.add_writes(paths_in(module.tree), module.path, data.read_by_exact_name)


def _without_early_writes(body: list[ast.stmt], is_loop: bool) -> list[ast.stmt]:
    """Return *body* without the statements that may write files before its last jobs exist.

    In a loop, every statement runs before the jobs of the next iteration.
    """
    submitting = [i for i, node in enumerate(body) if called_names(node) & MASTER_FUNCTIONS]
    if not submitting:
        return body
    end = len(body) if is_loop else submitting[-1]
    return [node for node in body[:end] if not _may_write_parameters(node)] + body[end:]


def _may_write_parameters(statement: ast.stmt) -> bool:
    is_action = isinstance(statement, ast.Expr | ast.With | ast.For | ast.If)
    return is_action and called_names(statement).isdisjoint(MASTER_FUNCTIONS | _LOG_FUNCTIONS)


def _values_by_name(tree: ast.Module) -> Iterator[tuple[str, ast.expr]]:
    for node in ast.walk(tree):
        match node:
            case ast.Assign(targets=[ast.Name(id=name)], value=value):
                yield name, value
            case ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value):
                yield name, value
            case ast.Dict(keys=keys, values=values):
                for key, value in zip(keys, values, strict=True):
                    if isinstance(key, ast.Constant):
                        yield str(key.value), value


class _Variable(NamedTuple):
    #: "return" for the result of the function
    name: str
    #: the function that it is local to; None for a global, an attribute or a dictionary key
    function: str | None = None


class _Use(Enum):
    READ = auto()
    WRITTEN = auto()


_Target = _Variable | _Use


def _write_only_names(trees: Iterable[ast.Module]) -> set[str]:
    """Return the globals, attributes and keys that *trees* use only as paths to write to.

    We follow where values flow.  Here ``OUTPUT`` reaches WRITTEN and not READ::

        def save(path): open(path, "w")        path in save -> WRITTEN
        save(shared.OUTPUT)                    OUTPUT -> path in save

    Any use that we don't understand counts as READ.  Globals, attributes and dictionary keys of the
    same name are treated as one variable, in all modules, so that imports need not be resolved.
    """
    sources: dict[_Target, set[_Variable]] = defaultdict(set)
    used: set[_Variable] = set()
    for tree in trees:
        for variable, target in _ValueFlow(tree).edges():
            used.add(variable)
            if target is not None:
                sources[target].add(variable)
    # A variable that is assigned but not used here may be read by code that we don't see.
    unused = [target for target in sources if isinstance(target, _Variable) and target not in used]
    write_only = _upstream_of([_Use.WRITTEN], sources) - _upstream_of([_Use.READ, *unused], sources)
    return {variable.name for variable in write_only if variable.function is None}


def _upstream_of(
    targets: Iterable[_Target], sources: Mapping[_Target, set[_Variable]]
) -> set[_Variable]:
    upstream: set[_Variable] = set()
    pending = list(targets)
    while pending:
        new_variables = sources.get(pending.pop(), set()) - upstream
        upstream |= new_variables
        pending += new_variables
    return upstream


class _ValueFlow:
    """Traces where the values of the variables in one module flow."""

    def __init__(self, tree: ast.Module) -> None:
        self._parents: dict[ast.AST, ast.AST] = {}
        #: for each node inside a function, the name of the outermost one
        self._functions: dict[ast.AST, str] = {}
        self._locals: set[_Variable] = set()
        self._parameters: dict[str, list[str]] = {}  # by function
        for node in ast.walk(tree):  # parents come before their children
            function = self._functions.get(node)
            if isinstance(node, FUNCTION_NODES):
                function = function or node.name
                parameters = node.args.posonlyargs + node.args.args
                self._parameters[node.name] = [parameter.arg for parameter in parameters]
            match node:
                case ast.arg(arg=name) | ast.Name(id=name, ctx=ast.Store()):
                    self._locals.add(_Variable(name, function))
            for child in ast.iter_child_nodes(node):
                self._parents[child] = node
                if function:
                    self._functions[child] = function

    def edges(self) -> Iterator[tuple[_Variable, _Target | None]]:
        """Yield each use of a variable, with the target of its value; None if it is discarded."""
        for node in self._parents:
            is_assigned = isinstance(getattr(node, "ctx", None), ast.Store | ast.Del)
            if not is_assigned and (variable := self._variable(node)):
                yield variable, self._target(node)

    def _variable(self, node: ast.AST) -> _Variable | None:
        match node:
            case ast.Name(id=name):
                local = _Variable(name, self._functions.get(node))
                return local if local in self._locals else _Variable(name)
            case ast.Attribute(attr=name) | ast.Subscript(slice=ast.Constant(value=str(name))):
                return _Variable(name)
            case ast.Call(func, [ast.Constant(str(key)), *_]) if last_name(func) in _LOOKUPS:
                return _Variable(key)
            case ast.Call():
                return _Variable("return", last_name(node.func))
        return None

    def _target(self, node: ast.AST) -> _Target | None:
        """Return where the value of the expression *node* flows."""
        parent = self._parents[node]
        grandparent = self._parents.get(parent)
        match parent, grandparent:
            case ast.Call() as call, _:
                return self._target_of_operand(call, node)
            case ast.keyword(arg=keyword), ast.Call() as call:
                return self._target_of_operand(call, node, keyword)
            case ast.Attribute(), ast.Call() as call if call.func is parent:  # node.method()
                return self._target_of_operand(call, node)
            case ast.BinOp() | ast.JoinedStr() | ast.FormattedValue() | ast.Attribute(), _:
                return self._target(parent)
            case ast.Assign(targets=[assigned]), _:
                return self._variable(assigned) or _Use.READ
            case ast.Return(), _:
                return _Variable("return", self._functions.get(parent))
            case ast.If() | ast.Expr(), _:
                return None
        return _Use.READ

    def _target_of_operand(
        self, call: ast.Call, operand: ast.AST, keyword: str | None = None
    ) -> _Target | None:
        function = last_name(call.func) or ""
        if path_written(call) is operand:
            return _Use.WRITTEN
        if function in _HARMLESS_FUNCTIONS:
            return None
        if function in _PATH_FUNCTIONS:
            return self._target(call)
        parameters = [name for name in self._parameters.get(function, []) if name != "self"]
        for parameter, argument in zip(parameters, call.args, strict=False):
            if argument is operand:
                return _Variable(parameter, function)
        return _Variable(keyword, function) if keyword in parameters else _Use.READ
