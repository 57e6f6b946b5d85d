"""Tests a job directory whose finished batch the project has deleted from its database."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from servers.contract import BoincHarness

from pyboinc.errors import CheckpointMismatch


@pytest.fixture
def harness(submit_batch: Callable[..., BoincHarness]) -> BoincHarness:
    """A deleted batch of two finished jobs, whose program has made a third call."""
    harness = submit_batch(2, 3)
    harness.world.settle()
    harness.backend.retire()
    harness.backend.close()
    harness.directory.jobs_made = 2  # as the next master reads it from the checkpoint
    for table in ("result", "workunit", "batch"):
        harness.project.execute(f"delete from {table}")
    harness.call(4)
    return harness


def test_only_the_new_job_is_created_despite_kills(harness: BoincHarness) -> None:
    harness.open()
    harness.kill()
    harness.open()
    harness.submit()
    harness.kill()
    harness.open()
    harness.submit()
    harness.world.settle()

    assert harness.project.workunits() == ["pyb_1_2"]
    assert harness.project.select("select id, njobs from batch") == [(1, 3)]
    assert sorted(harness.outcomes()) == ["0.out", "1.out", "2.out"]


@pytest.mark.parametrize(
    "statement",
    [
        pytest.param("truncate table batch", id="the project has never had that ID"),
        pytest.param("insert ignore into batch (id, name) values (1, 'x')", id="the ID is taken"),
        pytest.param("insert ignore into workunit (name) values ('pyb_1_2')", id="a name is taken"),
    ],
)
def test_another_project_is_refused(harness: BoincHarness, statement: str) -> None:
    harness.project.execute(statement)
    with pytest.raises(CheckpointMismatch, match="does not know batch 1"):
        harness.open()


def test_unfinished_job_may_still_run_elsewhere(harness: BoincHarness) -> None:
    (harness.directory.new / "1_0.out").unlink()
    with pytest.raises(CheckpointMismatch, match="does not know batch 1"):
        harness.open()


def test_job_that_is_to_run_again_has_finished_before(harness: BoincHarness) -> None:
    (harness.directory.new / "1_0.out").unlink()
    harness.directory.run_record.mark_for_rerun("out", [0])
    harness.open()
    assert harness.project.batch()["id"] == 1
