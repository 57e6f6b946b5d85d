"""Tests which files a host returns for the setting ``outputs``."""

from __future__ import annotations

import os

import pytest

from pyboinc.errors import SlaveError
from pyboinc.slave import output_files
from pyboinc.slave.files import mark_as_unchanged
from pyboinc.slave.output_files import find_written, is_declared, require_closed


def write(directory, *names, content=b"x"):
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)


@pytest.mark.parametrize(
    ("pattern", "name", "matches"),
    [
        ("*.h5", "a.h5", True),
        ("*.h5", "runs/a.h5", False),
        ("**/*.h5", "a.h5", True),
        ("**/*.h5", "runs/1/a.h5", True),
        ("plots", "plots/1/a.png", True),
        ("./plots/", "plots/a.png", True),
        ("plots/", "plots", False),
        ("plots/", "plots2/a.png", False),
        ("plots/*.png", "plots/a.txt", False),
        ("run_*/", "run_1/a", True),
        ("a[1].txt", "a[1].txt", True),
    ],
)
def test_pattern_matches_files_and_whole_directories(pattern, name, matches):
    assert is_declared(name, [pattern]) == matches


def test_file_that_came_with_the_job_is_returned_only_if_it_was_written(tmp_path):
    write(tmp_path, "kept.txt", "rewritten.txt", "new.txt", "other.csv", ".hidden.txt")
    paths = tmp_path / "kept.txt", tmp_path / "rewritten.txt"
    given = {str(path): path.read_bytes() for path in paths}
    for path in given:
        mark_as_unchanged(path)
    write(tmp_path, "rewritten.txt")

    assert list(find_written(str(tmp_path), ["*.txt"], given)) == ["new.txt", "rewritten.txt"]


@pytest.mark.parametrize(
    ("name", "problem"), [("store/.zarray", "is hidden"), ("store/a.py", "Python code")]
)
def test_directory_that_cannot_be_returned_whole_fails_the_job(tmp_path, name, problem):
    write(tmp_path, "store/0.0", name)
    with pytest.raises(SlaveError, match=f"{problem}; .* zip file"):
        find_written(str(tmp_path), ["store/"], ())


@pytest.mark.parametrize("make", [os.mkfifo, lambda path: os.symlink("elsewhere", path)])
def test_link_or_special_file_fails_the_job(tmp_path, make):
    make(tmp_path / "a.txt")
    with pytest.raises(SlaveError, match=r"a\.txt .* is a link or a special file"):
        find_written(str(tmp_path), ["*.txt"], ())


def test_too_many_files_fail_the_job(tmp_path, monkeypatch):
    monkeypatch.setattr(output_files, "MAX_FILES", 2)
    write(tmp_path, "a", "b", "c")
    with pytest.raises(SlaveError, match="more than 2 files match the setting outputs"):
        find_written(str(tmp_path), ["*"], ())


def test_file_that_is_still_being_written_fails_the_job(tmp_path):
    paths = {"a.txt": str(tmp_path / "a.txt")}
    with open(paths["a.txt"], "w"), pytest.raises(SlaveError, match=r"a\.txt is still open"):
        require_closed(paths)
    with open(paths["a.txt"]):
        require_closed(paths)
