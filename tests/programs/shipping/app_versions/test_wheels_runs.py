"""Tests the call of pip that fetches an app version's packages.

The quick tests are in ``test_wheels.py``.
"""

from __future__ import annotations

import os
import subprocess
import zipfile
from pathlib import Path

import packaging.version  # noqa: F401  # for the test that empties sys.path

from pyboinc.shipping.app_versions.wheels import (
    PipDownload,
)


def test_one_pip_call_fetches_several_pins_without_dependencies(tmp_path: Path) -> None:
    for name, version in ("waves", 1), ("waves", 2), ("tides", 1):
        info = f"{name}-{version}.dist-info"
        with zipfile.ZipFile(tmp_path / f"{name}-{version}-py3-none-win_amd64.whl", "w") as wheel:
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\n")
            headers = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
            wheel.writestr(f"{info}/METADATA", f"{headers}Requires-Dist: absent\n")
    download = PipDownload(["waves==1", "tides==1"], "3.14", ["win_amd64"])
    command = [*download.command(str(tmp_path / "got")), "--no-index", f"--find-links={tmp_path}"]

    subprocess.run(command, check=True)

    releases = {name.partition("-py3")[0] for name in os.listdir(tmp_path / "got")}
    assert releases == {"waves-1", "tides-1"}
