"""``make quick``: for a minute, runs the tests that belong to what has changed.

That is what is not committed yet, or the last commit.  A test belongs to a file if both were often
changed together.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[1]
ALWAYS = ["tests/test_layering.py", "tests/test_documents.py", "tests/test_public_names.py"]
SECONDS = 60
_MOST = 10
"""Files of tests, beside those."""
_LARGE = 30
"""A commit of so many files says nothing about which belong together."""
_END = "PYBOINC_TEST_END"


def git(*words: str) -> str:
    return subprocess.run(["git", *words], capture_output=True, text=True, check=True).stdout


def changed_files() -> set[str]:
    """Return the files with changes that are not committed, or else those of the last commit."""
    status = git("status", "--porcelain", "--untracked-files=all", "--no-renames").splitlines()
    return {line[3:] for line in status} or set(git("show", "--format=", "--name-only").split())


def changed_together() -> Iterator[set[str]]:
    """Yield the files of each commit."""
    for commit in git("log", "--no-merges", "--name-only", "--format=%x00").split("\0"):
        yield set(commit.split())


def is_tests(name: str) -> bool:
    return name.startswith("tests/test_") and name.endswith(".py") and (ROOT / name).exists()


def tests_of(changed: set[str], commits: Iterable[set[str]]) -> list[str]:
    """Return the files of tests that belong to *changed* files, the closest ones first."""
    scores = Counter({name: float("inf") for name in changed if is_tests(name)})
    for commit in commits:
        tests = [name for name in commit if is_tests(name)]
        if len(commit) < _LARGE and not changed.isdisjoint(commit):
            for name in tests:
                scores[name] += 1 / len(tests)
    return [name for name, _ in scores.most_common(_MOST)]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol() -> bool | None:
    """Begin no test when the minute is over."""
    return True if time.time() > float(os.environ[_END]) else None


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Say how many of the tests ran."""
    ran = sum(len(terminalreporter.getreports(kind)) for kind in ("passed", "failed", "skipped"))
    terminalreporter.write_line(f"{ran} tests ran, in at most {SECONDS} s; make test runs all")


def main() -> int:
    files = tests_of(changed_files(), changed_together())
    print("Tests that belong to what has changed:", *files or ["none"])
    os.environ[_END] = str(time.time() + SECONDS)
    names = dict.fromkeys([*files, *ALWAYS])
    return subprocess.call(["pytest", "-n", "2", "-p", "quick", *sys.argv[1:], *names])


if __name__ == "__main__":
    sys.exit(main())
