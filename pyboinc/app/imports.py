"""Finds the imports of a Python file by reading its source.

Every import counts, including those inside functions, ``try`` and ``if``, except under
``if TYPE_CHECKING:``.  ``import_module(name)`` counts if the name can be read from the source.  A
program that computes the name, or lists a package to find plug-ins, may import any module of that
package: see :data:`ALL_MODULES`.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from typing import NamedTuple

from pyboinc.app.string_evaluator import MODULE_FOLDER, UNKNOWN, StringEvaluator
from pyboinc.app.syntax import keyword_arguments, last_name, literal_text, walk_in_order

ALL_MODULES = "**"
"""A name in an :class:`Import` that means all modules of the package."""

_IMPORTING_FUNCTIONS = ("import_module", "__import__")
_LISTING_FUNCTIONS = ("iter_modules", "walk_packages")


class Import(NamedTuple):
    """One import of a program: ``import module`` or ``from module import names``."""

    module: str
    names: tuple[str, ...]
    #: Whether it runs only when a function is called.
    is_deferred: bool


def imports_in(tree: ast.Module, package: str, outer_package: str = "") -> list[Import]:
    """Return every import of a file, in source order.

    Relative imports are resolved against *package*, and then against the enclosing *outer_package*
    if they climb higher.  Imports that can't be resolved are omitted.
    """
    imports: list[Import] = []
    evaluator = StringEvaluator(tree, package)
    for node, is_deferred in walk_in_order(tree):
        if isinstance(node, ast.Import):
            imports += [Import(alias.name, (), is_deferred) for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            module = _full_name("." * node.level + (node.module or ""), package, outer_package)
            imports.append(Import(module, tuple(alias.name for alias in node.names), is_deferred))
        elif isinstance(node, ast.Call) and node.args:
            for module, names in _imports_by_call(node, package, evaluator):
                imports.append(Import(module, names, is_deferred))
    return [statement for statement in imports if statement.module]


def _imports_by_call(
    call: ast.Call, package: str, evaluator: StringEvaluator
) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield (module, imported names) for each module that *call* imports dynamically."""
    function = last_name(call.func)
    argument = call.args[0]
    if function in _LISTING_FUNCTIONS and last_name(argument) == "__path__":
        name = ast.unparse(argument).removesuffix("__path__").removesuffix(".")
        listed_package = evaluator.modules.get(name, name or package)
        if listed_package.startswith(MODULE_FOLDER):
            listed_package = _full_name(listed_package.replace(f"{MODULE_FOLDER}/", "."), package)
        yield listed_package, (ALL_MODULES,)
    elif function in _IMPORTING_FUNCTIONS:
        anchor = _package_argument(call) or package
        for name in evaluator.evaluate(argument):
            known_start = name.partition(UNKNOWN)[0]
            if known_start == name:
                yield _full_name(name, anchor), ()
            elif "." in known_start:  # f"models.{name}" may be any module of that package
                parent = known_start.rpartition(".")[0] or "."
                yield _full_name(parent, anchor), (ALL_MODULES,)


def _package_argument(call: ast.Call) -> str | None:
    """Return the package in ``import_module(".name", "package")``, if there is one."""
    arguments = call.args[1:2] + keyword_arguments(call, "package")
    return literal_text(arguments[0]) if arguments else None


def _full_name(name: str, package: str, outer_package: str = "") -> str:
    """Return the full name of a module called *name* in *package*; empty if there is none."""
    module = name.lstrip(".")
    level = len(name) - len(module)
    parents = package.split(".") if package else []
    if level > len(parents):
        parents = [*filter(None, outer_package.split(".")), *parents]
    if level > len(parents):
        return ""  # "beyond top-level package" is an error in Python, too
    parts = parents[: len(parents) - level + 1] if level else []
    if module:
        parts.append(module)
    return ".".join(parts)


def names_in_all(package: ast.Module) -> list[str] | None:
    """Return the ``__all__`` of a package's __init__.py, or None if it is not a literal."""
    names: list[str] = []
    for statement in package.body:
        if isinstance(statement, ast.Assign):
            targets = statement.targets
        elif isinstance(statement, ast.AugAssign | ast.AnnAssign):
            targets = [statement.target]
        else:
            continue
        if any(last_name(target) == "__all__" for target in targets):
            if not isinstance(statement.value, ast.List | ast.Tuple):
                return None
            names += map(literal_text, statement.value.elts)
    return names if all(names) else None
