"""Tests that PyBOINC never touches the user's own files in new/ and old/."""

from __future__ import annotations

import os
import shutil
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from runs.masters import MASTER, Run, Workdir, crash

from pyboinc.jobs.jobdir import JobDirectory, cleaning, quarantine
from pyboinc.jobs.jobdir.ownership import known_batches, owned_directories, set_aside_directories

ANSWER = "The answer is 14\n"

USER_FILES = (
    "notes.txt",
    ".hidden",
    "run_3.out",
    "4711_0.error",
    "1_0.out.bak",
    "1_00.out",
    "x_1.OUT",
    "1_0.out",
    "1_7.error",
    "3_0.out",
    "folder/1_0.out",
    "folder/deep/er.csv",
    "1_0/data",
)
"""Files that a user may have.  Some are named like outcomes (BATCH_JOB.out or BATCH_JOB.error).

Since they look like those of batches 1 and 3, PyBOINC gives its own first batch the number 2.
"""


def add_user_files(folder: Path) -> None:
    """Put files, links and an empty folder of the user's into *folder*."""
    for name in USER_FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"mine: {name}\n")
    (folder / "closed").write_text("mine")
    (folder / "closed").chmod(0o400)
    (folder / "empty").mkdir()
    (folder / "link").symlink_to("notes.txt")
    (folder / "dangling").symlink_to("nowhere")


def contents(folder: Path) -> dict[str, object]:
    """Return a snapshot of *folder*: each file's content, mode and modification time."""
    entries: dict[str, object] = {}
    for path in sorted(folder.rglob("*")):
        name = str(path.relative_to(folder))
        status = path.lstat()
        if path.is_symlink():
            entries[name] = os.readlink(path)
        elif path.is_dir():
            entries[name] = stat.S_IMODE(status.st_mode)
        else:
            entries[name] = path.read_bytes(), stat.S_IMODE(status.st_mode), status.st_mtime_ns
    return entries


def cli(workdir: Workdir, *arguments: str) -> Run:
    """Run one of PyBOINC's commands in the job directory."""
    return workdir.run(command=(sys.executable, "-m", "pyboinc", *arguments))


@pytest.fixture
def workdir(tmp_path: Path) -> Iterator[Workdir]:
    """A job directory with user files in new/ and old/; teardown checks that they are intact."""
    workdir = Workdir(tmp_path / "job")
    for name in ("new", "old"):
        (workdir / name).mkdir()
        add_user_files(workdir / name)
    before = {name: contents(workdir / name) for name in ("new", "old")}
    yield workdir
    workdir.wait_for_processes()
    for name, files in before.items():
        now = contents(workdir / name)
        assert {file: now.get(file) for file in files} == files, f"{name}/ is not as it was"


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A job directory whose batch is finished.  Tests must not change it."""
    workdir = Workdir(tmp_path_factory.mktemp("finished") / "job")
    assert workdir.run().code == 0
    return workdir.path


@pytest.fixture
def finished(original: Path, tmp_path: Path) -> Workdir:
    """A private copy of the finished job directory."""
    return Workdir(shutil.copytree(original, tmp_path / "job"))


def test_run_resume_and_fresh_keep_user_files(workdir: Workdir) -> None:
    assert workdir.run(environ=crash("retire", "*_2.out")).killed
    workdir.wait_for_processes()
    for flags in ([], ["--fresh"]):
        run = workdir.run(*flags)
        assert (run.stdout, run.code) == (ANSWER, 0), run
        assert "aside" not in run.stderr
        workdir.check()
    assert workdir.quarantined() == {}
    kept = workdir / ".pyboinc/previous/1"
    assert {path.name for path in (kept / "old").iterdir()} == {f"2_{n}.out" for n in range(4)}


def test_rerun_cancel_and_clean_keep_user_files(workdir: Workdir) -> None:
    before = set(workdir.names("old"))
    assert workdir.run().code == 0
    assert cli(workdir, "rerun", "--job", "1").code == 0
    assert cli(workdir, "cancel").code == 0
    assert cli(workdir, "rerun", "--failed").code == 0
    assert workdir.run().stdout == ANSWER
    cleaned = cli(workdir, "clean", "--yes")
    assert cleaned.code == 0, cleaned
    assert f"{workdir / 'old'} holds files of your own and stays" in cleaned.stderr
    assert workdir.names("old") == before
    assert not (workdir / ".pyboinc").exists()


def test_clean_removes_only_directories_pyboinc_created(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    (workdir / "old").mkdir()
    assert workdir.run(environ=crash("make directory", "new")).killed
    for flags in ([], ["--fresh"]):
        assert workdir.run(*flags).stdout == ANSWER
    assert owned_directories(workdir.path) == {"new"}
    assert cli(workdir, "clean", "--yes").code == 0
    assert (workdir / "old").is_dir()
    assert not (workdir / "new").exists()


def test_clean_without_manifest_removes_empty_directories(finished: Workdir) -> None:
    """The manifest, ``.pyboinc/made``, lists the directories that PyBOINC has created.

    Earlier versions did not write it.
    """
    workdir = finished
    (workdir / ".pyboinc/made").unlink()
    assert workdir.run().stdout == ANSWER
    assert cli(workdir, "clean", "--yes").code == 0
    assert not (workdir / "old").exists() and not (workdir / "new").exists()


def test_clean_restores_files_moved_by_earlier_versions(finished: Workdir) -> None:
    """Earlier versions moved the user's files from new/ and old/ into ``.pyboinc``."""
    workdir = finished
    assert workdir.run("--fresh").code == 0
    state = workdir / ".pyboinc"
    (state / "quarantine").mkdir()
    for name in ("notes.txt", "notes.txt.reason", "1_0.out", "1_0.out.2", "1_0.out.reason"):
        (state / "quarantine" / name).write_text("mine")
    (state / "previous/1/old/folder").mkdir()
    (state / "previous/1/old/folder/table.csv").write_text("mine")
    (workdir / "new/notes.txt").write_text("newer")
    cleaned = cli(workdir, "clean", "--yes")
    assert cleaned.code == 0, cleaned
    assert "files of your own" in cleaned.stderr
    assert not state.exists()
    left = {name: (workdir / name).read_text() for name in ("new/notes.txt", "new/notes.txt.2")}
    assert left == {"new/notes.txt": "newer", "new/notes.txt.2": "mine"}
    assert workdir.names("old") == {"folder"}
    assert (workdir / "old/folder/table.csv").read_text() == "mine"


