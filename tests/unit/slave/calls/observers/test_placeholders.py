"""Tests which uses of a placeholder count as missing its file."""

from __future__ import annotations

import mmap
import subprocess
import threading

import pytest

from pyboinc import system
from pyboinc.slave.calls.files.outline import Outline
from pyboinc.slave.calls.observers import placeholder_watcher
from pyboinc.slave.calls.observers.placeholders import Placeholders
from pyboinc.slave.stamps import Stamp

OUTLINE = Outline(["db/a.txt", "db/b.txt", "tool", "done"], ["tool"], ["done"], is_complete=True)


@pytest.fixture
def create(tmp_path):
    made = []

    def create(outline=OUTLINE, on_read=None):
        placeholders = Placeholders(
            outline, str(tmp_path), lambda name: str(tmp_path / name), on_read
        )
        made.append(placeholders)
        placeholders.create()
        return placeholders

    yield create
    for placeholders in made:
        placeholders.close()


@pytest.mark.linux
@pytest.mark.parametrize(
    ("command", "missed"),
    [
        ("cat db/a.txt", ["db/a.txt"]),
        ("cp -r db copy", ["db/a.txt", "db/b.txt"]),
        (": < db/a.txt", ["db/a.txt"]),
        ("./tool", ["tool"]),
        ("mv db/a.txt backup", ["db/a.txt"]),
        ("mv db moved; cat moved/a.txt", ["db/a.txt"]),
        ("ln db/a.txt link; cat link", ["db/a.txt"]),
        ("ln -s db/a.txt link; cat link", ["db/a.txt"]),
        ("echo 1 >> db/a.txt", ["db/a.txt"]),
        ("cat db/a.txt; echo 1 > db/a.txt", ["db/a.txt"]),
        ("mv db moved; echo 1 >> moved/a.txt", ["db/a.txt"]),
        ("echo 1 1<> db/a.txt", ["db/a.txt"]),
        ("touch db/a.txt", ["db/a.txt"]),
        ("touch -c db/a.txt", ["db/a.txt"]),
        (": <> db/a.txt", ["db/a.txt"]),
        ("cat done", ["done"]),
        ("touch done", []),
        ("chmod -R g+w .", []),
        (": <> db/a.txt; echo 1 > db/a.txt", []),
        ("echo 1 > db/a.txt; cat db/a.txt", []),
        ("echo 1 > new; mv new db/a.txt; cat db/a.txt", []),
        ("rm db/a.txt; echo 1 >> db/a.txt; cat db/a.txt", []),
        ("ls -lR; test -e tool; rm db/a.txt; mkfifo db/a.txt", []),
    ],
)
def test_kernel_reports_the_files_whose_content_is_used(tmp_path, create, command, missed):
    placeholders = create()
    subprocess.run(command, shell=True, cwd=tmp_path, capture_output=True, check=False)
    assert placeholders.end_call() == [str(tmp_path / name) for name in missed]
    assert placeholders.covers_all_files


@pytest.mark.linux
def test_mapping_that_outlives_the_call_is_a_read(tmp_path, create):
    placeholders = create()
    with open(tmp_path / "tool", "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ):
        assert placeholders.end_call() == [str(tmp_path / "tool")]


@pytest.mark.linux
def test_read_is_announced_while_the_call_runs(tmp_path, create, monkeypatch):
    monkeypatch.setattr(placeholder_watcher, "_INTERVAL_SECONDS", 0.01)
    was_read = threading.Event()
    create(on_read=was_read.set)
    (tmp_path / "tool").read_bytes()
    assert was_read.wait(60)


@pytest.mark.linux
def test_placeholder_is_no_file_to_the_collectors_and_replaces_none(tmp_path, create):
    (tmp_path / "tool").write_text("sent")
    placeholders = create()
    assert Stamp.of(str(tmp_path / "db/a.txt")) is None
    placeholders.remove(str(tmp_path / "tool"), is_for_write=False)
    assert (tmp_path / "tool").read_text() == "sent"
    assert placeholders.paths_read() == []


@pytest.mark.linux
def test_removed_placeholder_is_back_for_the_next_call(tmp_path, create):
    placeholders = create()
    placeholders.remove(str(tmp_path / "tool"), is_for_write=False)
    assert not (tmp_path / "tool").exists()
    placeholders.create()
    (tmp_path / "tool").read_bytes()
    assert placeholders.paths_read() == [str(tmp_path / "tool")]


@pytest.mark.linux
def test_restarted_job_knows_what_its_interrupted_attempt_has_missed(tmp_path, create):
    interrupted = create()
    (tmp_path / "tool").read_bytes()
    interrupted.paths_read()
    interrupted.close()
    with open(tmp_path / "db/a.txt", "a") as file:
        file.write("1")
    placeholders = Placeholders(OUTLINE, str(tmp_path), lambda name: str(tmp_path / name))
    placeholders.remove_leftovers()
    assert not (tmp_path / "db/b.txt").exists()
    placeholders = create()
    (tmp_path / "db/b.txt").read_bytes()
    assert placeholders.paths_read() == [str(tmp_path / name) for name in OUTLINE.names[:3]]


def test_unsigned_outline_creates_nothing_outside_the_job(tmp_path):
    (tmp_path / "job").mkdir()
    outline = Outline(["outside"])
    Placeholders(outline, str(tmp_path / "job"), lambda name: str(tmp_path / name)).create()
    assert not (tmp_path / "outside").exists()


def test_host_without_inotify_has_no_placeholders_and_says_so(tmp_path, create, monkeypatch):
    monkeypatch.setattr(system, "CAN_WATCH_FILES", False)
    assert not create().covers_all_files
    assert list(tmp_path.iterdir()) == []
