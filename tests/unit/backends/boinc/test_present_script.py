"""Tests the validator scripts ``pyboinc_present`` and ``pyboinc_same``, which run no user code.

They exit with 0 to accept, with 1 to reject, and with 3 to make BOINC try again later.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from pyboinc.backends.boinc import scripts


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A project with both scripts and three uploaded outputs, of which two are identical.

    ``one`` and ``same`` contain "e", and ``other`` contains "r".
    """
    for name in (scripts.PRESENT, scripts.SAME):
        path = tmp_path / "bin" / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(scripts.read_script(name))
        path.chmod(0o755)
    (tmp_path / "tmp").mkdir()
    for name in ("3f/one", "a/other", "b/same"):
        path = tmp_path / "upload" / name
        path.parent.mkdir(parents=True)
        path.write_text(name[-1])
    (tmp_path / "upload/b/same").write_text("e")
    return tmp_path


def exit_status(project: Path, name: str, *outputs: str) -> int:
    paths = [str(project / output) for output in outputs]
    return subprocess.run([f"../bin/{name}", *paths], cwd=project / "tmp", check=False).returncode


def test_a_result_without_an_output_is_an_error(project: Path) -> None:
    """A missing output is the host's fault, unless the whole upload directory is missing.

    A missing subdirectory, such as ``77``, is no excuse: BOINC creates one only when a file
    arrives.
    """
    assert exit_status(project, scripts.PRESENT, "upload/3f/one") == 0
    assert exit_status(project, scripts.PRESENT, "upload/3f/none") == 1
    assert exit_status(project, scripts.PRESENT, "upload/77/none") == 1
    assert exit_status(project, scripts.PRESENT, "elsewhere/77/none") == 3


def test_two_outputs_are_compared_byte_for_byte(project: Path) -> None:
    assert exit_status(project, scripts.SAME, "upload/3f/one", "upload/b/same") == 0
    assert exit_status(project, scripts.SAME, "upload/3f/one", "upload/a/other") == 1
