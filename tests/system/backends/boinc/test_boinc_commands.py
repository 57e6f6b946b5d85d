"""Tests commands on a batch at a BOINC project, in a shell where PYBOINC_DIR is not set.

That variable names the project's directory.  Without it, the commands must find the project through
the job directory's run record.
"""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn
from boinc_project.recovery import FILES, compute
from boinc_project.world import World
from runs.masters import Run

from pyboinc.backends.boinc.batch_rows import BatchState


class WorkdirWithoutSettings(BoincWorkdir):
    """A job directory whose programs run without the project's environment variables."""

    @property
    def environ(self) -> dict[str, str]:
        return {}

    def cli(self, *words: str) -> Run:
        """Run a ``pyboinc`` command."""
        return self.run(command=[sys.executable, "-m", "pyboinc", *words])


@pytest.fixture
def workdir(tmp_path: Path) -> Iterator[WorkdirWithoutSettings]:
    """A job directory with a finished batch, in which one of four jobs has failed."""
    mariadb.require()
    project = StandIn(tmp_path / "project")
    world = World(project)
    world.compute = compute
    workdir = WorkdirWithoutSettings(tmp_path / "job", project, FILES)
    environ = {"PYBOINC_DIR": "../project", "PYBOINC_SIGNING_KEY": str(project.key)}
    with world.at_work():
        assert workdir.run(environ=environ).code == 0
        yield workdir
    world.close()
    project.close()


def test_commands_find_project_without_environment_variable(
    workdir: WorkdirWithoutSettings,
) -> None:
    assert "4 of 4 handled: 3 done, 1 failed" in workdir.cli("status").stdout
    assert "unlucky" in workdir.cli("errors").stdout
    assert "output: Output(value=1)" in workdir.cli("output", "1").stdout
    root = workdir.project.root
    checked = workdir.cli("doctor", "--no-trial").stdout
    assert f"to check that: pyboinc doctor {workdir.path} --project {root}\n" in checked
    assert workdir.cli("rerun", "--failed").code == 0
    assert workdir.cli("cancel").code == 0


def test_commands_show_local_state_if_project_is_missing(workdir: WorkdirWithoutSettings) -> None:
    root = workdir.project.root
    away = root.rename(root.with_name("away"))
    try:
        runs = [workdir.cli(*command.split()) for command in ("status", "errors --all", "output 1")]
    finally:
        away.rename(root)
    for run, text in zip(runs, ("3 done, 1 failed", "unlucky", "Output(value=1)"), strict=True):
        assert text in run.stdout
        assert run.stderr.count(f"{root} is not a BOINC project") == 1
        assert "showing only what is in the job directory" in run.stderr
    assert [run.code for run in runs] == [1, 1, 0]
    assert "Retries are not shown" in runs[1].stdout


def test_master_finds_project_but_requires_explicit_backend(
    workdir: WorkdirWithoutSettings,
) -> None:
    """Jobs must never be sent to volunteers unless the user asks for that."""
    workdir.cli("rerun", "--failed")
    assert "continue with --backend boinc" in workdir.run().stderr
    assert workdir.run("--backend=boinc").code == 0


def test_fresh_finds_project_of_abandoned_batch(workdir: WorkdirWithoutSettings) -> None:
    """``--fresh`` starts a new batch, and must cancel the old one at its project.

    If it could not find the project, it would warn that the old batch is "not cancelled".
    """
    run = workdir.run("--fresh")
    assert run.code == 0 and "not cancelled" not in run.stderr, run


def test_ctrl_c_says_that_the_jobs_continue(tmp_path: Path) -> None:
    mariadb.require()
    with closing(StandIn(tmp_path / "project")) as project:
        workdir = BoincWorkdir(tmp_path / "job", project)
        master = workdir.start(command=(sys.executable, "app_master.py"))
        while not project.workunits() or project.batch()["state"] != BatchState.IN_PROGRESS:
            assert master.poll() is None
            time.sleep(0.05)
        master.send_signal(signal.SIGINT)
        _, stderr = master.communicate()
    assert stderr.endswith("\n  the jobs continue at the project; to cancel them: pyboinc cancel\n")