@pytest.mark.parametrize("flags", [None, [], ["--fresh"]], ids=["no run", "resume", "fresh"])
def test_clean_keeps_user_files_named_like_outcomes(
    finished: Workdir, flags: list[str] | None
) -> None:
    """The batch has jobs 0 to 3, so even a valid output of job 6 is not PyBOINC's."""
    workdir = finished
    files = {
        "old/1_5.out": b"mine",
        "old/1_6.out": (workdir / "old/1_0.out").read_bytes(),
        "new/1_2.error": b"mine",
        "new/1_1.out": b"mine",
        "new/1_7.out": b"",
    }
    for name, content in files.items():
        (workdir / name).write_bytes(content)
        (workdir / name).chmod(0o664)
    if flags is not None:
        assert workdir.run("--accept-copy", *flags).stdout == ANSWER
    assert cli(workdir, "clean", "--yes").code == 0
    left = [*workdir.path.glob("new/*"), *workdir.path.glob("old/*")]
    assert {str(path.relative_to(workdir.path)): path.read_bytes() for path in left} == files
    assert {stat.S_IMODE(path.stat().st_mode) for path in left} == {0o664}


def test_full_quarantine_deletes_no_user_file(
    finished: Workdir, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quarantine, "MAX_BYTES_KEPT", 0)
    for name in ("old/1_5.out", "old/1_2.error", "new/1_6.out"):
        (finished / name).write_text("mine")
    with closing(JobDirectory(finished.path)) as directory:
        directory.lock()
        directory.load()
        directory.reconcile_outcomes()
        directory.quarantine("not a report", "1_2.error")
    assert set(finished.quarantined()) == {"1_5.out", "1_2.error", "1_6.out"}


def test_results_follow_symlinked_directory(on_disk: Path) -> None:
    workdir = Workdir(on_disk / "job")
    for name, target in (("new", on_disk), ("old", Path("/dev/shm"))):
        (workdir / name).symlink_to(target / f"{on_disk.name}-{os.getpid()}-{name}")
        (workdir / name).resolve().mkdir()
    elsewhere = (workdir / "old").resolve()
    try:
        (elsewhere / "mine").write_text("mine")
        for flags in ([], ["--fresh"]):
            run = workdir.run(*flags)
            assert (run.stdout, run.code) == (ANSWER, 0), run
        assert cli(workdir, "clean", "--yes").code == 0
        assert (workdir / "old").is_symlink() and (workdir / "new").is_symlink()
        assert [path.name for path in elsewhere.iterdir()] == ["mine"]
    finally:
        shutil.rmtree(elsewhere)


