"""Finds the variables to which each import of a script gives another value.

With ``WORK = tempfile.mkdtemp()`` at a script's top level, each of Python's spawned workers gets a
directory of its own.  PyBOINC's workers get the program's value instead, as forks do, and the user
is warned.  A variable that the program assigns later is expected to differ from the import's.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress

from pyboinc.slave.files import read_source
from pyboinc.utils.introspection.user_code import users_file


def assigned_only_by_imports(names: Iterable[str]) -> set[str]:
    """Return the *names* that the user's code assigns only at import time.

    No ``__main__`` block, ``global`` statement or attribute assignment sets such a name.
    """
    remaining = set(names)
    for module in (sys.modules["__main__"], *list(sys.modules.values())):
        if remaining and (path := users_file(module)).endswith(".py"):
            with suppress(OSError, SyntaxError, ValueError):
                remaining.difference_update(_assigned_later(ast.parse(read_source(path))))
    return remaining


def _assigned_later(module: ast.Module) -> Iterator[str]:
    """Yield the names that *module* may assign after its import has ended."""
    for statement in module.body:
        is_main_block = isinstance(statement, ast.If) and "__name__" in ast.unparse(statement.test)
        for node in ast.walk(statement):
            match node:
                case ast.Global(names):
                    yield from names
                case ast.Attribute(attr=name, ctx=ast.Store()):
                    yield name
                case ast.Name(id=name, ctx=ast.Store()) if is_main_block:
                    yield name
