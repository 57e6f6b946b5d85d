"""A slave that is fixed in the middle of a batch at a real project: re-signed, and run."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn
from boinc_project.world import World
from changing_programs import PHASES, WITH_CENTRE
from clients import until
from masters import finish, waits_for_a_lock

SLAVE = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output
number = pyboinc_get_input().number
if number == 2:
    raise ValueError("unlucky")
pyboinc_return_output(Output(number))
"""


class Author(BoincWorkdir):
    """A job directory whose master does not know the project's private key."""

    @property
    def environ(self) -> Mapping[str, str]:  # type: ignore[override]  # it is read only
        return {n: v for n, v in super().environ.items() if n != "PYBOINC_SIGNING_KEY"}

    def cli(self, *words: object) -> str:
        """Run a command of PyBOINC's, and return what it says."""
        run = self.run(command=[sys.executable, "-m", "pyboinc", *map(str, words)])
        assert run.code == 0, run
        return run.stdout

    def sign(self) -> str:
        """Do what the master asks for."""
        return self.cli("sign", "--key", self.project.key, "--yes")


@pytest.fixture
def author(tmp_path: Path) -> Iterator[Author]:
    mariadb.require()
    project = StandIn(tmp_path / "project")
    world = World(project)
    with world.at_work():
        yield Author(tmp_path / "job", project, {"app_slave.py": SLAVE})
    world.close()
    project.close()


def test_fixed_slave_is_signed_and_run(author: Author) -> None:
    """sign: the archive that the jobs run now, whatever they were called with."""
    assert "it is not signed yet" in author.run("--max-errors=1").stderr
    assert "Signed:" in author.sign()
    assert author.run("--max-errors=1").code == 1
    (author / "app_slave.py").write_text(SLAVE.replace("number == 2", "False"))
    assert "Later changes are not signed (app_slave.py changed)" in author.sign()

    assert author.run("--accept-changes").code == 1  # the failed job has not been asked for again
    assert "Signed:" in author.sign()
    author.cli("rerun", "--failed")
    run = author.run()

    assert (run.code, run.stdout) == (0, "The answer is 6\n"), run
    assert "unlucky" not in run.stderr


SLOW = """#!/bin/sh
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


def test_jobs_created_after_kill_are_not_taken_for_new_slave(author: Author) -> None:
    """Recovery: what create_work still makes of the earlier slave doesn't pass for the new one."""
    root = author.project.root
    program = root / "bin/create_work"
    program.rename(root / "bin/real")
    program.write_text(SLOW.format(root=root))
    program.chmod(0o755)
    key = {"PYBOINC_SIGNING_KEY": str(author.project.key)}
    (author / "app_slave.py").write_text(SLAVE.replace("number == 2", "False"))
    killed = author.start(environ=key)
    until((root / "begun").exists)
    killed.kill()
    killed.communicate()
    (author / "app_slave.py").write_text(SLAVE.replace("if number == 2", "number *= 10\nif False"))
    master = author.start(environ=key)
    until(lambda: waits_for_a_lock(master.pid) or (root / "go").exists())
    (root / "go").touch()
    run = finish(master)
    assert run.stdout == "The answer is 60\n", run


def test_changed_slave_finishes_later_phase_with_its_data(
    author: Author, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A changed slave does what is left of a later phase, with the file of that phase."""
    monkeypatch.setenv("SIGNS", str(author.project.root))
    key = {"PYBOINC_SIGNING_KEY": str(author.project.key)}
    (author / "app_master.py").write_text(PHASES)
    (author / "app_slave.py").write_text(WITH_CENTRE.format(version="old"))
    killed = author.start(environ=key)
    until((author.project.root / "began").exists)
    killed.kill()
    killed.communicate()
    (author / "app_slave.py").write_text(WITH_CENTRE.format(version="new"))
    master = author.start("--accept-changes", environ=key)
    until(lambda: author.select("select id from workunit where error_mask != 0"))
    (author.project.root / "go on").touch()
    run = finish(master)
    assert run.stdout == "old a, old a, old a, old a\nnew b, new b, new b, new b\n", run
