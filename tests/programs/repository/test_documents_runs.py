"""Checks that every module has a docstring.

The quick tests are in ``test_documents.py``.
"""

from __future__ import annotations

import ast

from source import Module, modules


def test_every_module_has_a_docstring() -> None:
    assert [module.name for module in modules() if not has_summary_line(module)] == []


def has_summary_line(module: Module) -> bool:
    first = (ast.get_docstring(module.tree) or "").partition("\n")[0]
    return first.endswith((".", "?", '"')) and len(first) < 100
