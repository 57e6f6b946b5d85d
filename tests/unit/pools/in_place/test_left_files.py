"""What the script may do once a call has left a file in a host's stand-in."""

from __future__ import annotations

import glob
import os
import shutil
import subprocess
import sys

import pytest

from pyboinc.pools.in_place import left_files, temporary_paths
from pyboinc.pools.in_place.left_files import LeftFileNeeded, LeftFiles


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


@pytest.fixture
def exit_codes(monkeypatch):
    codes = []
    monkeypatch.setattr(left_files, "replace_exit_code", codes.append)
    monkeypatch.setattr(left_files, "has_shown_error", lambda: False)
    return codes


@pytest.mark.parametrize(
    "use",
    [
        lambda folder: (folder / "a.png").read_bytes(),
        lambda folder: (folder / "a.png").open("a"),
        lambda folder: (folder / "frames/1.png").read_bytes(),
        lambda folder: os.path.getsize(folder / "a.png"),
        lambda folder: [path.read_bytes() for path in folder.glob("*.png")],
        lambda folder: [path.stat() for path in folder.iterdir()],
        lambda folder: (folder / "frames").is_dir() or shutil.rmtree(folder / "frames"),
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


@pytest.mark.parametrize("removes", [False, True])
@pytest.mark.parametrize(
    "find",
    [
        lambda folder: [path for path in [folder / "a.png"] if os.path.exists(path)],
        lambda folder: [folder / name for name in os.listdir(folder)],
        lambda folder: [path for path in folder.iterdir() if path.is_file()],
        lambda folder: [f"{top}/{n}" for top, _, names in os.walk(folder.parent) for n in names],
        lambda folder: glob.glob(f"{folder}/*.png"),
        lambda folder: list(folder.rglob("*")),
    ],
)
def test_script_may_find_a_left_file_only_to_remove_it(folder, left, exit_codes, find, removes):
    found = list(map(str, find(folder)))
    assert f"{folder}/a.png" in found
    for path in found if removes else ():
        os.remove(path)
    shutil.rmtree(folder)
    left.check_at_exit()
    assert exit_codes == ([] if removes else [2])


def test_no_stub_outlives_the_script(folder, left, exit_codes):
    assert (folder / "a.png").exists()
    left.check_at_exit()
    assert not os.path.lexists(folder / "a.png")


def test_latest_report_of_each_host_counts(folder, left):
    left.update("node", 3, {f"{folder}/a.png": False, f"{folder}/frames": False})
    left.update("node", 1, {f"{folder}/a.png": True})
    assert os.listdir(folder) == ["input.txt"]
    left.update("other", 1, {f"{folder}/a.png": True})
    left.update("node", 4, {f"{folder}/a.png": False})
    with pytest.raises(LeftFileNeeded, match="on other"):
        (folder / "a.png").read_bytes()


def test_file_that_its_call_has_removed_is_no_longer_listed(folder, left, exit_codes):
    assert "a.png" in os.listdir(folder)
    left.update("node", 3, {f"{folder}/a.png": False, f"{folder}/frames": False})
    assert os.listdir(folder) == ["input.txt"]
    left.check_at_exit()
    assert exit_codes == []


SCRIPT = """
import os
from pyboinc.pools.in_place.left_files import LEFT_FILES

LEFT_FILES.update("node", 1, {os.path.abspath("a.png"): True})
try:
    open("a.png")
except Exception:
    pass
"""


@pytest.mark.parametrize("use", ["open", "os.path.exists"])
def test_script_that_goes_on_without_a_left_file_still_fails(tmp_path, use):
    command = sys.executable, "-c", SCRIPT.replace("open", use)
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ran.returncode == 2 and "a.png" in ran.stderr, ran
