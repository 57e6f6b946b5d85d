"""What the script may do once a call has left a file in a host's stand-in."""

from __future__ import annotations

import glob
import os
import shutil
import subprocess
import sys

import pytest

from pyboinc.executor.in_place import left_files, temporary_paths
from pyboinc.executor.in_place.left_files import LeftFileNeeded, LeftFiles


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "scratch").mkdir()
    (tmp_path / "scratch/input.txt").touch()
    return tmp_path / "scratch"


@pytest.fixture
def left(folder, monkeypatch):
    monkeypatch.setattr(left_files.atexit, "register", lambda *_: None)
    files = LeftFiles()
    files.update("node", 2, {f"{folder}/a.png": True, f"{folder}/frames": True})
    yield files
    files.forget(str(folder))


@pytest.mark.parametrize(
    "use",
    [
        lambda folder: (folder / "a.png").read_bytes(),
        lambda folder: (folder / "a.png").open("a"),
        lambda folder: (folder / "frames/1.png").read_bytes(),
        lambda folder: os.path.exists(folder / "a.png"),
        lambda folder: os.listdir(folder),
        lambda folder: list(folder.iterdir()),
        lambda folder: list(os.walk(folder.parent)),
        lambda folder: glob.glob(f"{folder}/*.png"),
        lambda folder: list(folder.parent.rglob("*.png")),
        lambda folder: shutil.move(folder, folder.parent / "results"),
    ],
)
def test_script_that_needs_a_left_file_is_stopped(folder, left, use):
    with pytest.raises(LeftFileNeeded, match=f"{folder}/.* on node"):
        use(folder)


@pytest.mark.parametrize(
    "use",
    [
        lambda folder: (folder / "input.txt").read_text() == "",
        lambda folder: glob.glob(f"{folder}/*.txt"),
        lambda folder: list(folder.glob("*.txt")),
        lambda folder: os.listdir(folder.parent),
        lambda folder: (folder / "a.png").write_text("own") and (folder / "a.png").read_text(),
        lambda folder: shutil.rmtree(folder) or folder.mkdir() or os.listdir(folder) == [],
        lambda folder: list(temporary_paths._walk(str(folder))),
    ],
)
def test_script_that_needs_no_left_file_goes_on(folder, left, use):
    assert use(folder)


def test_latest_report_of_each_host_counts(folder, left):
    left.update("node", 3, {f"{folder}/a.png": False, f"{folder}/frames": False})
    left.update("node", 1, {f"{folder}/a.png": True})
    assert os.listdir(folder) == ["input.txt"]
    left.update("other", 1, {f"{folder}/a.png": True})
    left.update("node", 4, {f"{folder}/a.png": False})
    with pytest.raises(LeftFileNeeded, match="on other"):
        os.listdir(folder)


SCRIPT = """
import os
from pyboinc.executor.in_place.left_files import LEFT_FILES

LEFT_FILES.update("node", 1, {os.path.abspath("a.png"): True})
try:
    open("a.png")
except Exception:
    pass
"""


def test_script_that_catches_the_error_still_fails(tmp_path):
    command = sys.executable, "-c", SCRIPT
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ran.returncode == 2 and "a.png" in ran.stderr, ran
