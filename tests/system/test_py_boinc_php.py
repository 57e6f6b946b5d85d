"""Tests ``ops/py_boinc.php``, which locates the BOINC project and runs ``pyboinc setup``."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from boinc_project.project_directory import make_project, put_program, snapshot_tree
from source import ROOT

PHP = shutil.which("php")
SCRIPT = ROOT / "ops" / "py_boinc.php"
ECHO_ARGUMENTS = '#!/bin/sh\nprintf "%s|" "$@"\ncat\nexit 42\n'


@pytest.fixture
def pyboinc(tmp_path: Path) -> Path:
    """A directory with a fake `pyboinc` command that prints its arguments and stdin."""
    workdir = tmp_path / "some where"
    workdir.mkdir()
    put_program(workdir / "pyboinc", ECHO_ARGUMENTS)
    return workdir


@pytest.fixture
def project(tmp_path: Path) -> Path:
    return make_project(tmp_path / "my project")


def php(
    *arguments: str, cwd: Path, flags: tuple[str, ...] = (), stdin: str = "", **environ: object
) -> subprocess.CompletedProcess[str]:
    """Run ``py_boinc.php``; *flags* are for PHP itself, and *environ* sets variables."""
    if PHP is None:
        pytest.skip("PHP's command line is missing: apt-get install php-cli")
    return subprocess.run(
        [PHP, *flags, str(SCRIPT), *arguments],
        cwd=cwd,
        env={"PATH": "/usr/bin:/bin", **{name: str(value) for name, value in environ.items()}},
        input=stdin,
        capture_output=True,
        text=True,
        timeout=60,
    )


def test_wrapper_forwards_arguments_streams_and_exit_code(project: Path, pyboinc: Path) -> None:
    arguments = ("--dry-run", "a b", "$(touch owned)", "'", "*", "")
    path = f"{pyboinc}:/usr/bin:/bin"
    done = php(*arguments, cwd=project / "html" / "ops", stdin="typed", PATH=path)
    assert done.stderr == ""
    assert (done.returncode, done.stdout) == (42, f"setup|{project}|{'|'.join(arguments)}|typed")
    assert not list(project.rglob("owned"))


def test_environment_variables_override_discovery(
    project: Path, pyboinc: Path, tmp_path: Path
) -> None:
    command = pyboinc / "pyboinc"
    done = php(cwd=tmp_path, BOINC_PROJECT_DIR=project, PYBOINC=command)
    assert (done.returncode, done.stdout) == (42, f"setup|{project}|")
    done = php(cwd=project, BOINC_PROJECT_DIR=tmp_path, PYBOINC=command)
    assert (done.returncode, done.stdout) == (2, "")
    assert "no config.xml is there" in done.stderr


def test_project_variable_is_used_only_outside_a_project(
    project: Path, pyboinc: Path, tmp_path: Path
) -> None:
    command = pyboinc / "pyboinc"
    assert php(cwd=tmp_path, PYBOINC_DIR=project, PYBOINC=command).stdout == f"setup|{project}|"
    assert php(cwd=project, PYBOINC_DIR=tmp_path, PYBOINC=command).stdout == f"setup|{project}|"
    assert "PYBOINC_DIR is" in php(cwd=tmp_path, PYBOINC_DIR=tmp_path, PYBOINC=command).stderr


def test_missing_prerequisite_is_reported(project: Path, pyboinc: Path, tmp_path: Path) -> None:
    done = php(cwd=tmp_path)
    assert (done.returncode, done.stdout) == (2, "")
    assert "go to the directory of your project" in done.stderr
    done = php(cwd=project)
    assert (done.returncode, done.stdout) == (2, "")
    assert "pip install CLONE" in done.stderr
    done = php(cwd=project, PYBOINC=tmp_path / "none")
    assert done.returncode == 2
    assert "can not be run" in done.stderr
    flags = ("-d", "disable_functions=proc_open")
    done = php(cwd=project, flags=flags, PYBOINC=pyboinc / "pyboinc")
    assert (done.returncode, done.stdout) == (2, "")
    assert f"'{pyboinc}/pyboinc' setup '{project}'" in done.stderr


def test_wrapper_sets_up_project(project: Path, tmp_path: Path) -> None:
    command = tmp_path / "real"
    put_program(command, f'#!/bin/sh\nexec "{sys.executable}" -m pyboinc "$@"\n')
    before = snapshot_tree(project)
    done = php("--dry-run", cwd=project, PYBOINC=command)
    assert done.returncode == 0, done.stderr
    assert "+++ b/config.xml" in done.stdout
    assert snapshot_tree(project) == before
    done = php("--yes", "--no-make-key", cwd=project, PYBOINC=command)
    assert done.returncode == 0, done.stderr
    assert os.access(project / "bin/pyboinc_assimilate", os.X_OK)
    assert php("--app", "a b", cwd=project, PYBOINC=command).returncode == 2
