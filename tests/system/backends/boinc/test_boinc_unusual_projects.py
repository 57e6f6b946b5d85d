"""A whole batch at projects that are not as one expects, and which nobody has to fix for it."""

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

pytestmark = pytest.mark.unmeasured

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
    """Nobody has registered there yet."""
    world.project.execute("delete from user")


def with_tables_in_latin1(world: World) -> None:
    """As servers have them that were set up long ago."""
    for table in TABLES:
        world.project.execute(f"alter table {table} convert to character set latin1")


def with_a_password_in_accents(world: World) -> None:
    """And with what XML has to escape."""
    with closing(mariadb.connect()) as server, server.cursor() as cursor:
        cursor.execute(
            f"alter user {world.project.name}@localhost identified by 'p\u00e2\u00df <&'"
        )
    path = world.project.root / "config.xml"
    path.write_text(path.read_text().replace(PASSWORD, "p\u00e2\u00df &lt;&amp;"))


def with_purging_at_age_0(world: World) -> None:
    """Rows go as soon as BOINC has done with them."""
    step = world.step

    def and_purge() -> bool:
        changed = step()
        world.purge()
        return changed

    world.step = and_purge  # type: ignore[method-assign]  # one more daemon


@pytest.mark.parametrize(
    "is_odd",
    [
        without_a_user,
        with_tables_in_latin1,
        with_a_password_in_accents,
        with_purging_at_age_0,
    ],
)
def test_batch_runs_in_unusual_project_setup(
    world: World, tmp_path: Path, is_odd: Callable[[World], None]
) -> None:
    """Projects: the same answer from a directory with letters of two scripts."""
    is_odd(world)
    workdir = BoincWorkdir(tmp_path / "job \u00e9 \u0436", world.project, FILES)
    with world.at_work():
        run = workdir.run()
    # Who purges at age 0 may have removed a host's words before the master can ask for them.
    purged = "too many errors, the hosts' reports are no longer in the project's database"
    answer = run.stdout.replace(purged, "ValueError: unlucky")
    assert (run.code, answer) == (0, EXPECTED), run
    assert not re.search("Traceback|Error:(?! unlucky)", run.stderr), run.stderr
