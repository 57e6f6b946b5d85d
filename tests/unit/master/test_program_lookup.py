"""A program is found as its user starts it, without importing anything."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest
from disks.file_trees import write_tree

from pyboinc.errors import ConfigurationError
from pyboinc.master.program_lookup import Program, find_program

NAMES = "fit.py", "tides/__init__.py", "tides/__main__.py", "tides/cli.py", "plain/deep/fit.py"


@pytest.fixture(autouse=True)
def _study(tmp_path, monkeypatch):
    files = dict.fromkeys(NAMES, "raise ImportError")
    files["tides-1.dist-info/METADATA"] = "Name: tides\nVersion: 1\n"
    files["tides-1.dist-info/entry_points.txt"] = "[console_scripts]\ntides = tides.cli:main\n"
    write_tree(tmp_path, files | {"bin/tides": f"#!{sys.executable}\n", "bin/shell": "#!/bin/sh\n"})
    for script in (tmp_path / "bin").iterdir():
        script.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("words", "file", "repeated_as"),
    [
        ("fit.py", "fit.py", "fit.py"),
        ("-m fit", "fit.py", "-m fit"),
        ("-m tides", "tides/__main__.py", "-m tides"),
        ("-m tides.cli", "tides/cli.py", "-m tides.cli"),
        ("-m plain.deep.fit", "plain/deep/fit.py", "-m plain.deep.fit"),
        ("tides", "tides/cli.py", "tides"),
        ("bin/tides", "tides/cli.py", "tides"),
        ("shell", "shell", "shell"),
    ],
)
def test_program_is_found_by_its_name(words, file, repeated_as):
    program = find_program(words.removeprefix("-m "), is_module=words.startswith("-m "))
    assert (os.path.relpath(program.path), " ".join(program.words)) == (file, repeated_as)


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("fit.py", "fit.py is a file, and not a module; leave -m out"),
        ("plain", "the package plain has no __main__.py"),
        ("tides.missing", "there is no module tides.missing"),
        ("fit.inner", "there is no module fit.inner"),
        (".fit", "there is no module .fit"),
    ],
)
def test_module_that_cannot_be_run_is_explained(name, message):
    with pytest.raises(ConfigurationError, match=message):
        find_program(name, is_module=True)


def test_installed_program_has_the_current_directory(tmp_path):
    assert Program(Path("/env/lib/site-packages/tides/cli.py"), "tides.cli").directory == tmp_path
