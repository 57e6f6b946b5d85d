"""Tests that a master on a BOINC project recovers from a kill before each step that it takes.

A *step* is a point in the code at which tests can kill the process, such as just before a file is
renamed.  The table "A real project" in tests/steps.md lists the steps.  For each row of it, a real
master is killed just before the step.  The program is then run again, and must give the same answer
as without the kill, with exactly one job for each call.

A step has a name and a *subject*, which is what it acts on, such as a file.  A run may reach a step
several times.  By default, the fixture ``seed`` selects one occurrence at random.
PYBOINC_TEST_EVERY_STEP=1 tests every step at each occurrence.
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
from runs.masters import crash
from runs.protocol_steps import steps_in_row
from source import ROOT

EVERY_STEP = os.environ.get("PYBOINC_TEST_EVERY_STEP", "") not in ("", "0")


@dataclass(frozen=True)
class KillPoint:
    """The *step* before which the master is killed, and a pattern for what the step acts on."""

    step: str
    subject: str

    def __str__(self) -> str:
        return f"{self.step} {self.subject}".rstrip()


def read_kill_points() -> Iterator[KillPoint]:
    """Yield a kill point for each step that the table's rows B1, B2, ... name."""
    for line in (ROOT / "tests/steps.md").read_text().splitlines():
        if re.match(r"\| B[0-9]", line):
            for *steps, subject in steps_in_row(line):
                for step in steps:
                    yield KillPoint(step, subject)


KILL_POINTS = [
    kill_point
    for kill_point in dict.fromkeys(read_kill_points())
    if EVERY_STEP or kill_point.step not in ("write", "fsync")
]
"""The kill points to test.

A file is written and synced under a temporary name, and then renamed by the step "publish".  A kill
before any of the three has the same effect, so by default only the last is tested.
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StandIn]:
    """An imitation of a BOINC project, shared by these tests: each has a batch of its own."""
    mariadb.require()
    stand_in = StandIn(tmp_path_factory.mktemp("project") / "project")
    yield stand_in
    stand_in.close()


@pytest.fixture(scope="module")
def world(project: StandIn) -> Iterator[World]:
    """The project's daemons and hosts, which do nothing until a test runs them."""
    idle_world = World(project)
    idle_world.compute = compute
    yield idle_world
    idle_world.close()


@pytest.fixture(scope="module")
def reference_steps(
    project: StandIn, world: World, tmp_path_factory: pytest.TempPathFactory
) -> list[tuple[str, str]]:
    """The (step, subject) pairs of a run that is not killed, in order."""
    path = tmp_path_factory.mktemp("reference")
    delete_templates(project)
    workdir = BoincWorkdir(path / "job", project, FILES)
    with world.at_work():
        run = workdir.run(environ={"PYBOINC_TEST_STEPS": str(path / "steps")})
    workdir.check(run, EXPECTED)
    lines = [line.split("\t") for line in (path / "steps").read_text().splitlines()]
    return [(step, subject) for _, step, subject in lines]


def delete_templates(project: StandIn) -> None:
    """Delete the XML files that describe jobs' inputs, so the next run has the step "template"."""
    for template in (project.root / "templates").glob("*_in"):
        template.unlink()


def count_occurrences(kill_point: KillPoint, reference_steps: list[tuple[str, str]]) -> int:
    """Return how often the reference run reached this kill point."""
    return sum(
        step == kill_point.step and fnmatchcase(subject, kill_point.subject)
        for step, subject in reference_steps
    )


# Preparations for steps that an ordinary run does not reach.


def leave_undelivered_output(workdir: BoincWorkdir, world: World) -> None:
    """Kill a master, and move an output to where the assimilator keeps undeliverable ones."""
    kill_after_jobs_are_created(workdir, world)
    world.settle()
    (outcome,) = (workdir / "new").glob("*_0.out")
    batch = outcome.name.partition("_")[0]
    (workdir.project.pyboinc_folder / "kept" / batch).mkdir()
    outcome.rename(workdir.project.pyboinc_folder / "kept" / batch / outcome.name)


def kill_after_jobs_are_created(workdir: BoincWorkdir, world: World) -> None:
    """Kill a master after it has created its jobs, and before any host has run one."""
    # The master writes this file as soon as every call has its job.
    killed = workdir.run(environ=crash("publish", "pyboinc_checkpoint"))
    assert killed.killed and workdir.crashed(), killed


PREPARATIONS = {"take kept": leave_undelivered_output, "cancel": kill_after_jobs_are_created}
FLAGS = {"cancel": ["--fresh"]}
"""The command-line flags that a master needs in order to reach a step."""


# The tests.


@pytest.mark.parametrize("kill_point", KILL_POINTS, ids=str)
def test_master_recovers_from_kill_before_each_step(
    kill_point: KillPoint,
    project: StandIn,
    world: World,
    reference_steps: list[tuple[str, str]],
    tmp_path: Path,
    seed: int,
) -> None:
    number = count_occurrences(kill_point, reference_steps)
    if kill_point.step in PREPARATIONS:
        chosen = [1]
    else:
        assert number, f"{kill_point} is never reached"
        all_occurrences = range(1, number + 1)
        chosen = (
            list(all_occurrences) if EVERY_STEP else [random.Random(seed).choice(all_occurrences)]
        )
    for occurrence in chosen:
        workdir = BoincWorkdir(tmp_path / f"job{occurrence}", project, FILES)
        delete_templates(project)
        prepare = PREPARATIONS.get(kill_point.step)
        if prepare is not None:
            prepare(workdir, world)
        # For "cancel" the hosts stay idle, so that there are unfinished jobs to cancel.
        with nullcontext() if kill_point.step == "cancel" else world.at_work():
            run = workdir.run(
                *FLAGS.get(kill_point.step, []),
                environ=crash(kill_point.step, kill_point.subject, occurrence),
            )
        check_recovery(workdir, world, run.killed)


def test_step_table_covers_all_project_steps(
    reference_steps: list[tuple[str, str]], project: StandIn
) -> None:
    """Each step must be in tests/steps.md: in a row B for BOINC, or a row M for all masters."""
    text = (ROOT / "tests/steps.md").read_text()
    table_rows = [row for row in text.splitlines() if re.match(r"\| [MB][0-9]", row)]
    known = []
    for line in table_rows:
        # Each group of names ends in its subject.  A step without one is paired with itself.
        known += [(name, names[-1]) for names in steps_in_row(line) for name in names]
    missing = {
        f"{step} {subject}"
        for step, subject in reference_steps
        if not any(
            # The table's patterns for outputs also cover failure reports.
            (
                step == known_step
                and (
                    pattern == known_step or fnmatchcase(subject.replace(".error", ".out"), pattern)
                )
            )
            or (step == known_step and fnmatchcase(subject, pattern))
            for known_step, pattern in known
        )
    }
    assert missing == set()


def test_master_recovers_from_repeated_kills(
    project: StandIn, world: World, tmp_path: Path, seed: int
) -> None:
    workdir = BoincWorkdir(tmp_path / "job", project, FILES)
    generator = random.Random(seed)
    with world.at_work():
        for _ in range(5):
            step = generator.randint(1, 70)
            print("killed before step", step)
            workdir.run(environ=crash("*", "*", step))
            workdir.crashed()  # removes the marker file that a kill leaves
            workdir.wait_for_processes()
        workdir.check(workdir.run(), EXPECTED)
        workdir.check_again(EXPECTED)
