"""Checks that each statement in job_directory.md and safety.md is backed by existing tests.

``tests/guarantees.toml`` and ``tests/safety.toml`` list the statements and their tests.
"""

from __future__ import annotations

import ast
import functools
import re
import tomllib
from pathlib import Path
from typing import Any

import pytest
from source import ROOT

PAGES = {"guarantees": "job_directory", "safety": "safety"}
"""For each list of tests, the page whose tables have the statements."""


def load_guarantees(page: str) -> list[dict[str, Any]]:
    """Return the entries of a page's TOML file: each has a statement and its tests' names."""
    guarantees: list[dict[str, Any]] = tomllib.loads(
        (ROOT / f"tests/{page}.toml").read_text("utf-8")
    )["guarantee"]
    return guarantees


@pytest.mark.parametrize("page", PAGES)
def test_documented_guarantees_match_test_list(page: str) -> None:
    text = (ROOT / f"docs/{PAGES[page]}.md").read_text("utf-8")
    tables = re.findall(r"^\| Subject \| Guarantee \|\n.*\n((?:\|.*\n)+)", text, re.MULTILINE)
    statements = re.findall(r"^\| .*? \| (.*) \|$", "".join(tables), re.MULTILINE)
    assert statements == [entry["says"] for entry in load_guarantees(page)]


@functools.cache
def read_test_files() -> dict[Path, str]:
    """Return the text of every test file, by path."""
    return {path: path.read_text() for path in (ROOT / "tests").rglob("test_*.py")}


@functools.cache
def functions(path: Path) -> set[str]:
    """The names of all functions in a file."""
    nodes = ast.walk(ast.parse(read_test_files()[path]))
    return {node.name for node in nodes if isinstance(node, ast.FunctionDef)}


def has_test(name: str) -> bool:
    """Return whether a test has this name.  A text search avoids parsing most files."""
    return any(
        name in functions(path)
        for path, text in read_test_files().items()
        if f"def {name}(" in text
    )


@pytest.mark.parametrize(
    "guarantee",
    [guarantee for page in PAGES for guarantee in load_guarantees(page)],
    ids=lambda entry: entry["says"][:60],
)
def test_every_guarantee_is_shown_by_tests_that_exist(guarantee: dict[str, Any]) -> None:
    assert guarantee["tests"]
    assert [name for name in guarantee["tests"] if not has_test(name)] == []
