"""Tests that a lab gets the user's files that calls may import later."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest
from disks.file_trees import write_tree

from pyboinc.pools.remote.program import late_imports
from pyboinc.pools.remote.program.late_imports import LateImports

Find = Callable[..., LateImports]
FAST = f"fast{EXTENSION_SUFFIXES[0]}"


@pytest.fixture
def find(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Find]:
    """Analyses ``labtools.f()``, whose *body* is given, in a package with further *files*."""

    def analyse(body: str, files: dict[str, str], directory: str = "run") -> LateImports:
        write_tree(tmp_path / "src", {"labtools/__init__.py": f"def f():\n {body}\n", **files})
        monkeypatch.syspath_prepend(tmp_path / "src")
        function = importlib.import_module("labtools").f
        return LateImports([function], ["labtools", "__main__"], [tmp_path / directory])

    yield analyse
    sys.modules.pop("labtools", None)


def selected(late: LateImports) -> tuple[set[str], str]:
    files, notes = late.select([sys.modules["labtools"].__file__])
    return {file.as_posix().partition("/src/")[2] for file in files}, "\n".join(notes)


def test_package_from_elsewhere_is_sent_whole(find: Find) -> None:
    files = {"labtools/plots.py": "import pytest", "labtools/data/a.csv": ""}
    late = find("pass", files | {"unrelated.py": ""})
    assert (selected(late), late.installed) == (({*files}, ""), set())


@pytest.mark.parametrize("directory", ["src", "src/labtools/study"])
def test_only_imported_modules_are_sent_of_a_package_at_the_program(
    find: Find, directory: str, tmp_path: Path
) -> None:
    files = {
        "labtools/late.py": "import helper, missing\nfrom .deep import last",
        "labtools/deep/last.py": "import_module(f'labtools.models.{name}')",
        "labtools/models/a.py": "not Python",
        "helper.py": "import pytest, os, labtools.late",
    }
    others = {"labtools/plots.py": "", "labtools/results.csv": ""}
    late = find("from . import late", files | others, directory)
    assert selected(late) == ({*files}, "")
    assert (late.installed, late.import_path) == ({"pytest"}, {tmp_path / "src"})


def test_compiled_files_are_sent_and_restrict_the_platform(find: Find) -> None:
    files = {f"labtools/{FAST}": "", "labtools/libs/libsolver.so.1": ""}
    late = find("pass", files)
    assert (selected(late), late.compiled_packages()) == (({*files}, ""), {"labtools"})


def test_secret_and_large_files_are_named_and_left_out(
    find: Find, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(late_imports, "_MAX_BYTES", 100)
    files = {
        ".env": "",
        "login.py": f"a = 'ghp_{'aB3dE6gH9' * 4}'",
        "a.py": "#" * 50,
        "b": "b" * 51,
    }
    sent, notes = selected(find("pass", {f"labtools/{name}": files[name] for name in files}))
    assert sent == {"labtools/a.py"}
    assert "labtools/.env, labtools/login.py, which are hidden or may hold secrets" in notes
    assert "labtools/b, which are too large" in notes
