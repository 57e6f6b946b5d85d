"""Tests jobs that get two outcomes at a BOINC project: they are cancelled, but still succeed.

An ``error_mask`` of 16 marks a workunit as cancelled.

``harness.world`` imitates the project's daemons and hosts, and ``settle()`` runs them until nothing
changes.  Its ``report_late()`` makes a host report a success at last.
In ``project.pyboinc_folder``, failed/ has the assimilator's log of the jobs without an output,
and kept/ has the outputs that it could not deliver.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.pauses import shorten_pauses
from boinc_project.place import StandIn
from click.testing import CliRunner
from runs.masters import TIMEOUT
from servers.contract import BoincHarness

from pyboinc.backends import failure_from_bytes
from pyboinc.backends.boinc.batch_rows import BatchState
from pyboinc.cli import main
from pyboinc.jobs.jobdir import ERROR, OUTPUT


class LateResultsHarness(BoincHarness):
    """A harness with three jobs whose hosts report nothing until the test makes them."""

    def __init__(self, path: Path) -> None:
        super().__init__(path / "job")
        self.world.fate = lambda name: "vanish"
        self.world.compute = lambda data: data
        self.call(0, 1, 2)
        self.open()
        self.submit()
        self.world.settle()

    def workunit_name(self, sequence: int) -> str:
        """Return the name of the job's workunit; a rerun would create one with another name."""
        return f"pyb_{self.job_name(sequence)}"

    def arrived_files(self) -> list[str]:
        """Return the names of the files in new/, without the batch's ID."""
        names = (path.name for path in self.directory.new.iterdir())
        return sorted(name.partition("_")[2] for name in names if not name.startswith("."))

    def step_until(self, condition: Callable[[], bool]) -> None:
        """Run the project and the backend in turns until *condition* holds."""
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            self.world.step()
            self.backend.wait(0.1)
            assert time.monotonic() < deadline, (self.arrived_files(), self.backend.counts())

    def cancel_then_lose_late_output(self, sequence: int) -> None:
        """While no master runs, cancel a job, let it succeed anyway, and delete its output.

        BOINC's file deleter removes the outputs of cancelled jobs at once, possibly before the
        assimilator runs.  The assimilator then adds the job to its log in failed/, with an error
        mask of 0.
        """
        self.backend.close()
        name = self.workunit_name(sequence)
        self.cancel(sequence)
        self.world.settle()
        self.world.report_late(name)
        self.world.settle()
        for folder in (self.project.root / "upload", self.directory.new):
            for path in [*folder.rglob(f"{name}_*"), *folder.glob(f"*_{sequence}.out")]:
                path.unlink()
        workunit_id = self.project.select("select id from workunit where name=%s", name)[0][0]
        with (self.project.pyboinc_folder / "failed" / name.split("_")[1]).open("a") as failure_log:
            failure_log.write(f"{name} {workunit_id} 0\n")

    def cancel(self, sequence: int) -> None:
        """Cancel a job that a host is running."""
        self.project.execute(
            "update workunit set error_mask=16, transition_time=1 where name=%s",
            self.workunit_name(sequence),
        )


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LateResultsHarness]:
    mariadb.require()
    shorten_pauses(monkeypatch.setattr)
    harness = LateResultsHarness(tmp_path)
    yield harness
    harness.close()
    StandIn.close_all()


def test_success_after_handled_failure_is_counted_once(harness: LateResultsHarness) -> None:
    harness.cancel(0)
    harness.step_until(lambda: "0.error" in harness.arrived_files())
    harness.directory.journal.add_handled(0, ERROR, 3)  # 3 is the number of calls so far
    harness.world.report_late(harness.workunit_name(0))
    harness.step_until(lambda: "0.out" in harness.arrived_files())
    harness.backend.reissue([])  # reruns nothing, but updates the counts
    counts = harness.backend.counts()
    assert (counts.total, counts.done, counts.failed) == (3, 0, 1)
    assert counts.queued + counts.running == 2


def test_failure_after_handled_success_is_not_counted(harness: LateResultsHarness) -> None:
    """Aborting a batch on the project's web pages also marks finished jobs as cancelled."""
    for sequence in range(3):
        harness.directory.journal.add_handled(sequence, OUTPUT, 3)
    harness.cancel(1)
    harness.world.settle()
    harness.backend.reissue([])
    counts = harness.backend.counts()
    assert (counts.total, counts.done, counts.failed) == (3, 3, 0)


def test_a_cancelled_job_whose_late_output_is_lost_stays_cancelled(
    harness: LateResultsHarness,
) -> None:
    """A lost output is normally computed again, but this job's row also shows a cancellation."""
    harness.cancel_then_lose_late_output(1)
    harness.open()
    harness.step_until(lambda: "1.error" in harness.arrived_files())
    harness.backend.wait(0.1)
    assert harness.project.workunits() == [harness.workunit_name(sequence) for sequence in range(3)]
    (path,) = harness.directory.new.glob("*_1.error")
    assert failure_from_bytes(path.read_bytes()).reason == "cancelled"


def test_reissue_of_lost_cancelled_job_delivers_failure(harness: LateResultsHarness) -> None:
    """Here the assimilator's log is lost too, so only the database shows what happened."""
    harness.cancel_then_lose_late_output(1)
    for failure_log in (harness.project.pyboinc_folder / "failed").iterdir():
        failure_log.unlink()
    harness.open()
    harness.backend.reissue([1], unless_there=True)
    assert harness.arrived_files() == ["1.error"]
    assert harness.project.workunits() == [harness.workunit_name(sequence) for sequence in range(3)]


def test_clean_removes_batch_from_project(harness: LateResultsHarness) -> None:
    harness.cancel(0)
    harness.world.settle()
    batch_id = harness.workunit_name(0).split("_")[1]
    (harness.project.pyboinc_folder / "kept" / batch_id).mkdir()
    (harness.project.pyboinc_folder / "kept" / batch_id / f"{batch_id}_2.out").write_bytes(b"late")
    harness.backend.close()
    harness.directory.close()
    settings = {
        "backend": "boinc",
        "project_dir": harness.project.root,
        "signing_key": harness.project.key,
    }
    lines = [f'{name} = "{value}"' for name, value in settings.items()]
    (harness.directory.path / "pyboinc.toml").write_text("\n".join(lines))
    result = CliRunner().invoke(main, ["clean", "--yes", str(harness.directory.path)])
    assert result.exit_code == 0, result.output
    for folder in ("batches", "failed", "kept"):
        assert not (harness.project.pyboinc_folder / folder / batch_id).exists()
    assert not {name for name in harness.project.downloads() if name.startswith("pyb_slave")}
    assert harness.project.batch()["state"] == BatchState.RETIRED
    masks = harness.project.select("select distinct error_mask & 16 from workunit")
    assert masks == [(16,)]


def test_waiting_master_keeps_batch_row_current(harness: LateResultsHarness) -> None:
    """The project's web pages show the progress from this row, and no daemon updates it."""
    harness.world.report_late(harness.workunit_name(0))
    harness.cancel(1)
    harness.step_until(lambda: harness.project.batch()["nerror_jobs"] == 1)
    harness.step_until(lambda: abs(harness.project.batch()["fraction_done"] - 2 / 3) < 1e-6)
    assert harness.project.batch()["state"] == BatchState.IN_PROGRESS
