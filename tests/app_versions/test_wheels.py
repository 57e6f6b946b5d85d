"""Tests which files and which versions of packages are bundled in an app version."""

from __future__ import annotations

import sys
import zipfile
from pathlib import Path

import packaging.version  # noqa: F401  # for the test that empties sys.path
import pytest

from pyboinc.app_versions.bytecode import add_pycache
from pyboinc.app_versions.wheels import _installed_files, _installed_versions
from pyboinc.slave.wheel_layout import Layout


def test_packages_keep_tests_stubs_and_sources(tmp_path: Path) -> None:
    """A package may read any of its files at run time, as PyTensor does its C sources."""
    with zipfile.ZipFile(tmp_path / "a.whl", "w") as wheel:
        for name in ("a/__init__.py", "a/__init__.pyi", "a/tests/helper.py", "a/fast.c"):
            wheel.writestr(name, "")
    layout = Layout("3.12", is_windows=False)
    installed = _installed_files(tmp_path / "a.whl", layout)
    files = add_pycache({path.removeprefix(f"{layout.library}/"): data for path, data in installed})
    assert {"a/__init__.py", "a/__init__.pyi", "a/tests/helper.py", "a/fast.c"} < files.keys()
    assert f"a/__pycache__/__init__.{sys.implementation.cache_tag}.pyc" in files


def test_first_installed_version_on_sys_path_is_preferred(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for version in "1.0", "2.0":
        info = tmp_path / version / f"twice-{version}.dist-info"
        info.mkdir(parents=True)
        (info / "METADATA").write_text(f"Name: twice\nVersion: {version}\n")
    monkeypatch.setattr(sys, "path", [str(tmp_path / "2.0"), str(tmp_path / "1.0")])

    assert _installed_versions() == {"twice": "2.0"}
