"""Tests that a backup of a running lab is consistent, and can be started in the lab's place."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from servers.lab_bench import LabBench, fetch_results, finish_tasks
from servers.served_masters import square

from pyboinc.errors import ConfigurationError, JobDirectoryError
from pyboinc.lab.server.admin import backup
from pyboinc.lab.server.admin.backup import back_up

JOBS = 24


@pytest.mark.parametrize("phase", range(3))
def test_copy_made_while_results_move_loses_none(
    bench: LabBench, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, phase: int
) -> None:
    """After each part of the batch is copied, results are uploaded, reported or fetched.

    *phase* is not a master's phase; it chooses which of these three steps comes first.  To *fetch*
    is to move outcomes from new/ to old/, as the lab does when a master has received them.
    """
    batch = bench.submit("ann", JOBS, delay_bound=1e6)
    client = bench.client(cpus=2)
    client.ask()
    finish_tasks(client)
    client.ask()
    finished_before = {int(name[2:-4]) for name in os.listdir(batch.directory.new)}
    steps = [lambda: finish_tasks(client), client.ask, lambda: fetch_results(batch)]
    steps = steps[phase:] + steps[:phase]
    copy = backup._copy

    def copy_and_work(source: Path, target: Path) -> None:
        copy(source, target)
        if source in [batch.directory.path / name for name in backup._FIRST_IN_BATCH]:
            steps.append(steps.pop(0))
            steps[-1]()

    monkeypatch.setattr(backup, "_copy", copy_and_work)
    back_up(bench.path, tmp_path / "copy")
    bench.path = tmp_path / "copy"
    bench.restart()
    (restored,) = bench.batches.all()
    computed = set()
    for _ in range(JOBS):
        client.ask()
        computed |= {task.sequence for task in client.tasks.values()}
        finish_tasks(client)
        bench.wait()
    assert (restored.counts.done, len(finished_before), computed & finished_before) == (
        JOBS,
        2,
        set(),
    )
    fetch_results(restored)
    outputs = {path.name: path.read_bytes() for path in restored.directory.old.iterdir()}
    assert outputs == {f"1_{job}.out": square(job) for job in range(JOBS)}


def test_copy_is_private_and_lacks_what_is_made_again(bench: LabBench, tmp_path: Path) -> None:
    """Of the downloads, the lab can make all but the .gz files again.  deleted-1/ is its trash."""
    for name in ("downloads/a/python.zip", "downloads/a/python.zip.gz", "deleted-1/file"):
        (bench.path / name).parent.mkdir(parents=True, exist_ok=True)
        (bench.path / name).touch()
    copy = tmp_path / "new" / "copy"
    back_up(bench.path, copy)
    assert [path.name for path in copy.glob("d*/**/*.*")] == ["python.zip.gz"]
    assert (copy.stat().st_mode & 0o077, os.listdir(copy.parent)) == (0, ["copy"])


def test_backup_replaces_nothing(bench: LabBench, tmp_path: Path) -> None:
    for target, message in ((bench.path / "copy", "is inside"), (tmp_path, "exists already")):
        with pytest.raises(ConfigurationError, match=message):
            back_up(bench.path, target)


def test_failed_backup_leaves_nothing(bench: LabBench, tmp_path: Path) -> None:
    (bench.path / "damaged.sqlite").write_text("not a database")
    with pytest.raises(JobDirectoryError, match=r"cannot copy .*damaged"):
        back_up(bench.path, tmp_path / "copy")
    assert os.listdir(tmp_path) == ["lab"]
