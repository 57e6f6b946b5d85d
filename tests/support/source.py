"""The directories of the checkout, and its modules parsed with ``ast``."""

from __future__ import annotations

import ast
import functools
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
TESTS = ROOT / "tests"
SUPPORT = TESTS / "support"
CODEC_CASES = SUPPORT / "codec_cases"
"""On the import path itself, because recorded pickles name its modules."""
IMPORT_PATH = os.pathsep.join([str(SUPPORT), str(CODEC_CASES)])
"""The ``PYTHONPATH`` of a process that imports the tests' helpers."""
DATA = TESTS / "data"
PACKAGE = ROOT / "pyboinc"
SIMULATOR = ROOT / "simulator" / "pyboinc_simulator"


@dataclass(frozen=True)
class Import:
    """One imported module, by its full name."""

    name: str
    line: int
    # True inside a function, where the import does not slow down start-up.
    when_used: bool
    # False for an import that only type checkers see.
    runs: bool


@dataclass(frozen=True)
class Module:
    """One file of the package."""

    path: Path
    # The dotted name, such as pyboinc.server.batch_database.store; an __init__.py has its package's
    # name.
    name: str

    @functools.cached_property
    def tree(self) -> ast.Module:
        """Parsed on first use, because each of pytest's workers imports this file to collect."""
        return ast.parse(self.path.read_bytes(), str(self.path))

    @functools.cached_property
    def imports(self) -> list[Import]:
        """Every import that runs, with relative ones resolved."""
        return [entry for entry in self.all_imports if entry.runs]

    @functools.cached_property
    def all_imports(self) -> list[Import]:
        """Every import, including those under ``TYPE_CHECKING``."""
        return list(self._imports(self.tree, when_used=False))

    def _imports(self, node: ast.AST, when_used: bool, runs: bool = True) -> Iterator[Import]:
        for child in ast.iter_child_nodes(node):
            if isinstance(child, ast.If) and "TYPE_CHECKING" in ast.unparse(child.test):
                yield from self._imports(child, when_used, runs=False)
            elif isinstance(child, ast.Import):
                for alias in child.names:
                    yield Import(alias.name, child.lineno, when_used, runs)
            elif isinstance(child, ast.ImportFrom):
                for alias in child.names:
                    yield Import(self._target(child, alias.name), child.lineno, when_used, runs)
            else:
                function = isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)
                yield from self._imports(child, when_used or function, runs)

    def _target(self, node: ast.ImportFrom, imported: str) -> str:
        """What ``from a import b`` imports: the module a.b where there is one, else a."""
        package = self.name.split(".")
        if self.path.name != "__init__.py":
            package.pop()
        base = package[: len(package) + 1 - node.level] if node.level else []
        name = ".".join([*base, *([node.module] if node.module else [])])
        package_of = SIMULATOR if name.startswith(SIMULATOR.name) else PACKAGE
        submodule = package_of.parent.joinpath(*name.split("."), imported)
        is_module = submodule.with_suffix(".py").exists() or (submodule / "__init__.py").exists()
        return f"{name}.{imported}" if is_module else name


@functools.cache
def modules() -> list[Module]:
    """Every module of the two packages, sorted by path."""
    return [
        Module(path, _name(path))
        for package in (PACKAGE, SIMULATOR)
        for path in sorted(package.rglob("*.py"))
        # The templates that `pyboinc init` copies are not modules of PyBOINC.
        if "templates" not in path.parts
    ]


def _name(path: Path) -> str:
    root = SIMULATOR.parent if path.is_relative_to(SIMULATOR) else ROOT
    return ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
