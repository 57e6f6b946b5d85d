"""Tests that a whole batch runs at BOINC projects that are valid but set up unusually.

``StandIn`` is a fake project with a real database, and ``World`` plays its daemons and hosts.  One
job of the program always fails, with ``ValueError: unlucky``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import PASSWORD, StandIn
from boinc_project.recovery import EXPECTED, FILES
from boinc_project.world import World

TABLES = ("workunit", "result", "batch", "user", "app", "host")


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    mariadb.require()
    project = StandIn(tmp_path / "project")
    world = World(project)
    yield world
    world.close()
    project.close()


def without_a_user(world: World) -> None:
    """Delete all accounts, as on a project where nobody has registered yet."""
    world.project.execute("delete from user")


def with_tables_in_latin1(world: World) -> None:
    """Convert the tables to Latin-1, as on servers that were set up long ago."""
    for table in TABLES:
        world.project.execute(f"alter table {table} convert to character set latin1")


def with_a_password_in_accents(world: World) -> None:
    """Use a database password with accented letters, and with characters that XML must escape."""
    with closing(mariadb.connect()) as server, server.cursor() as cursor:
        cursor.execute(
            f"alter user {world.project.name}@localhost identified by 'p\u00e2\u00df <&'"
        )
    path = world.project.root / "config.xml"
    path.write_text(path.read_text().replace(PASSWORD, "p\u00e2\u00df &lt;&amp;"))


def with_purging_at_age_0(world: World) -> None:
    """Purge (delete) the rows of each job as soon as BOINC has finished with it."""
    step = world.step

    def step_and_purge() -> bool:
        changed = step()
        world.purge()
        return changed

    world.step = step_and_purge  # type: ignore[method-assign]  # one more daemon


@pytest.mark.parametrize(
    "make_unusual",
    [
        without_a_user,
        with_tables_in_latin1,
        with_a_password_in_accents,
        with_purging_at_age_0,
    ],
)
def test_batch_runs_in_unusual_project_setup(
    world: World, tmp_path: Path, make_unusual: Callable[[World], None]
) -> None:
    """The job directory's name also contains an accented and a Cyrillic letter."""
    make_unusual(world)
    workdir = BoincWorkdir(tmp_path / "job \u00e9 \u0436", world.project, FILES)
    with world.at_work():
        run = workdir.run()
    # Immediate purging may delete a failed job's stderr before the master has read it.
    purged = "too many errors, the hosts' reports are no longer in the project's database"
    answer = run.stdout.replace(purged, "ValueError: unlucky")
    assert (run.code, answer) == (0, EXPECTED), run
    assert not re.search("Traceback|Error:(?! unlucky)", run.stderr), run.stderr
