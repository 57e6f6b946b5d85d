"""A module of the user's with the name of one of Python's: told by name, never by a traceback."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from masters import PROGRAM, TIMEOUT, Workdir


def run(workdir: Workdir, name: str = PROGRAM[1]) -> subprocess.CompletedProcess[str]:
    """Run the program in an interpreter that has imported nothing yet."""
    command = [sys.executable, name, *PROGRAM[2:]]
    return subprocess.run(
        command, cwd=workdir.path, capture_output=True, text=True, timeout=TIMEOUT, check=False
    )


NAMES = "pyboinc_call, pyboinc_master"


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
    """Whenever PyBOINC, or a module of Python's that it uses, first needs the real one."""
    master = f"from pyboinc import {imported}\npyboinc_master(lambda: pyboinc_call('a', 1), id)"
    ran = run(Workdir(tmp_path, {f"{name}.py": text, "app_master.py": master}))

    assert ran.returncode == 2
    assert f"{name}.py has the name of the standard library's module {name!r}" in ran.stderr
    assert ran.stderr.splitlines()[-1].endswith("; rename the file")
    assert "Traceback" not in ran.stderr


@pytest.mark.slow
def test_program_may_share_name_with_stdlib_module(tmp_path: Path) -> None:
    """Who imports that module gets Python's, and not the program once more."""
    workdir = Workdir(tmp_path)
    (workdir / "app_master.py").rename(workdir / "random.py")
    ran = run(workdir, "random.py")

    assert ran.stdout == "The answer is 14\n", ran.stderr


def test_shadowing_unused_module_is_harmless(tmp_path: Path) -> None:
    """Nor are errors of the program's own any others than without it."""
    workdir = Workdir(tmp_path, {"turtle.py": "mine = 1\n"})
    assert run(workdir).stdout == "The answer is 14\n"

    (workdir / "app_master.py").write_text("import pyboinc, turtle\npyboinc.Job\nturtle.other\n")
    ran = run(workdir)
    assert ran.returncode == 1
    assert "AttributeError: module 'turtle' has no attribute 'other'" in ran.stderr
    assert "Traceback" in ran.stderr
