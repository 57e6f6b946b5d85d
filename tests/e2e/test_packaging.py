"""What is shipped: the wheel and the sdist hold what they must."""

from __future__ import annotations

import configparser
import importlib.metadata
import re
import sys
import tarfile
import zipfile
from pathlib import Path

import distributions
import pytest
from source import PACKAGE, ROOT, SIMULATOR, modules

pytestmark = pytest.mark.unmeasured

OPTIONAL = {"joblib", "pandas", "pytest"}
"""What only those import who have it: for models, tables and tests."""


def requirements(extra: str) -> set[str]:
    """Name the distributions that `pip install` brings along, with an extra or without ("")."""
    found = importlib.metadata.requires("pyboinc") or []
    return {
        re.split(r"[^\w.-]", line)[0].lower()
        for line in found
        if line.endswith(f'extra == "{extra}"') or (not extra and "extra ==" not in line)
    }


@pytest.mark.slow
def test_plain_install_covers_imports_of_every_command() -> None:
    """Packaging: whatever PyBOINC imports is one of its requirements, none an extra's."""
    imported = {each.name.split(".")[0] for module in modules() for each in module.imports}
    others = imported - sys.stdlib_module_names - {PACKAGE.name, SIMULATOR.name} - OPTIONAL
    homes = {
        path.parts[0].removesuffix(".py"): name
        for name in requirements("")
        for path in importlib.metadata.files(name) or ()
    }
    needed = {homes.get(name, name) for name in others}
    needed.add("pip")  # `pyboinc build` starts it
    assert requirements("") == needed


def test_former_extras_are_accepted() -> None:
    """Packaging: pip warns of an extra that it does not find, in words that look like a failure."""
    known = importlib.metadata.metadata("pyboinc").get_all("Provides-Extra") or []
    assert set(known) >= {"examples", "simulate", "boinc", "build", "compiled", "serve", "dev"}
    for name in ("simulate", "boinc", "build", "serve", "compiled"):
        assert requirements(name) == set()


def test_messages_name_only_installable_packages() -> None:
    """Packaging: PyBOINC is installed from its sources, so `pip install pyboinc[...]` fails."""
    told = [path for package in (PACKAGE, SIMULATOR) for path in package.rglob("*.py")]
    told += [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("ops/*")]
    assert [path for path in told if re.search(r"pip install\W+pyboinc", path.read_text())] == []


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return distributions.built(tmp_path_factory)


@pytest.fixture(scope="module")
def wheel(built: Path) -> zipfile.ZipFile:
    (path,) = built.glob("*.whl")
    return zipfile.ZipFile(path)


def test_the_wheel_holds_every_file_of_the_package(wheel: zipfile.ZipFile) -> None:
    """Packaging: all of our two packages, py.typed and data files too, and nothing else."""
    shipped = {name for name in wheel.namelist() if ".dist-info/" not in name}
    ours = {
        str(path.relative_to(package.parent))
        for package in (PACKAGE, SIMULATOR)
        for path in package.rglob("*")
        if path.is_file() and path.suffix != ".pyc"
    }
    assert shipped == ours
    assert "pyboinc/py.typed" in shipped


def test_wheel_declares_licence_and_entry_points(wheel: zipfile.ZipFile) -> None:
    """Packaging: LGPL-3.0-or-later with both texts, the command ``pyboinc``, its plugin."""
    (info,) = {name.split("/")[0] for name in wheel.namelist() if ".dist-info/" in name}
    metadata = wheel.read(f"{info}/METADATA").decode()
    assert "License-Expression: LGPL-3.0-or-later" in metadata
    for text in ("LICENSE", "COPYING"):
        assert wheel.read(f"{info}/licenses/{text}") == (ROOT / text).read_bytes()
    commands = configparser.ConfigParser()
    commands.read_string(wheel.read(f"{info}/entry_points.txt").decode())
    assert dict(commands["console_scripts"]) == {"pyboinc": "pyboinc.cli:main"}
    assert dict(commands["pytest11"]) == {"pyboinc": "pyboinc.pytest_plugin"}


def test_sdist_contains_development_files(built: Path) -> None:
    """Packaging: tests, examples, documents and both licence texts are in the sdist."""
    (path,) = built.glob("*.tar.gz")
    with tarfile.open(path) as archive:
        names = {name.split("/", 1)[1] for name in archive.getnames()}
    for wanted in (
        "COPYING",
        "LICENSE",
        "Makefile",
        "README.md",
        "examples/sum_of_squares/expected_output.txt",
        "tests/conftest.py",
        "tox.ini",
    ):
        assert wanted in names
