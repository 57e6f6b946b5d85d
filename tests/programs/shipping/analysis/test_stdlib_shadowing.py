"""Tests what happens if a user's file, such as random.py, shadows a standard library module."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from runs.masters import PROGRAM, TIMEOUT, Workdir


def run(workdir: Workdir, name: str = PROGRAM[1]) -> subprocess.CompletedProcess[str]:
    """Run the program *name* in a new interpreter, in which no module has been imported yet.

    ``PROGRAM`` is the usual command for a master: Python, ``app_master.py``, and its flags.
    """
    command = [sys.executable, name, *PROGRAM[2:]]
    return subprocess.run(
        command, cwd=workdir.path, capture_output=True, text=True, timeout=TIMEOUT, check=False
    )


NAMES = "pyboinc_call, pyboinc_master"
"""What the test's master imports from ``pyboinc``."""


@pytest.mark.parametrize(
    ("name", "text", "imported"),
    [
        ("random", "mine = 1", NAMES),
        ("types", "mine = 1", "*"),
        ("json", f"from pyboinc import {NAMES}", NAMES),
        ("signal", "1 / 0", NAMES),
    ],
)
def test_file_shadowing_needed_stdlib_module_is_reported(
    tmp_path: Path, name: str, text: str, imported: str
) -> None:
    master = f"from pyboinc import {imported}\npyboinc_master(lambda: pyboinc_call('a', 1), id)"
    ran = run(Workdir(tmp_path, {f"{name}.py": text, "app_master.py": master}))

    assert ran.returncode == 2
    assert f"{name}.py has the name of the standard library's module {name!r}" in ran.stderr
    assert ran.stderr.splitlines()[-1].endswith("; rename the file")
    assert "Traceback" not in ran.stderr


def test_program_may_share_name_with_stdlib_module(tmp_path: Path) -> None:
    """``import random`` must load the standard module, rather than run the program again."""
    workdir = Workdir(tmp_path)
    (workdir / "app_master.py").rename(workdir / "random.py")
    ran = run(workdir, "random.py")

    assert ran.stdout == "The answer is 14\n", ran.stderr


def test_shadowing_unused_module_is_harmless(tmp_path: Path) -> None:
    """PyBOINC does not need ``turtle``, so errors about it keep their ordinary traceback."""
    workdir = Workdir(tmp_path, {"turtle.py": "mine = 1\n"})
    assert run(workdir).stdout == "The answer is 14\n"

    # `import pyboinc` is lazy.  Looking up `pyboinc.Job` makes it import more of its modules.
    (workdir / "app_master.py").write_text("import pyboinc, turtle\npyboinc.Job\nturtle.other\n")
    ran = run(workdir)
    assert ran.returncode == 1
    assert "AttributeError: module 'turtle' has no attribute 'other'" in ran.stderr
    assert "Traceback" in ran.stderr
