"""Tests job directories that are moved, copied, or restored from a backup.

Most tests run the master in this process, against the fake project in ``scripted``.  The others run
it as a real process, in a ``Workdir``.

A *copy* here is a copy of a job directory.  It refers to the same batch at the project as the
original, so a master refuses to run in it until the user chooses ``--accept-copy`` or ``--fresh``.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

import pytest
from fakes import scripted
from fakes.scripted import Project, run, sorted_names
from job_hosts.clients import until
from runs.masters import Run, Workdir, crash, finish

from pyboinc import pyboinc_call
from pyboinc.errors import CheckpointMismatch, JobDirectoryError
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.copies import original_of
from pyboinc.utils.filesystem import disk

CHECK_FOR_COPIES = {"PYBOINC_ACCEPT_COPY": ""}
"""Turns the detection of copies on; a ``Workdir`` accepts copies by default."""


@pytest.fixture
def project(monkeypatch: pytest.MonkeyPatch) -> Project:
    """A fake project that all masters of the test share, as they would a real one."""
    return scripted.install(Project(), monkeypatch)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A job directory with a slave program."""
    return scripted.make_directory(tmp_path / "job")


def two_calls() -> None:
    for value in range(2):
        pyboinc_call("app_slave.py", value)


def ignore(output: object) -> None:
    """Discard a result."""


def run_until_first_result(directory: Path) -> None:
    """Run a master that is stopped at its first result."""

    def stop(output: object) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run(directory, two_calls, stop)


def copy(directory: Path, name: str) -> Path:
    """Copy *directory* to a sibling called *name*, as ``cp -a`` does."""
    return Path(shutil.copytree(directory, directory.with_name(name), symlinks=True))


# ---------------------------------------------------------------- one batch, one directory


def test_master_in_copy_stops_without_touching_original_batch(
    project: Project, directory: Path
) -> None:
    run_until_first_result(directory)
    other = copy(directory, "copy")
    before = {path: path.read_bytes() for path in other.rglob("*") if path.is_file()}
    project.log.clear()
    with pytest.raises(CheckpointMismatch) as caught:
        run(other, two_calls, ignore)
    message = str(caught.value)
    assert message.startswith(f"{other} is a copy of {directory}, which is still there")
    for choice in ("--accept-copy\n", "--fresh\n", "or continue in the original instead"):
        assert choice in message
    assert project.log == []
    assert {path: path.read_bytes() for path in before if path.name not in ("lock", "log")} == {
        path: data for path, data in before.items() if path.name not in ("lock", "log")
    }
    run(directory, two_calls, ignore)
    assert sorted_names(directory / "old") == ["1_0.out", "1_1.out"]


def test_accept_copy_resumes_batch_in_copy(project: Project, directory: Path) -> None:
    run_until_first_result(directory)
    other = copy(directory, "copy")
    shutil.rmtree(directory)
    with pytest.raises(CheckpointMismatch, match=r"is a copy of .*, or was moved from there"):
        run(other, two_calls, ignore)
    run(other, two_calls, ignore, accept_copy=True)
    run(other, two_calls, ignore)
    assert sorted_names(other / "old") == ["1_0.out", "1_1.out"]


def test_fresh_in_copy_starts_separate_batch(project: Project, directory: Path) -> None:
    run_until_first_result(directory)
    other = copy(directory, "copy")
    project.log.clear()
    run(other, two_calls, ignore, fresh=True)
    assert ("cancel",) not in project.log
    assert sorted_names(other / "old") == ["2_0.out", "2_1.out"]
    run(directory, two_calls, ignore)
    assert sorted_names(directory / "old") == ["1_0.out", "1_1.out"]


def test_fresh_in_accepted_copy_cancels_original_jobs(project: Project, directory: Path) -> None:
    run_until_first_result(directory)
    other = copy(directory, "copy")
    project.log.clear()
    run(other, two_calls, ignore, fresh=True, accept_copy=True)
    assert ("cancel",) in project.log


