"""Tests that a slave which is edited during a batch at a BOINC project is signed again and run."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn
from boinc_project.world import World
from job_hosts.clients import until
from runs.changing_programs import PHASES, WITH_CENTRE
from runs.masters import finish, waits_for_a_lock

SLAVE = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output
number = pyboinc_get_input().number
if number == 2:
    raise ValueError("unlucky")
pyboinc_return_output(Output(number))
"""


class WorkdirWithoutKey(BoincWorkdir):
    """A job directory whose master does not know the project's private key."""

    @property
    def environ(self) -> Mapping[str, str]:  # type: ignore[override]  # it is read only
        return {n: v for n, v in super().environ.items() if n != "PYBOINC_SIGNING_KEY"}

    def cli(self, *words: object) -> str:
        """Run a ``pyboinc`` command, and return its output."""
        run = self.run(command=[sys.executable, "-m", "pyboinc", *map(str, words)])
        assert run.code == 0, run
        return run.stdout

    def sign(self) -> str:
        """Run ``pyboinc sign`` with the project's key, and return its output."""
        return self.cli("sign", "--key", self.project.key, "--yes")


@pytest.fixture
def workdir(tmp_path: Path) -> Iterator[WorkdirWithoutKey]:
    mariadb.require()
    project = StandIn(tmp_path / "project")
    world = World(project)
    with world.at_work():
        yield WorkdirWithoutKey(tmp_path / "job", project, {"app_slave.py": SLAVE})
    world.close()
    project.close()


def test_fixed_slave_is_signed_and_run(workdir: WorkdirWithoutKey) -> None:
    assert "it is not signed yet" in workdir.run("--max-errors=1").stderr
    assert "Signed:" in workdir.sign()
    assert workdir.run("--max-errors=1").code == 1
    (workdir / "app_slave.py").write_text(SLAVE.replace("number == 2", "False"))
    assert "Later changes are not signed (app_slave.py changed)" in workdir.sign()

    assert workdir.run("--trust-old-results").code == 1  # the failed job is not rerun automatically
    assert "Signed:" in workdir.sign()
    workdir.cli("rerun", "--failed")
    run = workdir.run()

    assert (run.code, run.stdout) == (0, "The answer is 6\n"), run
    assert "unlucky" not in run.stderr


# A wrapper for create_work, BOINC's program that creates jobs.  Its first run creates the file
# `begun`, and waits for the file `go`.  The test or a second run creates `go`, and a second run
# then waits until the first has finished.
SLOW_CREATE_WORK = """#!/bin/sh
# The first one makes its jobs when it is let: at the latest when there is a second one.
cd {root} || exit 1
if mkdir first 2> /dev/null; then
    read -r line
    touch begun
    until [ -e go ]; do sleep 0.02; done
    {{ printf '%s\\n' "$line"; cat; }} | bin/real "$@"
    touch done
    exit
fi
touch go
until [ -e done ]; do sleep 0.02; done
exec bin/real "$@"
"""


def test_jobs_created_after_kill_are_not_taken_for_new_slave(workdir: WorkdirWithoutKey) -> None:
    """The killed master's create_work outlives it, and creates jobs with the old slave.

    The next master must not mistake them for jobs of the edited slave, which multiplies by 10.
    """
    root = workdir.project.root
    program = root / "bin/create_work"
    program.rename(root / "bin/real")
    program.write_text(SLOW_CREATE_WORK.format(root=root))
    program.chmod(0o755)
    key_environment = {"PYBOINC_SIGNING_KEY": str(workdir.project.key)}
    (workdir / "app_slave.py").write_text(SLAVE.replace("number == 2", "False"))
    killed = workdir.start(environ=key_environment)
    until((root / "begun").exists)
    killed.kill()
    killed.communicate()
    (workdir / "app_slave.py").write_text(SLAVE.replace("if number == 2", "number *= 10\nif False"))
    master = workdir.start(environ=key_environment)
    until(lambda: waits_for_a_lock(master.pid) or (root / "go").exists())
    (root / "go").touch()
    run = finish(master)
    assert run.stdout == "The answer is 60\n", run


def test_changed_slave_finishes_later_phase_with_its_data(
    workdir: WorkdirWithoutKey, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The edited slave must get the data file of the phase that it finishes.

    The master ``PHASES`` writes "a" into a data file for its first phase, and "b" for its second.
    Each output is the slave's version and that letter.  In the second phase, the old slave creates
    the file ``began`` in the directory $SIGNS, and waits for ``go on`` there.
    """
    monkeypatch.setenv("SIGNS", str(workdir.project.root))
    key_environment = {"PYBOINC_SIGNING_KEY": str(workdir.project.key)}
    (workdir / "app_master.py").write_text(PHASES)
    (workdir / "app_slave.py").write_text(WITH_CENTRE.format(version="old"))
    killed = workdir.start(environ=key_environment)
    until((workdir.project.root / "began").exists)
    killed.kill()
    killed.communicate()
    (workdir / "app_slave.py").write_text(WITH_CENTRE.format(version="new"))
    master = workdir.start("--trust-old-results", environ=key_environment)
    # Wait until the master has cancelled the old slave's jobs.
    until(lambda: workdir.select("select id from workunit where error_mask != 0"))
    (workdir.project.root / "go on").touch()
    run = finish(master)
    assert run.stdout == "old a, old a, old a, old a\nnew b, new b, new b, new b\n", run
