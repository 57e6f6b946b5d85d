"""Tests the README: creates the files that it shows, runs its commands, and compares their output.

It is followed from top to bottom, as a reader would:

* a ``python`` block that begins with a comment ``# NAME`` or ``# NAME: ...`` is the file NAME;
* a ``console`` block is one shell session: lines with ``$`` are typed, the others are all
  that it prints, on stdout and stderr alike; a line ``...`` stands for lines that are left out;
* all sessions share the directory that ``pyboinc init`` has made, up to the words "in a new
  directory".

``make demo`` is run too, in a copy of the repository whose environment is already installed.

Before the comparison, ``masked`` replaces what differs from run to run, such as seeds and times.
``PYTHONPATH=tests/support python tests/programs/e2e/test_readme.py`` runs all of it and writes what
was printed into the README.
"""

from __future__ import annotations

import ast
import difflib
import re
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from job_hosts import mac
from runs import distributions
from runs.doc_sessions import (
    blocks,
    environment_with_tools,
    masked,
    name_of,
    run_session,
    shortened,
)
from source import ROOT

from pyboinc.cli import init

README = ROOT / "README.md"


@pytest.fixture
def tmp_path(on_disk: Path) -> Path:
    """Override pytest's directory, which may be in memory, with one on a real disk."""
    return on_disk


@pytest.fixture
def tools(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Environment variables that make ``python`` and ``pyboinc`` use an installed PyBOINC."""
    python = distributions.installed(tmp_path_factory) / "python"
    return environment_with_tools(tmp_path, str(python))


def sessions(text: str, workdir: Path, environment: dict[str, str]) -> Iterator[tuple[str, str]]:
    """Run the README in *workdir*; yield the documented and the actual text of each session."""
    run_session("$ pyboinc init squares && mkdir pool", workdir, environment)
    for directory, part in zip(("squares", "pool"), text.split("in a new directory"), strict=True):
        job = workdir / directory
        for language, content in blocks(part):
            if language == "console":
                yield content, shortened(run_session(content, job, environment), content)
            elif name := name_of(content):
                (job / name).write_text(content)


def installed_copy(workdir: Path) -> Path:
    """Copy the files that ``make demo`` needs, and fake an installed virtual environment."""
    copy = workdir / "pyboinc"
    (copy / ".venv" / "bin").mkdir(parents=True)
    for name in ("Makefile", "pyproject.toml"):
        shutil.copy(ROOT / name, copy)
    shutil.copytree(ROOT / "examples", copy / "examples")
    shutil.copy(workdir / "tools" / "python", copy / ".venv" / "bin")
    (copy / ".venv" / "installed").touch()
    return copy


@pytest.mark.parametrize("system", mac.SYSTEMS)
def test_readme_examples_print_what_is_shown(
    tmp_path: Path, tools: dict[str, str], system: str
) -> None:
    tools |= mac.variables_for(system, tmp_path)
    count = 0
    for shown, actual in sessions(README.read_text(), tmp_path, tools):
        difference = list(difflib.unified_diff(masked(shown), masked(actual), "README", "run"))
        assert not difference, "\n".join([*difference, "", "It printed:", actual])
        count += 1
    assert count == 3

    printed = run_session("$ make demo", installed_copy(tmp_path), tools)
    assert "--failure-rate 0.3" in printed
    assert re.search(r"100 done, 0 failed, [1-9]\d+ retries.*\nThe answer is 328350\n", printed)


def code_of(source: str) -> str:
    """Return *source* without its comments and docstrings."""
    return ast.unparse(ast.parse(re.sub(r'""".*?"""', "", source, flags=re.DOTALL)))


@pytest.mark.parametrize("name", init.APP_FILES)
def test_readme_shows_the_files_that_init_writes(name: str) -> None:
    shown = next(content for _, content in blocks(README.read_text()) if name_of(content) == name)
    assert code_of(shown) == code_of(init.read_template(name))


def test_ellipsis_hides_only_the_lines_in_its_place() -> None:
    assert shortened("a\nb\nc\nd\ne\n", "a\n...\nd\ne\n") == "a\n...\nd\ne\n"
    assert shortened("a\nb\nc\nd\nx\n", "a\n...\nd\ne\n") == "a\n...\nd\nx\n"


def rewrite(text: str, workdir: Path) -> str:
    """The README's text with what its commands print now."""
    for shown, actual in sessions(text, workdir, environment_with_tools(workdir)):
        text = text.replace(shown, re.sub(r"(/[\w.-]+)+/squares", "/home/ada/squares", actual), 1)
    return text


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        README.write_text(rewrite(README.read_text(), Path(directory)))
