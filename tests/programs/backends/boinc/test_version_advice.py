"""Tests the ``pyboinc build`` command that PyBOINC suggests when a project needs a new version.

The command must keep the packages of the current versions, and never guess a package's name.

A version's ``version.xml`` lists the modules that it bundles and, as its *record*, the requirements
that pip was given.  Where a package's name is unknown, the command has the placeholder
UNKNOWN_PACKAGE, and a ``#`` comment explains why.
"""

from __future__ import annotations

import shlex
from pathlib import Path
from unittest.mock import Mock
from xml.etree import ElementTree

import pytest
from boinc_project.project_directory import cached_key, config_of

from pyboinc.backends.boinc.configuration.app_versions import advise_new_version
from pyboinc.backends.boinc.project import Project
from pyboinc.errors import ConfigurationError
from pyboinc.jobs.jobdir.archive_store import ListedFiles
from pyboinc.lab.backend import LabBackend
from pyboinc.shipping.app_versions import (
    AppVersion,
    bundled_requirements,
    version_xml,
    write_version,
)
from pyboinc.shipping.app_versions.wheels import UNKNOWN_PACKAGE, Wheels

LINUX = "x86_64-pc-linux-gnu"
MACOS = "arm64-apple-darwin"


def add_version(
    root: Path, number: str, modules: list[str], requirements: list[str], platform: str = LINUX
) -> bytes:
    version = AppVersion("pyboinc", number, platform, cached_key("key"))
    files = [f"{module}/__init__.py" for module in modules]
    xml = version_xml(version, version.name, (), files, requirements)
    write_version(version, root, {"version.xml": xml})
    return xml


def install(site: Path, package: str, module: str, *, is_from_index: bool = True) -> None:
    """Create the metadata of an installed *package* that provides *module*."""
    metadata = site / f"{package.replace('-', '_')}-1.0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Name: {package}\nVersion: 1.0\n")
    (metadata / "top_level.txt").write_text(module)
    if not is_from_index:
        (metadata / "direct_url.json").write_text('{"url": "file:///src", "dir_info": {}}')


def advise(root: Path, *more_modules: str) -> tuple[list[str], str]:
    """Return the arguments of ``--with`` in the advice, and its text."""
    (root / "config.xml").write_text(config_of(root))
    text = str(advise_new_version(Project(root, "pyboinc"), {}, more_modules))
    words = shlex.split(text, comments=True)
    return [words[index + 1] for index, word in enumerate(words) if word == "--with"], text


def test_advice_repeats_the_requirements_of_the_current_versions(tmp_path: Path) -> None:
    add_version(tmp_path, "1.0", ["cv2", "numpy"], ["opencv-python-headless>=4,<5", "numpy==1.26"])

    packages, text = advise(tmp_path, "numpy")

    assert packages == ["numpy==1.26", "opencv-python-headless>=4,<5"]
    assert "#" not in text


def test_pin_of_a_newer_version_replaces_an_older_one(tmp_path: Path) -> None:
    add_version(tmp_path, "1.0", ["waves", "tides"], ["Sea_Waves==1", "tides"], LINUX)
    add_version(tmp_path, "1.1", ["waves"], ["sea-waves>=2", "sea-waves<3"], MACOS)

    assert advise(tmp_path)[0] == ["sea-waves<3", "sea-waves>=2", "tides"]


def test_packages_of_a_version_without_a_record_are_not_guessed(tmp_path: Path) -> None:
    add_version(tmp_path, "1.0", ["cv2", "numpy"], [])

    packages, text = advise(tmp_path)

    assert packages == [UNKNOWN_PACKAGE]
    assert "version 1.0 does not record its packages" in text
    assert "imported as cv2, numpy" in text
    with pytest.raises(ConfigurationError, match="expected the name of a package"):
        Wheels(packages, tmp_path)

    add_version(tmp_path, "1.1", ["cv2", "numpy"], ["opencv-python"], MACOS)
    assert advise(tmp_path)[0] == ["opencv-python"]


def test_missing_module_is_named_only_if_one_package_from_an_index_provides_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    install(tmp_path, "sea-waves", "waves")
    install(tmp_path, "our-tides", "tides", is_from_index=False)
    install(tmp_path, "coast-north", "coast")
    install(tmp_path, "coast-south", "coast")
    monkeypatch.syspath_prepend(tmp_path)

    packages, text = advise(tmp_path, "waves", "tides", "coast", "absent")

    assert packages == ["sea-waves", UNKNOWN_PACKAGE]
    assert "imported as absent, coast, tides" in text


def test_any_requirement_fits_into_version_xml(tmp_path: Path) -> None:
    """The requirements are stored in an XML comment, which must not contain ``--``."""
    requirements = ["a--b[x,y]>=1,<2", "c; sys_platform == 'win32'"]
    xml = add_version(tmp_path, "1.0", ["a"], requirements)

    assert ElementTree.fromstring(xml).tag == "version"
    assert bundled_requirements(xml) == requirements


def test_requirement_with_a_password_is_not_recorded(tmp_path: Path) -> None:
    xml = add_version(tmp_path, "1.0", ["a"], ["a @ https://ada:Zq81xkPw07@example.org/a.whl"])

    assert b"Zq81xkPw07" not in xml
    assert advise(tmp_path)[0] == [UNKNOWN_PACKAGE]


def test_member_of_a_lab_names_packages_and_not_modules(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The lab's administrator may not have these packages, and so can't look up their names."""
    install(tmp_path, "sea-waves", "waves")
    monkeypatch.syspath_prepend(tmp_path)
    backend = Mock(_packages=None)
    session = {"archives": [], "modules": [], "add_package": "pyboinc build --with"}
    backend._ensure_session.return_value = session
    backend._directory.archives.imports_of.return_value = ["waves", "absent"]
    backend._directory.archives.listed_files.return_value = ListedFiles()

    with pytest.raises(ConfigurationError, match=r"build --with '<package>' --with sea-waves$"):
        LabBackend._provide_packages(backend, "digest", "app_slave.py")
