"""Finds the assignments and calls in the user's source, for state that a host cannot compare."""

from __future__ import annotations

import ast
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from pyboinc.executor.remote.program.used_code import globals_of
from pyboinc.executor.variable_pickler import VariableName


class Assignments:
    """The dotted names in the *sources* of the user's modules, which are given by module name."""

    def __init__(self, sources: Mapping[str, bytes]) -> None:
        self.attributes: dict[VariableName, bool] = {}
        """For each assigned attribute, whether that may happen *late*: after the import."""
        self.called: dict[VariableName, None] = {}
        """An ordered set of the functions that are called with arguments."""
        for module, source in sources.items():
            with suppress(SyntaxError, ValueError):  # it was edited after its import
                self._search(module, ast.parse(source))

    def _search(self, module: str, tree: ast.Module) -> None:
        late = {inner for node in ast.walk(tree) if _runs_late(node) for inner in ast.walk(node)}
        for node in ast.walk(tree):
            match node:
                case ast.Attribute(ctx=ast.Store()) if name := _dotted_name(node):
                    was_late = self.attributes.get((module, name), False)
                    self.attributes[module, name] = was_late or node in late
                case ast.Call() if (node.args or node.keywords) and (
                    name := _dotted_name(node.func)
                ):
                    self.called[module, name] = None


def _runs_late(node: ast.AST) -> bool:
    """Whether *node* is a function or the main block."""
    match node:
        case ast.If(test=test):
            return "__name__" in map(_dotted_name, ast.walk(test))
    return isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)


def _dotted_name(node: ast.AST) -> str:
    match node:
        case ast.Name(id=name):
            return name
        case ast.Attribute(value=owner, attr=name) if prefix := _dotted_name(owner):
            return f"{prefix}.{name}"
    return ""


def global_or_module(module: str, name: str) -> Any:
    """Return a global of *module*, or else the module that a function may import as *name*."""
    return globals_of(module).get(name, sys.modules.get(name))