@pytest.mark.parametrize(
    ("name", "create", "message"),
    [
        ("old", lambda path: path.write_text("mine"), "is a file"),
        ("new", lambda path: path.symlink_to("nowhere"), "is a link to nowhere, which is not"),
    ],
    ids=["file", "dangling"],
)
def test_unusable_results_directory_is_rejected(
    tmp_path: Path, name: str, create: Callable[[Path], object], message: str
) -> None:
    workdir = Workdir(tmp_path / "job")
    create(workdir / name)
    before = set(os.listdir(workdir.path))
    run = workdir.run()
    assert run.code == 2
    assert f"{workdir / name} {message}" in run.stderr
    assert set(os.listdir(workdir.path)) == before


def test_clean_keeps_file_in_place_of_directory(finished: Workdir) -> None:
    workdir = finished
    shutil.rmtree(workdir / "old")
    (workdir / "old").write_text("mine")
    cleaned = cli(workdir, "clean", "--yes")
    assert cleaned.code == 0, cleaned
    assert (workdir / "old").read_text() == "mine"
    assert not (workdir / ".pyboinc").exists()


def test_outcomes_without_records_are_kept_but_not_reused(finished: Workdir) -> None:
    workdir = finished
    before = contents(workdir / "old")
    shutil.rmtree(workdir / ".pyboinc")
    (workdir / "pyboinc_checkpoint").unlink()
    master = workdir / "app_master.py"
    master.write_text(master.read_text().replace("range(4)", "range(1, 5)"))
    run = workdir.run()
    assert (run.stdout, run.code) == ("The answer is 30\n", 0), run
    assert contents(workdir / "old").items() > before.items()
    assert known_batches(workdir.path) == {"2"}


def test_known_batches_come_from_intact_records(tmp_path: Path) -> None:
    state = tmp_path / ".pyboinc"
    (state / "previous/1").mkdir(parents=True)
    assert known_batches(tmp_path) == set()
    (tmp_path / "pyboinc_checkpoint").write_text("7\nformat: 1\n")
    (state / "run.json").write_text('{"batch": null}')
    (state / "previous/1/run.json").write_text('{"batch": "5"}')
    assert known_batches(tmp_path) == {"7", "5"}
    (tmp_path / "pyboinc_checkpoint").write_text("not ours\n")
    (state / "run.json").write_text('{"batch": "8"')
    (state / "previous/1/run.json").write_text("[]")
    assert known_batches(tmp_path) == set()


def test_inspecting_directory_creates_nothing(tmp_path: Path) -> None:
    directory = JobDirectory(tmp_path, read_only=True)
    assert cleaning.outcome_paths(directory) == []
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("listing", ['os.listdir("new")', 'map(os.path.basename, glob("new/*"))'])
def test_user_file_in_new_adds_call_but_outcomes_do_not(tmp_path: Path, listing: str) -> None:
    """The program lists new/, and makes a call for each file N.txt there."""
    master = MASTER.format(calls=0).replace(
        "for number in range(0):",
        f'for number in sorted(int(name[:-4]) for name in {listing} if name.endswith(".txt")):',
    )
    imports = "import os\nfrom glob import glob\n"
    workdir = Workdir(tmp_path / "job", {"app_master.py": imports + master})
    (workdir / "new").mkdir()
    for number in (2, 3):
        (workdir / f"new/{number}.txt").touch()
    assert workdir.run().stdout == "The answer is 13\n"
    again = workdir.run()
    assert again.stdout == "The answer is 13\n" and "changed" not in again.stderr
    (workdir / "new/4.txt").touch()
    run = workdir.run()
    assert run.stdout == "The answer is 29\n" and "1 is a new job" in run.stderr, run


def test_finders_file_is_not_taken_for_an_earlier_batch(tmp_path: Path) -> None:
    previous = tmp_path / ".pyboinc" / "previous"
    (previous / "1").mkdir(parents=True)
    (previous / ".DS_Store").touch()
    assert set_aside_directories(tmp_path) == [previous / "1"]
