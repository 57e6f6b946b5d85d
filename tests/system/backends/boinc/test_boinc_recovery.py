"""A master on a BOINC project is killed before every step that it takes there.

The steps are the rows of "A real project" in steps.md.  For each row a real process is killed just
before it reaches the step; then the program is run again and must end as if nothing had happened:
the same answer, one job for each call.  Each of ROWS is tried once, at an occurrence
drawn from the seed; PYBOINC_TEST_EVERY_STEP=1 tries every step, at each occurrence.
"""

from __future__ import annotations

import os
import random
import re
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn
from boinc_project.recovery import EXPECTED, FILES, check_recovery, compute
from boinc_project.world import World
from masters import crash
from protocol_steps import named
from source import ROOT

pytestmark = pytest.mark.unmeasured

EVERY_STEP = os.environ.get("PYBOINC_TEST_EVERY_STEP", "") not in ("", "0")


@dataclass(frozen=True)
class Row:
    """A row of the table: before which step the master is killed."""

    step: str
    about: str

    def __str__(self) -> str:
        return f"{self.step} {self.about}".rstrip()


def rows() -> Iterator[Row]:
    """The rows of the table: one for each step named in the second cell of a line."""
    for line in (ROOT / "tests/steps.md").read_text().splitlines():
        if re.match(r"\| B[0-9]", line):
            for *steps, about in named(line):
                for step in steps:
                    yield Row(step, about)


ROWS = [row for row in dict.fromkeys(rows()) if EVERY_STEP or row.step not in ("write", "fsync")]
"""A kill before "write" or "fsync" leaves the project as one before the "publish" after them."""

FURTHER = re.compile(
    r"insert |publish .*signed|note |stage pyb_slave|sync |template |remove (?!.*/batches/)"
)
"""Rows that leave a project much as one next to them does: they are for `make sweep`."""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StandIn]:
    """A project for all tests of this module: each has a batch of its own."""
    mariadb.require()
    made = StandIn(tmp_path_factory.mktemp("project") / "project")
    yield made
    made.close()


@pytest.fixture(scope="module")
def world(project: StandIn) -> Iterator[World]:
    """Daemons and volunteers, who wait to be let work."""
    made = World(project)
    made.compute = compute
    yield made
    made.close()


@pytest.fixture(scope="module")
def reached(
    project: StandIn, world: World, tmp_path_factory: pytest.TempPathFactory
) -> list[tuple[str, str]]:
    """The steps of a run that nobody kills, in their order."""
    path = tmp_path_factory.mktemp("reference")
    forget_templates(project)
    workdir = BoincWorkdir(path / "job", project, FILES)
    with world.at_work():
        run = workdir.run(environ={"PYBOINC_TEST_STEPS": str(path / "steps")})
    workdir.check(run, EXPECTED)
    lines = [line.split("\t") for line in (path / "steps").read_text().splitlines()]
    return [(step, about) for _, step, about in lines]


def forget_templates(project: StandIn) -> None:
    """Let the next batch be the first of its limits, that makes a template for them."""
    for template in (project.root / "templates").glob("*_in"):
        template.unlink()


def occurrences(row: Row, reached: list[tuple[str, str]]) -> int:
    """How often a run reaches the step of a row."""
    return sum(step == row.step and fnmatchcase(about, row.about) for step, about in reached)


# ---------------------------------------------------------------- what happens before


def kept(workdir: BoincWorkdir, world: World) -> None:
    """A run was killed, and an output could not be put into new/ when it came."""
    begun(workdir, world)
    world.settle()
    (outcome,) = (workdir / "new").glob("*_0.out")
    batch = outcome.name.partition("_")[0]
    (workdir.project.ours / "kept" / batch).mkdir()
    outcome.rename(workdir.project.ours / "kept" / batch / outcome.name)


def begun(workdir: BoincWorkdir, world: World) -> None:
    """A run was killed when its jobs had been made; nobody has begun to work."""
    killed = workdir.run(environ=crash("publish", "pyboinc_checkpoint"))
    assert killed.killed and workdir.crashed(), killed


BEFORE = {"take kept": kept, "cancel": begun}
FLAGS = {"cancel": ["--fresh"]}
"""For the steps that an ordinary run does not reach: what was before, and how it is run."""


# ---------------------------------------------------------------- every step


@pytest.mark.parametrize(
    "row",
    [
        pytest.param(row, marks=pytest.mark.sweep) if FURTHER.match(str(row)) else row
        for row in ROWS
    ],
    ids=str,
)
def test_master_recovers_from_kill_before_each_step(
    row: Row,
    project: StandIn,
    world: World,
    reached: list[tuple[str, str]],
    tmp_path: Path,
    seed: int,
) -> None:
    """Recovery on a project: the same answer, one job a call, every outcome handled in order."""
    number = occurrences(row, reached)
    if row.step in BEFORE:
        chosen = [1]
    else:
        assert number, f"{row} is never reached"
        every = range(1, number + 1)
        chosen = list(every) if EVERY_STEP else [random.Random(seed).choice(every)]
    for one in chosen:
        workdir = BoincWorkdir(tmp_path / f"job{one}", project, FILES)
        forget_templates(project)
        before = BEFORE.get(row.step)
        if before is not None:
            before(workdir, world)
        with nullcontext() if row.step == "cancel" else world.at_work():
            run = workdir.run(*FLAGS.get(row.step, []), environ=crash(row.step, row.about, one))
        check_recovery(workdir, world, run.killed)


def test_step_table_covers_all_project_steps(
    reached: list[tuple[str, str]], project: StandIn
) -> None:
    """Protocol: every step that is taken at a project is in the table, or in those of all runs."""
    text = (ROOT / "tests/steps.md").read_text()
    every = [row for row in text.splitlines() if re.match(r"\| [MB][0-9]", row)]
    known = []
    for line in every:
        known += [(name, names[-1]) for names in named(line) for name in names]
    missing = {
        f"{step} {about}"
        for step, about in reached
        if not any(
            # A failure is loaded, handled and retired as an output is.
            (
                step == one
                and (pattern == one or fnmatchcase(about.replace(".error", ".out"), pattern))
            )
            or (step == one and fnmatchcase(about, pattern))
            for one, pattern in known
        )
    }
    assert missing == set()


@pytest.mark.sweep
def test_master_recovers_from_repeated_kills(
    project: StandIn, world: World, tmp_path: Path, seed: int
) -> None:
    """Recovery on a project: crashes in the recovery from crashes, at any steps, change nothing."""
    workdir = BoincWorkdir(tmp_path / "job", project, FILES)
    draw = random.Random(seed)
    with world.at_work():
        for _ in range(5):
            step = draw.randint(1, 70)
            print("killed before step", step)
            workdir.run(environ=crash("*", "*", step))
            workdir.crashed()
            workdir.wait_for_processes()
        workdir.check(workdir.run(), EXPECTED)
        workdir.check_again(EXPECTED)
