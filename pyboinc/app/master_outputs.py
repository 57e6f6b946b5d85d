"""Finds the files that masters write, so that they are not mistaken for a slave's data.

A master submits jobs, and a slave computes them on hosts.  If the slave reads ``*.csv`` and the
master saves ``results.csv`` next to it, every run would otherwise send a different slave.  But what
a master writes *before* submitting its jobs may hold their parameters, and must be sent.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from pyboinc.app.data_files import DataFiles
from pyboinc.app.masters import MASTER_FUNCTIONS, masters_in
from pyboinc.app.path_evaluator import PathEvaluator
from pyboinc.app.path_expressions import PathExpression, PathUse, paths_in
from pyboinc.app.program_modules import Module, ProgramModules
from pyboinc.app.syntax import called_names
from pyboinc.app.write_only_names import write_only_names
from pyboinc.errors import ConfigurationError

#: Functions that open a log file, which is an output even if it is opened early.
_LOG_FUNCTIONS = frozenset({"basicConfig", "addHandler"})


def add_master_outputs(data: DataFiles, root: Path, slave_modules: Sequence[Module]) -> None:
    """Record in *data*, which already holds the slave's reads, what the masters in *root* write."""
    for master, tree in masters_in(root):
        for node in ast.walk(tree):
            if isinstance(node, ast.Module | ast.FunctionDef | ast.For | ast.While):
                node.body = _without_early_writes(node.body, isinstance(node, ast.For | ast.While))
        data.add_writes(paths_in(tree), master)

        # The master may take the path of its output from a module that the slave imports too.
        if names := write_only_names([tree, *(module.tree for module in slave_modules)]):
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
    """Yield (name, value) for each variable assignment and each item of a dictionary literal."""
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