def test_copy_at_old_path_resumes_and_moved_original_is_rejected(
    project: Project, directory: Path
) -> None:
    run_until_first_result(directory)
    moved = directory.rename(directory.with_name("moved"))
    shutil.copytree(moved, directory)
    with pytest.raises(CheckpointMismatch, match=r"which is still there"):
        run(moved, two_calls, ignore)
    run(directory, two_calls, ignore)
    assert sorted_names(directory / "old") == ["1_0.out", "1_1.out"]


def test_repeatedly_moved_directory_resumes(project: Project, directory: Path) -> None:
    run_until_first_result(directory)
    moved = directory.rename(directory.with_name("moved"))
    run_until_first_result(moved)
    parent = moved.parent / "below"
    parent.mkdir()
    again = moved.rename(parent / "job")
    (parent / "link").symlink_to("job")
    run_until_first_result(parent / "link")
    run(again, two_calls, ignore)
    assert sorted_names(again / "old") == ["1_0.out", "1_1.out"]


def test_changed_device_number_is_not_mistaken_for_copy(project: Project, directory: Path) -> None:
    """The run record identifies its directory by "DEVICE:INODE", but a reboot may change that."""
    run_until_first_result(directory)
    run_json = directory / ".pyboinc/run.json"
    workdir = JobDirectory(directory, read_only=True)
    workdir.load()
    run_json.write_text(run_json.read_text().replace(workdir.run_record.directory_inode, "1:2"))
    (directory.parent / "link").symlink_to("job")
    run(directory.parent / "link", two_calls, ignore)
    assert sorted_names(directory / "old") == ["1_0.out", "1_1.out"]


def test_restored_backup_resumes(project: Project, directory: Path) -> None:
    run_until_first_result(directory)
    backup = copy(directory, "backup")
    run(directory, two_calls, ignore)
    shutil.rmtree(directory)
    shutil.copytree(backup, directory)
    handled: list[int] = []
    run(directory, two_calls, handled.append)
    assert handled == [0, 1]
    assert list(project.batches.values()) == ["1"]


def test_unrelated_content_at_old_path_is_not_the_original(
    project: Project, directory: Path
) -> None:
    run_until_first_result(directory)
    moved = directory.rename(directory.with_name("moved"))
    moved_directory = JobDirectory(moved, read_only=True)
    moved_directory.load()
    for text in ("{", "[]", "{}", '{"token": 3}'):
        (directory / ".pyboinc").mkdir(parents=True, exist_ok=True)
        (directory / ".pyboinc/run.json").write_text(text)
        assert original_of(moved_directory) is None
    shutil.rmtree(directory)
    directory.write_text("a file")
    assert original_of(moved_directory) is None


# ---------------------------------------------------------------- real masters


@pytest.fixture(scope="module")
def killed_batch(tmp_path_factory: pytest.TempPathFactory) -> Workdir:
    """A batch whose master was killed before it handled a result.  Tests use copies of it."""
    workdir = Workdir(tmp_path_factory.mktemp("prepared") / "job")
    assert workdir.run(environ=crash("load")).killed
    workdir.wait_for_processes()
    return workdir


def copy_workdir(killed_batch: Workdir, path: Path) -> Workdir:
    shutil.copytree(killed_batch.path, path)
    return Workdir(path)


def pyboinc(workdir: Workdir, *arguments: str) -> Run:
    """Run the ``pyboinc`` command with these *arguments*."""
    return workdir.run(
        command=[sys.executable, "-m", "pyboinc", *arguments], environ=CHECK_FOR_COPIES
    )


def test_commands_in_copy_do_not_change_original_batch(
    killed_batch: Workdir, tmp_path: Path
) -> None:
    workdir = copy_workdir(killed_batch, tmp_path / "copy")
    for arguments in (["cancel"], ["rerun", "--job", "0"]):
        refused = pyboinc(workdir, *arguments)
        assert (refused.code, "is a copy of" in refused.stderr) == (4, True), refused
        assert refused.stdout == ""
    # Commands that only read are allowed.  Status 3 means that the batch is not finished.
    assert pyboinc(workdir, "status").code == 3
    assert pyboinc(workdir, "errors").code == 0
    before = workdir.select("select name, error_mask from workunit")
    assert {mask for _, mask in before} == {0}
    cleaned = pyboinc(workdir, "clean", "--yes")
    assert f"they keep running for {killed_batch.path}" in cleaned.stdout, cleaned
    assert not (workdir / ".pyboinc").exists()


