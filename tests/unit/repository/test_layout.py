"""The tests are arranged as tests/README.md says."""

from __future__ import annotations

import re
from collections import Counter

from source import PACKAGE, SIMULATOR, TESTS

FILES = sorted(TESTS.rglob("test_*.py"))


def test_nothing_imports_a_test() -> None:
    imports = re.compile(r"^ *(?:from|import) (?:\w+\.)*test_\w+", re.MULTILINE)
    names = {path.stem for path in FILES}
    found = [
        (path.name, line)
        for path in TESTS.rglob("*.py")
        for line in imports.findall(path.read_text("utf-8"))
        if re.split(r"[ .]", line)[-1] in names
    ]
    assert found == []


def test_file_names_are_unique() -> None:
    """pytest imports a test file by its name alone, so equal names in two directories collide."""
    assert [name for name, count in Counter(path.name for path in FILES).items() if count > 1] == []


def test_each_tier_mirrors_the_packages() -> None:
    """Below a tier, each directory is named after a package, apart from four known exceptions."""
    tiers = {path.relative_to(TESTS).parts[0] for path in FILES}
    assert tiers == {"unit", "programs", "system", "compat"}

    places = {path.relative_to(TESTS).parts[1:-1] for path in FILES}
    packages = {
        (*prefix, *path.parent.relative_to(package).parts)
        for package, prefix in ((PACKAGE, ()), (SIMULATOR, ("simulator",)))
        for path in package.rglob("__init__.py")
    }
    assert places - packages == {("e2e",), ("macos",), ("repository",), ("slave38",)}
