"""Tests that slaves find the user's installed packages, however these were installed."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import click
import pytest
from source import ROOT

MODULE_LOCATIONS = {
    "in_site_packages": "site-packages, beside PyBOINC",
    "by_a_path_file": "a directory that a .pth file names, as of an editable install",
    "by_a_finder": "a finder that a .pth file installs, as newer editable installs have it",
    "of_the_user": "the user's own packages, as of pip install --user",
    "on_python_path": "a directory on PYTHONPATH",
}
"""The name of each test module, and where it is installed."""

FINDER = """\
import sys, threading  # which the emulator's own processes have from their beginning, therefore
from importlib.util import spec_from_file_location
class Finder:
    @staticmethod
    def find_spec(name, path=None, target=None):
        return spec_from_file_location(name, {path!r}) if name == "by_a_finder" else None
sys.meta_path.append(Finder)
"""

TYPES = """
from typing import NamedTuple
class Input(NamedTuple):
    number: int
class Output(NamedTuple):
    found: list
"""

SLAVE = f"""
import {", ".join(MODULE_LOCATIONS)}, enum
from concurrent.futures import ThreadPoolExecutor
from helper import name
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output
modules = [{", ".join(MODULE_LOCATIONS)}]
names = [*(module.__name__ for module in modules), name, enum.Enum.__name__]
pyboinc_return_output(Output(list(ThreadPoolExecutor(1).map(str, names))))
"""

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master
from app_types import Input
pyboinc_master(lambda: pyboinc_call("app_slave.py", Input(1)), lambda output: print(output.found))
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The interpreter of a virtual environment with PyBOINC and the modules listed above."""
    workdir = tmp_path_factory.mktemp("installed")
    command = [sys.executable, "-m", "venv", "--without-pip", "--system-site-packages"]
    subprocess.run([*command, workdir / "environment"], check=True)
    python = workdir / "environment" / "bin" / "python"
    query = (
        "import site, sysconfig; print(sysconfig.get_path('purelib'), site.getusersitepackages())"
    )
    answer = subprocess.run(
        [python, "-c", query], env=environment(workdir), capture_output=True, text=True, check=True
    )
    packages, user_packages = map(Path, answer.stdout.split())
    (packages / "pyboinc").symlink_to(ROOT / "pyboinc")
    # Make PyBOINC's dependencies importable.  They are in the directory that contains click.
    (packages / "dependencies.pth").write_text(f"{Path(click.__file__).parents[1]}\n")
    (packages / "elsewhere.pth").write_text(f"{workdir / 'elsewhere'}\n")
    (packages / "finder.pth").write_text("import finder_of_a_package\n")
    (packages / "finder_of_a_package.py").write_text(
        FINDER.format(path=str(workdir / "found" / "by_a_finder.py"))
    )
    # Install old backports of standard modules, and a module with the same name as the user's
    # helper.py.  None of them may shadow the real one.
    for name in ("enum", "signal", "struct"):
        (packages / f"{name}.py").write_text("raise ImportError('too old')\n")
    (packages / "helper.py").write_text("name = 'not that of the job directory'\n")
    (packages / "in_site_packages.py").write_text("import helper\n")
    for path in ("elsewhere/by_a_path_file", "found/by_a_finder", "path/on_python_path"):
        write(workdir / f"{path}.py", "")
    write(user_packages / "of_the_user.py", "")
    return python


def environment(workdir: Path) -> dict[str, str]:
    """Return environment variables that put PYTHONPATH and ``pip install --user`` in *workdir*."""
    clean = {name: text for name, text in os.environ.items() if not name.startswith("PYTHON")}
    return {**clean, "PYTHONUSERBASE": str(workdir / "user"), "PYTHONPATH": str(workdir / "path")}


def write(path: Path, text: str) -> None:
    """Write a file, creating its parent directories."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.mark.parametrize("isolation", ["fork", "spawn"])
def test_slave_finds_installed_packages(python: Path, tmp_path: Path, isolation: str) -> None:
    files = {"app_types": TYPES, "app_slave": SLAVE, "app_master": MASTER, "helper": "name = 1\n"}
    for name, text in files.items():
        write(tmp_path / f"{name}.py", text)
    run = subprocess.run(
        [python, "app_master.py", "--quiet", "--isolation", isolation, "--max-errors", "1"],
        cwd=tmp_path,
        env=environment(python.parents[2]),
        capture_output=True,
        text=True,
        check=False,
    )
    assert (run.stdout, run.stderr) == (f"{[*MODULE_LOCATIONS, '1', 'Enum']}\n", "")
