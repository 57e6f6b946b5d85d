"""What a call may do with the script's temporary paths on a host that lacks them.

The tests list a real directory, and then remove it, so that this computer is such a host.
"""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from pyboinc import process_hooks
from pyboinc.pools.in_place import stand_ins, temporary_paths
from pyboinc.pools.in_place.stand_ins import StandInHolder, StandIns

pytestmark = pytest.mark.linux


@pytest.fixture(autouse=True)
def temporary(tmp_path, monkeypatch):
    monkeypatch.setattr(temporary_paths, "_made", {})
    monkeypatch.setattr(temporary_paths, "_usual_directories", lambda: {str(tmp_path)})
    for event in "tempfile.mkdtemp", "tempfile.mkstemp", "os.mkdir":
        monkeypatch.setitem(process_hooks._SUBSCRIBERS, event, [temporary_paths._note])


@pytest.fixture
def folder(tmp_path):
    return fill(Path(tempfile.mkdtemp(dir=tmp_path)))


def fill(folder):
    (folder / "sub").mkdir(parents=True)
    (folder / "sub/input").write_text("12345")
    return folder


def listed(*named):
    return temporary_paths.list_for_job("/job", lambda name: os.fsdecode(name) in named)


@contextmanager
def job_without(*removed):
    """Yield the stand-ins of a job, and the name of its run."""
    paths = listed()
    for path in removed:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    run = secrets.token_hex(8)
    user = StandInHolder(run)
    user.enter()
    watcher = StandIns(paths, run)
    try:
        yield watcher, run
    finally:
        watcher.close()
        user.leave()
    assert not os.path.exists(stand_ins._RunLock(run).path)


@pytest.mark.parametrize(
    ("command", "problem", "left"),
    [
        ("true", None, []),
        ("test $(stat -c %s sub/input) = 5 && test $(ls) = sub", None, []),
        ("mkdir own; echo 1 > own/a; cat own/a; rm -r own", None, []),
        ("cat sub/input", "sub/input is not shared", []),
        ("echo 1 > sub/input", "where a call has opened it", []),
        ("touch sub/output", None, ["sub/output"]),
        ("mv sub/input renamed", None, ["renamed"]),
    ],
)
def test_program_that_needs_the_scripts_directory_is_noticed(folder, command, problem, left):
    with job_without(folder) as (watcher, _):
        subprocess.run(command, shell=True, cwd=folder, check=True, capture_output=True)
        error, changes = watcher.end_call()
    assert problem in str(error) if problem else error is None
    assert list(filter(changes.get, changes)) == [str(folder / name) for name in left]
    assert folder.exists() == command.startswith("touch"), "only what a call has left stays"


def test_single_file_has_a_stand_in(tmp_path):
    descriptor, name = tempfile.mkstemp(dir=tmp_path)
    os.close(descriptor)
    with job_without(Path(name)) as (watcher, _):
        assert watcher.end_call() == (None, {})
        Path(name).write_text("result")
        error, _ = watcher.end_call()
        assert name in str(error)


def test_shared_directory_is_left_alone(folder):
    with job_without() as (watcher, _):
        (folder / "output").write_text((folder / "sub/input").read_text())
        assert watcher.end_call() == (None, {})
    assert (folder / "sub/input").read_text() == "12345"


@pytest.mark.parametrize("is_made_by_call", [False, True])
def test_directory_of_a_fixed_name_is_the_hosts_own_if_a_call_makes_it(tmp_path, is_made_by_call):
    folder = fill(tmp_path / "scratch")
    with job_without(folder) as (watcher, _):
        if is_made_by_call:
            os.makedirs(folder, exist_ok=True)
            assert not (folder / "sub/input").exists()
        (folder / "output").touch()
        _, changes = watcher.end_call()
        assert (not changes) == is_made_by_call


def test_call_ends_while_another_still_has_a_scratch_file(folder):
    scratch = folder / "scratch"
    paths = listed()
    with job_without(folder) as (short, run), closing(StandIns(paths, run)) as long:
        scratch.touch()
        assert short.end_call() == (None, {str(scratch): True})
        scratch.unlink()
        assert long.end_call() == (None, {str(scratch): False})


def test_file_that_an_earlier_run_has_left_is_reported_when_it_is_written_again(folder):
    paths = listed()
    with job_without(folder) as (_, run):
        (folder / "output").touch()
        with closing(StandIns(paths, run)) as later:
            (folder / "output").write_text("new")
            assert later.end_call() == (None, {str(folder / "output"): True})


def test_host_says_so_if_it_cannot_check_all_paths(folder, monkeypatch):
    monkeypatch.setattr(temporary_paths, "MAX_ENTRIES", 2)
    with job_without() as (watcher, _):
        assert watcher.warnings == []
    with job_without(folder) as (watcher, _):
        assert "there are too many" in watcher.warnings[0]


def test_host_says_so_if_the_kernel_refuses_to_watch(folder, monkeypatch):
    def refuse(*_):
        raise OSError("no watches")

    monkeypatch.setattr(stand_ins.Inotify, "add_watch", refuse)
    with job_without(folder) as (watcher, _):
        assert ("no watches" in watcher.warnings[0], folder.exists()) == (True, False)


def test_directory_of_another_program_is_listed_if_the_job_names_it(tmp_path):
    path = subprocess.check_output(["mktemp", "-dp", tmp_path], text=True).strip()
    assert listed() == []
    assert [list(each.sizes) for each in listed(os.path.basename(path))] == [[path]]


def test_named_directories_come_first_if_there_are_too_many(tmp_path, monkeypatch):
    monkeypatch.setattr(temporary_paths, "MAX_ENTRIES", 2)
    first, *_, last = (tempfile.mkdtemp(dir=tmp_path) for _ in range(20))
    assert [list(each.sizes) for each in listed(os.path.basename(first))] == [[first], [last]]


def test_directory_around_the_temporary_directory_hides_nothing(tmp_path, monkeypatch):
    outer = tempfile.mkdtemp(dir=tmp_path)
    os.mkdir(f"{outer}/tmp")
    monkeypatch.setattr(temporary_paths, "_usual_directories", lambda: {f"{outer}/tmp"})
    inner = tempfile.mkdtemp(dir=f"{outer}/tmp")
    assert [list(each.sizes) for each in listed()] == [[inner]]
