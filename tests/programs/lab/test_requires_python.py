"""Tests with the real pip that a lab heeds ``Requires-Python`` where it chooses a version."""

from __future__ import annotations

import asyncio
from zipfile import ZipFile

import pytest
from servers.package_site import files_of

from pyboinc.lab.server.packages.requirement_resolver import resolve
from pyboinc.lab.server.packages.wheel_store import WheelStore
from pyboinc.shipping.app_versions import WINDOWS

REQUIRES_PYTHON = {"helper-1": ">=3.8", "helper-2": ">=3.11.4", "helper-3": ">=3.13"}


@pytest.mark.parametrize(
    ("requirement", "python", "version"),
    [
        ("helper", "3.13.0", "3"),
        ("helper", "3.11.7", "2"),
        ("helper", "3.11.2", "1"),
        ("helper>=3", "3.11.7", "3"),  # no other will do, and it may work all the same
    ],
)
def test_host_gets_the_newest_version_for_its_python(
    tmp_path, monkeypatch, requirement, python, version
) -> None:
    for release, specifier in REQUIRES_PYTHON.items():
        files = files_of(release)
        files[f"{release}.dist-info/METADATA"] += f"\nRequires-Python: {specifier}\n"
        with ZipFile(tmp_path / f"{release}-py3-none-any.whl", "w") as wheel:
            for name, content in files.items():
                wheel.writestr(name, content)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    store = WheelStore(tmp_path)
    wheels = asyncio.run(resolve(store, [requirement], {}, python, WINDOWS))
    assert store.version_of(wheels["helper"]) == version
