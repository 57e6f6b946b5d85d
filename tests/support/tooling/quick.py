"""``make quick``: for a minute, runs the tests that belong to what has changed.

That is what is not committed yet, or the last commit.  The tests of a file are found from its path,
as tests/README.md describes.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from source import PACKAGE, ROOT, SIMULATOR, TESTS

TIERS = TESTS / "unit", TESTS / "programs", TESTS / "system"
MIRRORS = {PACKAGE: Path(), SIMULATOR: Path("simulator")}
"""Where each package has its tests within a tier."""

ALWAYS = [
    "tests/unit/repository/test_layering.py",
    "tests/programs/repository/test_layering_runs.py",
    "tests/unit/repository/test_documents.py",
    "tests/programs/repository/test_documents_runs.py",
    "tests/unit/test_public_names.py",
    "tests/programs/test_public_names_runs.py",
]
SECONDS = 60
_END = "PYBOINC_TEST_END"


def git(*words: str) -> str:
    return subprocess.run(["git", *words], capture_output=True, text=True, check=True).stdout


def changed_files() -> set[str]:
    """Return the files with changes that are not committed, or else those of the last commit."""
    status = git("status", "--porcelain", "--untracked-files=all", "--no-renames").splitlines()
    return {line[3:] for line in status} or set(git("show", "--format=", "--name-only").split())


def tests_of(name: str) -> list[str]:
    """Return the tests of the file *name*: those named after it, or else those of its package."""
    path = ROOT / name
    if path.is_relative_to(TESTS):
        return [name] if path.match("test_*.py") and path.exists() else []
    for package, mirror in MIRRORS.items():
        if path.is_relative_to(package):
            module = path.parent if path.stem == "__init__" else path.with_suffix("")
            place = mirror / path.parent.relative_to(package)
            found = _tests_in(place, module.name)
            while not found and place != mirror:
                found = _tests_in(place, "*")
                place = place.parent
            return found or _tests_in(mirror, "*")
    return []


def _tests_in(place: Path, module: str) -> list[str]:
    """Return the files of *module*'s tests in the directory *place* of each tier."""
    patterns = (f"test_{module}.py", f"test_{module}_*.py", f"test_{place.name}_{module}.py")
    places = [tier / place for tier in TIERS]
    found = [path for each in places for pattern in patterns for path in sorted(each.glob(pattern))]
    return [str(path.relative_to(ROOT)) for path in dict.fromkeys(found)]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol() -> bool | None:
    """Begin no test when the minute is over."""
    return True if time.time() > float(os.environ[_END]) else None


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Say how many of the tests ran."""
    ran = sum(len(terminalreporter.getreports(kind)) for kind in ("passed", "failed", "skipped"))
    terminalreporter.write_line(f"{ran} tests ran, in at most {SECONDS} s; make test-all runs all")


def main() -> int:
    files = sorted({test for name in changed_files() for test in tests_of(name)})
    print("Tests that belong to what has changed:", *files or ["none"])
    os.environ[_END] = str(time.time() + SECONDS)
    names = dict.fromkeys([*files, *ALWAYS])
    pytest_command = [sys.executable, "-m", "pytest", "-n", "2", "-p", "tooling.quick"]
    return subprocess.call([*pytest_command, *sys.argv[1:], *names])


if __name__ == "__main__":
    sys.exit(main())
