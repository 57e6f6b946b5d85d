"""Tests the contents, metadata and requirements of the wheel and the sdist."""

from __future__ import annotations

import configparser
import importlib.metadata
import re
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
from runs import distributions
from source import PACKAGE, ROOT, SIMULATOR, modules

OPTIONAL = {"rattler", "h5py", "joblib", "pandas", "pytest"}
"""Packages that PyBOINC imports only for users who have installed them already."""


def requirements(extra: str) -> set[str]:
    """Return the distributions that *extra* requires; "" selects the base requirements."""
    declared = importlib.metadata.requires("pyboinc") or []
    return {
        re.split(r"[^\w.-]", line)[0].lower()
        for line in declared
        if line.endswith(f'extra == "{extra}"') or (not extra and "extra ==" not in line)
    }


def test_plain_install_covers_imports_of_every_command() -> None:
    imported = {
        statement.name.split(".")[0] for module in modules() for statement in module.imports
    }
    standard = sys.stdlib_module_names
    third_party = imported - standard - {PACKAGE.name, SIMULATOR.name} - OPTIONAL
    distribution_by_module = {
        path.parts[0].removesuffix(".py"): name
        for name in requirements("")
        for path in importlib.metadata.files(name) or ()
    }
    needed = {distribution_by_module.get(name, name) for name in third_party}
    # `pyboinc build` runs pip as a subprocess instead of importing it.
    needed.add("pip")
    assert requirements("") == needed


def test_messages_name_only_installable_packages() -> None:
    """No message or page may suggest installing ``pyboinc`` from PyPI: that is another project."""
    paths = [path for package in (PACKAGE, SIMULATOR) for path in package.rglob("*.py")]
    paths += [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("ops/*")]
    advice = re.compile(r"(?<!Do not run `)pip install\W+pyboinc")
    assert [path for path in paths if advice.search(path.read_text())] == []


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return distributions.built(tmp_path_factory)


@pytest.fixture(scope="module")
def wheel(built: Path) -> zipfile.ZipFile:
    (path,) = built.glob("*.whl")
    return zipfile.ZipFile(path)


def test_the_wheel_holds_every_file_of_the_package(wheel: zipfile.ZipFile) -> None:
    shipped = {name for name in wheel.namelist() if ".dist-info/" not in name}
    source_files = {
        str(path.relative_to(package.parent))
        for package in (PACKAGE, SIMULATOR)
        for path in package.rglob("*")
        if path.is_file() and path.suffix != ".pyc"
    }
    manual = {name for name in shipped if name.startswith("pyboinc_manual/")}
    assert shipped - manual == source_files
    assert "pyboinc_manual/index.md" in manual
    assert "pyboinc/py.typed" in shipped


def test_wheel_declares_licence_and_entry_points(wheel: zipfile.ZipFile) -> None:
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
