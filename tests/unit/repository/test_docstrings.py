"""Packages and public classes have examples, and the interactive ones print what they show."""

from __future__ import annotations

import ast
import doctest
import re
from importlib import import_module
from pkgutil import resolve_name

import pytest
from source import ROOT
from tooling.layers import MODULES

MODULES_WITH_DOCTESTS = [
    module.name for module in MODULES if ">>> " in module.path.read_text("utf-8")
]


@pytest.mark.parametrize("name", MODULES_WITH_DOCTESTS)
def test_interactive_examples_print_what_they_show(name: str) -> None:
    assert doctest.testmod(import_module(name)).failed == 0


def has_example(docstring: str | None) -> bool:
    return bool(re.search(r">>> |::\n|[Ff]or\s+example", docstring or ""))


def test_every_package_has_an_example() -> None:
    packages = [module for module in MODULES if module.path.name == "__init__.py"]
    assert [each.name for each in packages if not has_example(ast.get_docstring(each.tree))] == []


def test_every_name_of_the_api_reference_has_an_example() -> None:
    names = re.findall(
        r"auto(?:class|exception|function):: ([\w.]+)", (ROOT / "docs/api.md").read_text()
    )
    assert [name for name in names if not has_example(resolve_name(name).__doc__)] == []
