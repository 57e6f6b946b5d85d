"""guarantees.md and safety.md: each statement has its tests in a list, and they exist."""

from __future__ import annotations

import ast
import functools
import re
import tomllib
from pathlib import Path
from typing import Any

import pytest
from source import ROOT

PAGES = {"guarantees": "docs/internals/guarantees.md", "safety": "docs/safety.md"}


def shown_by_tests(page: str) -> list[dict[str, Any]]:
    """What a page says, and which tests show it."""
    found: list[dict[str, Any]] = tomllib.loads((ROOT / f"tests/{page}.toml").read_text("utf-8"))[
        "guarantee"
    ]
    return found


@pytest.mark.parametrize("page", PAGES)
def test_documented_guarantees_match_test_list(page: str) -> None:
    """Guarantees: the page and the file with the tests say the same, in the same order."""
    text = (ROOT / PAGES[page]).read_text("utf-8")
    guaranteed, _, _ = text.partition("## What is not guaranteed")
    items = re.findall(r"^\* (.*(?:\n  .*)*)", guaranteed, flags=re.MULTILINE)
    assert [re.sub(r"\s+", " ", item) for item in items] == [
        each["says"] for each in shown_by_tests(page)
    ]


@functools.cache
def texts() -> dict[Path, str]:
    """Every file with tests."""
    return {path: path.read_text() for path in (ROOT / "tests").rglob("test_*.py")}


@functools.cache
def functions(path: Path) -> set[str]:
    """The names of all functions in a file."""
    nodes = ast.walk(ast.parse(texts()[path]))
    return {node.name for node in nodes if isinstance(node, ast.FunctionDef)}


def exists(name: str) -> bool:
    """Whether there is a test of this name; only files that may have it are looked through."""
    return any(name in functions(path) for path, text in texts().items() if f"def {name}(" in text)


@pytest.mark.parametrize(
    "guarantee",
    [guarantee for page in PAGES for guarantee in shown_by_tests(page)],
    ids=lambda each: each["says"][:60],
)
def test_every_guarantee_is_shown_by_tests_that_exist(guarantee: dict[str, Any]) -> None:
    """Guarantees: none without a test, and no test that is gone."""
    assert guarantee["tests"]
    assert [name for name in guarantee["tests"] if not exists(name)] == []