def test_copy_exits_with_code_4_until_accepted(killed_batch: Workdir, tmp_path: Path) -> None:
    workdir = copy_workdir(killed_batch, tmp_path / "copy")
    refused = workdir.run(environ=CHECK_FOR_COPIES)
    assert (refused.code, refused.stdout) == (4, ""), refused
    assert "python app_master.py --accept-copy" in refused.stderr
    run = workdir.run("--accept-copy", environ=CHECK_FOR_COPIES)
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    workdir.check()
    assert workdir.run(environ=CHECK_FOR_COPIES).code == 0


BLOCKING_SLAVE = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output
from pathlib import Path

number = pyboinc_get_input().number
if number == 3 and Path("PLACE/pipe").exists():
    Path("PLACE/pipe").read_text()
pyboinc_return_output(Output(number ** 2))
"""
"""A slave whose job 3 blocks on a named pipe, until the test closes the other end."""


@pytest.mark.parametrize("replaced", [False, True])
def test_moving_directory_stops_master_and_batch_resumes(tmp_path: Path, replaced: bool) -> None:
    """If *replaced*, a copy is put at the old path, and the master must not touch it."""
    files = {"app_slave.py": BLOCKING_SLAVE.replace("PLACE", str(tmp_path / "job"))}
    workdir = Workdir(tmp_path / "job", files)
    workdir.mkfifo("pipe")
    master = workdir.start("--max-errors=1", environ=CHECK_FOR_COPIES)
    with open(workdir / "pipe", "w"):  # opens when the slave of job 3 is running
        # Wait until the other outcomes are in old/.  They are moved by path, so after the rename
        # they could end up in the copy.
        until(lambda: len(workdir.names("old")) == 3)
        workdir.path.rename(tmp_path / "moved")
        moved = Workdir(tmp_path / "moved", files)
        (moved / "pipe").unlink()
        if replaced:
            shutil.copytree(moved.path, workdir.path)
            before = {str(path): path.stat().st_mtime_ns for path in workdir.path.rglob("*")}
        ended = finish(master)
    assert (ended.code, ended.stdout) == (2, ""), ended
    assert "was moved or replaced while a master was running in it" in ended.stderr
    assert "Traceback" not in ended.stderr
    workdir.wait_for_processes()
    moved.wait_for_processes()
    if replaced:
        after = {str(path): path.stat().st_mtime_ns for path in workdir.path.rglob("*")}
        assert after == before
        shutil.rmtree(workdir.path)
    assert not workdir.path.exists()
    run = moved.run(environ=CHECK_FOR_COPIES)
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    moved.check()
    assert moved.select("select count(*) from workunit where error_mask != 0") == [(0,)]


def test_directory_moved_mid_step_is_reported(
    project: Project, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:

    move = disk.move

    def move_both(step: str, source: str, target: str) -> None:
        move(step, source, target)
        if step == "retire":  # an outcome has just moved from new/ to old/
            directory.rename(directory.with_name("moved"))

    monkeypatch.setattr(disk, "move", move_both)
    with pytest.raises(JobDirectoryError, match="was moved or replaced while a master was run"):
        run(directory, two_calls, ignore)
    monkeypatch.undo()
    scripted.install(project, monkeypatch)
    run(directory.with_name("moved"), two_calls, ignore)
    assert sorted_names(directory.with_name("moved") / "old") == ["1_0.out", "1_1.out"]


def test_removing_lock_file_stops_running_master(tmp_path: Path) -> None:
    """A lock on a removed file would not keep a second master out."""
    workdir = Workdir(
        tmp_path / "job", {"app_slave.py": BLOCKING_SLAVE.replace("PLACE", str(tmp_path / "job"))}
    )
    workdir.mkfifo("pipe")
    master = workdir.start()
    with open(workdir / "pipe", "w"):
        os.unlink(workdir / ".pyboinc/lock")
        ended = finish(master)
    assert (ended.code, ended.stdout) == (2, ""), ended
    (workdir / "pipe").unlink()
    run = workdir.run()
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    workdir.check()
