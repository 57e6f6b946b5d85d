"""Tests which files and which versions of packages are bundled in an app version."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import zipfile
from collections.abc import Mapping
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import packaging.version  # noqa: F401  # for the test that empties sys.path
import pytest

from pyboinc.lab.server.packages.wheel_store import WheelStore
from pyboinc.shipping.app_versions import wheels
from pyboinc.shipping.app_versions.bytecode import add_pycache
from pyboinc.shipping.app_versions.runtimes import TARGETS, RuntimeTarball
from pyboinc.shipping.app_versions.wheels import (
    PipDownload,
    Wheels,
    _installed_files,
    _installed_versions,
)
from pyboinc.slave.wheel_layout import Layout

RUNTIMES = dict.fromkeys(TARGETS, RuntimeTarball("", "", "3.14.7", ""))
INTEL_MAC = "x86_64-apple-darwin"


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


def test_build_asks_pip_for_the_abi_of_the_hosts_python(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the option, a free-threaded Python gets wheels that only its own kind can import."""
    monkeypatch.setattr(subprocess, "run", run := Mock(return_value=Mock(returncode=0)))
    monkeypatch.setattr(wheels, "_installed_versions", dict)
    monkeypatch.setattr(wheels, "packages_distributions", dict)
    Wheels(["waves"], tmp_path).fetch({INTEL_MAC: RUNTIMES[INTEL_MAC]})
    assert "--abi=cp314" in run.call_args.args[0]


def test_lab_asks_pip_for_the_abi_of_the_hosts_python(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pip = Mock(returncode=0, communicate=AsyncMock(return_value=(b"", b"")))
    monkeypatch.setattr(asyncio, "create_subprocess_exec", start := AsyncMock(return_value=pip))
    asyncio.run(WheelStore(tmp_path).fetch("waves", "3.14", ["win_amd64"]))
    assert "--abi=cp314" in start.call_args.args


def test_selection_has_the_text_that_labs_have_stored_hashes_of() -> None:
    selection = PipDownload(["waves==1"], "3.14", ["win_amd64"]).selection
    assert selection == ["waves==1", "--python-version=3.14", "--platform=win_amd64"]


@pytest.mark.parametrize(
    ("requirement", "installed", "newest", "blamed"),
    [
        ("waves", {"Waves": "51.0"}, {INTEL_MAC: "48.0"}, INTEL_MAC),
        ("waves>=1", {"waves": "51.0"}, {"windows_x86_64": "50.0", INTEL_MAC: "48.0"}, INTEL_MAC),
        ("waves", {"waves": "51.0"}, {"windows_x86_64": "48.0"}, "windows_x86_64"),
        ("waves<49", {"waves": "51.0"}, dict.fromkeys(TARGETS, "48.0"), None),
        ("waves", {"waves": "48.0.0"}, {INTEL_MAC: "48.0"}, None),
        ("waves", {}, {INTEL_MAC: "48.0"}, None),
    ],
)
def test_platform_that_lowers_the_installed_version_is_named(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    requirement: str,
    installed: dict[str, str],
    newest: dict[str, str],
    blamed: str | None,
) -> None:
    def download(_: Wheels, platform: str, python: object, bounds: Mapping[str, str]) -> None:
        version = min(newest.get(platform, "51.0"), bounds.get("waves", "51.0"))[:4]
        (tmp_path / platform).mkdir(exist_ok=True)
        for earlier in (tmp_path / platform).iterdir():
            earlier.unlink()
        (tmp_path / platform / f"waves-{version}-py3-none-any.whl").touch()

    monkeypatch.setattr(Wheels, "_download", download)
    monkeypatch.setattr(wheels, "_installed_versions", installed.copy)
    monkeypatch.setattr(wheels, "packages_distributions", dict)
    warning = (
        "all platforms get waves 48.0 instead of the installed 51.0, because pip finds no newer "
        f"wheel that suits {blamed}"
    )
    assert Wheels([requirement], tmp_path).fetch(RUNTIMES) == ([warning] if blamed else [])
