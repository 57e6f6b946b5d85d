"""Tests that a program's modules are found as Python would find them, without running them.

The quick tests are in ``test_program_modules.py``.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from pyboinc.shipping.analysis.program_modules import ProgramModules

WriteJob = Callable[[Mapping[str, str]], Path]


@pytest.fixture
def write_job(tmp_path: Path) -> WriteJob:
    """A function that writes files (relative path -> text) and returns their job directory."""

    def write(files: Mapping[str, str]) -> Path:
        for name, text in files.items():
            path = tmp_path / "job" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
        return tmp_path / "job"

    return write


def modules_of(directory: Path, program: str = "app_slave.py") -> list[str]:
    """Return the names of the local modules that *program* needs, in import order."""
    return list(ProgramModules(directory, program).local)


def test_chain_of_imports_may_exceed_the_recursion_limit(write_job: WriteJob) -> None:
    names = [f"step{number}" for number in range(sys.getrecursionlimit())]
    files = {f"{name}.py": f"def f(): import step{index + 1}" for index, name in enumerate(names)}
    assert modules_of(write_job({**files, "app_slave.py": "import step0"})) == names
