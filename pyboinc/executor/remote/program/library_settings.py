"""Finds the settings of installed packages that the user's code may have changed.

A host cannot find these by comparison, because its packages may have other versions, and variables
that describe the computer.  So the user's source is searched for two forms::

    mpmath.mp.dps = 50       # an assignment to a package's variable, or to an attribute of one
    units.set_system("cgs")  # a call of a function that assigns a global of its module

Only numbers and strings count, and no paths.
"""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any

from pyboinc.codec.class_checks import imported_attribute
from pyboinc.executor.remote.program.used_code import globals_of
from pyboinc.executor.variable_pickler import VariableName
from pyboinc.reuse.keys.compiled_code import assigned_names


class LibrarySettings:
    """The settings that the *sources* of the user's modules, given by module name, refer to."""

    def __init__(self, sources: Mapping[str, bytes]) -> None:
        self._assigned: dict[VariableName, None] = {}  # ordered sets of dotted names in the source
        self._called: dict[VariableName, None] = {}
        for module, source in sources.items():
            with suppress(SyntaxError, ValueError):  # it was edited after its import
                self._search(module, ast.parse(source))

    def _search(self, module: str, tree: ast.Module) -> None:
        for node in ast.walk(tree):
            match node:
                case ast.Attribute(ctx=ast.Store()) if name := _dotted_name(node):
                    self._assigned[module, name] = None
                case ast.Call() if (node.args or node.keywords) and (
                    name := _dotted_name(node.func)
                ):
                    self._called[module, name] = None

    def values(self, packages: Container[str]) -> dict[VariableName, Any]:
        """Return the current values of the settings that belong to the *packages*."""
        settings = {}
        for module, name in (*self._assigned_names(packages), *self._names_set_by_calls(packages)):
            with suppress(Exception):  # a property may raise anything
                value = imported_attribute(module, name)
                is_path = type(value) is str and os.sep in value
                if type(value) in (bool, int, float, str) and not is_path:
                    settings[module, name] = value
        return settings

    def _assigned_names(self, packages: Container[str]) -> Iterator[VariableName]:
        homes = _variables_by_id(packages) if self._assigned else {}
        for module, dotted_name in self._assigned:
            first, _, attribute = dotted_name.partition(".")
            owner = _global(module, first)
            if issubclass(type(owner), ModuleType):
                if _is_in(owner.__name__, packages):
                    yield owner.__name__, attribute
            elif owner is not None and id(owner) in homes:
                home, name = homes[id(owner)]
                yield home, f"{name}.{attribute}"

    def _names_set_by_calls(self, packages: Container[str]) -> Iterator[VariableName]:
        for module, dotted_name in self._called:
            first, *attributes = dotted_name.split(".")
            function = _global(module, first)
            for attribute in attributes:
                is_module = issubclass(type(function), ModuleType)
                function = vars(function).get(attribute) if is_module else None
            if type(function) is FunctionType:
                home = str(function.__globals__.get("__name__"))
                names = assigned_names(function.__code__) if _is_in(home, packages) else ()
                # A private one is more likely to be the package's bookkeeping.
                yield from ((home, name) for name in sorted(names) if not name.startswith("_"))


def _dotted_name(node: ast.expr) -> str:
    match node:
        case ast.Name(id=name):
            return name
        case ast.Attribute(value=owner, attr=name) if prefix := _dotted_name(owner):
            return f"{prefix}.{name}"
    return ""


def _global(module: str, name: str) -> Any:
    """Return a global of *module*, or else the module that a function may import as *name*."""
    return globals_of(module).get(name, sys.modules.get(name))


def _variables_by_id(packages: Container[str]) -> dict[int, VariableName]:
    """Return the shallowest public name of each object in the *packages*, by the object's id."""
    modules = [module for module in list(sys.modules) if _is_in(module, packages)]
    return {
        id(value): (module, name)
        for module in sorted(modules, key=len, reverse=True)
        for name, value in globals_of(module).items()
        if not name.startswith("_")
    }


def _is_in(module: str, packages: Container[str]) -> bool:
    return module.partition(".")[0] in packages
