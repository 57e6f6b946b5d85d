"""Finds the imports of a Python file by reading its source.

Every import counts, including those inside functions, ``try`` and ``if``, except under
``if TYPE_CHECKING:``.  ``import_module(name)`` counts if the name can be read from the source.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import resolve_name
from pathlib import Path
from typing import NamedTuple

from pyboinc.analysis.path_evaluator import PathEvaluator
from pyboinc.analysis.path_patterns import UNKNOWN
from pyboinc.analysis.syntax import keyword_arguments, last_name, literal_text, walk_runtime_code


class Import(NamedTuple):
    """One import of a program: ``import module`` or ``from module import names``."""

    module: str
    names: tuple[str, ...] = ()
    #: Whether it runs only when a function is called.
    is_deferred: bool = False
    #: Whether it may load any submodule of *module*, as ``import_module(f"models.{name}")`` does.
    loads_any_submodule: bool = False


def imports_in(tree: ast.Module, package: str, outer_package: str = "") -> list[Import]:
    """Return every import of a file in *package*, in source order and with absolute names.

    *outer_package* contains *package*, and is used only for imports that climb out of the latter:
    with the packages "lab" and "models", ``from .. import x`` imports from "lab".
    """
    evaluator = PathEvaluator(tree, package)
    imports = []
    for node, is_deferred in walk_runtime_code(tree):
        anchors = [package, f"{outer_package}.{package}".strip(".")]
        if isinstance(node, ast.Call):  # as in import_module(".name", "package")
            arguments = node.args[1:2] + keyword_arguments(node, "package")
            anchors = [literal_text(next(iter(arguments), None)) or package]
        for imported in _imports_by(node, evaluator):
            if module := _absolute_name(imported.module, anchors):
                imports.append(imported._replace(module=module, is_deferred=is_deferred))
    return imports


def top_level_imports(file: Path) -> set[str]:
    """Return the first part of each absolute name that *file* imports; none if it isn't Python."""
    with suppress(OSError, SyntaxError, ValueError):
        if file.suffix == ".py":
            imports = imports_in(ast.parse(file.read_bytes()), "")
            return {each.module.partition(".")[0] for each in imports}
    return set()


def _imports_by(node: ast.AST, evaluator: PathEvaluator) -> Iterator[Import]:
    match node:
        case ast.Import(names=aliases):
            yield from (Import(alias.name) for alias in aliases)
        case ast.ImportFrom(level=level, module=module, names=aliases):
            yield Import("." * level + (module or ""), tuple(alias.name for alias in aliases))
        case ast.Call(func=function, args=[argument, *_]):
            if last_name(function) in ("import_module", "__import__"):
                yield from _imports_by_name(evaluator.evaluate(argument))
            elif last_name(function) in ("iter_modules", "walk_packages"):
                yield from _imports_by_listing(argument, evaluator)


def _imports_by_name(names: tuple[str, ...]) -> Iterator[Import]:
    for name in names:
        known_start = name.partition(UNKNOWN)[0]
        if known_start == name:
            yield Import(name)
        elif "." in known_start:
            yield Import(known_start.rpartition(".")[0] or ".", loads_any_submodule=True)


def _imports_by_listing(search_path: ast.expr, evaluator: PathEvaluator) -> Iterator[Import]:
    """Yield the package that is searched for plug-ins, by ``plugins.__path__`` or ``__path__``."""
    match search_path:
        case ast.Attribute(value=package, attr="__path__"):
            name = ast.unparse(package)
            yield Import(evaluator.imported_modules.get(name, name), loads_any_submodule=True)
        case ast.Name(id="__path__"):
            yield Import(".", loads_any_submodule=True)


def _absolute_name(module: str, anchors: list[str]) -> str | None:
    """Resolve *module* against the first package in *anchors* that it does not climb out of."""
    for anchor in anchors:
        with suppress(ImportError):
            return resolve_name(module, anchor)
    return None


def names_in_all(package: ast.Module) -> tuple[list[str], bool]:
    """Return the strings assigned to ``__all__`` in *package*, and whether it may have more."""
    items: list[ast.expr] = []
    other_mentions = {node for node in ast.walk(package) if last_name(node) == "__all__"}
    for statement in package.body:
        if isinstance(statement, ast.Assign | ast.AugAssign | ast.AnnAssign):
            targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
            if other_mentions & {*targets} and isinstance(statement.value, ast.List | ast.Tuple):
                other_mentions -= {*targets}
                items += statement.value.elts
    names = [name for item in items if (name := literal_text(item))]
    return names, bool(other_mentions) or len(names) < len(items)
