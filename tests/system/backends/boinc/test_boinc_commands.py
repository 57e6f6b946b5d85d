"""A batch at a real project, looked at and changed where the project's settings were not typed."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn
from boinc_project.recovery import FILES, compute
from boinc_project.world import World
from masters import Run


class Elsewhere(BoincWorkdir):
    """A job directory whose user types in a terminal without any setting."""

    @property
    def environ(self) -> dict[str, str]:
        return {}

    def cli(self, *words: str) -> Run:
        """Run a command of PyBOINC's."""
        return self.run(command=[sys.executable, "-m", "pyboinc", *words])


@pytest.fixture
def workdir(tmp_path: Path) -> Iterator[Elsewhere]:
    """A job directory whose batch is done, but for a job that has failed."""
    mariadb.require()
    project = StandIn(tmp_path / "project")
    world = World(project)
    world.compute = compute
    workdir = Elsewhere(tmp_path / "job", project, FILES)
    given = {"PYBOINC_DIR": "../project", "PYBOINC_SIGNING_KEY": str(project.key)}
    with world.at_work():
        assert workdir.run(environ=given).code == 0
        yield workdir
    world.close()
    project.close()


def test_commands_find_project_without_environment_variable(workdir: Elsewhere) -> None:
    """status, errors, output, cancel: in another terminal, where PYBOINC_DIR is not set."""
    assert "4 of 4 handled: 3 done, 1 failed" in workdir.cli("status").stdout
    assert "unlucky" in workdir.cli("errors").stdout
    assert "output: Output(value=1)" in workdir.cli("output", "1").stdout
    root = workdir.project.root
    checked = workdir.cli("doctor", "--no-trial").stdout
    assert f"to check that: pyboinc doctor {workdir.path} --project {root}\n" in checked
    assert workdir.cli("rerun", "--failed").code == 0
    assert workdir.cli("cancel").code == 0


def test_commands_show_local_state_if_project_is_missing(workdir: Elsewhere) -> None:
    """status, errors, output: they show what lies in the job directory, and say why it is all."""
    root = workdir.project.root
    away = root.rename(root.with_name("away"))
    try:
        shown = [workdir.cli(*verb.split()) for verb in ("status", "errors --all", "output 1")]
    finally:
        away.rename(root)
    for run, text in zip(shown, ("3 done, 1 failed", "unlucky", "Output(value=1)"), strict=True):
        assert text in run.stdout
        assert run.stderr.count(f"{root} is not a BOINC project") == 1
        assert "showing only what is in the job directory" in run.stderr
    assert [run.code for run in shown] == [1, 1, 0]


def test_master_finds_project_but_requires_explicit_backend(workdir: Elsewhere) -> None:
    """Masters: the backend must be named, so nobody's jobs go to volunteers unasked."""
    workdir.cli("rerun", "--failed")
    assert "continue with --backend boinc" in workdir.run().stderr
    assert workdir.run("--backend=boinc").code == 0


def test_fresh_cancels_abandoned_batch_at_project(workdir: Elsewhere) -> None:
    """--fresh: volunteers compute nothing for a batch whose program now runs on the laptop."""
    run = workdir.run("--fresh")
    assert run.code == 0 and "not cancelled" not in run.stderr, run
