"""Tests which files count as a run's data, and which of their changes are found."""

from __future__ import annotations

import os

import pytest

from pyboinc.reuse.runs import data_files
from pyboinc.reuse.runs.data_files import TooManyFiles, find_changes, list_files, with_digests


def write(root, *names, text="1"):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def states_of(root):
    return with_digests(list_files([str(root)], root), root)


def test_hidden_files_logs_notebooks_and_environments_are_no_data(tmp_path):
    data = {"a.csv", "deep/er/b.h5", "log_likelihood.csv", "plot.py"}
    write(tmp_path, *data, ".env", ".git/HEAD", "run.log", "logs/1.txt", "a.ipynb", "nohup.out")
    write(tmp_path, "slurm-7.out", "env/pyvenv.cfg", "env/lib/x.py", "a.csv~")
    assert states_of(tmp_path).keys() == data


def test_links_are_followed_once(tmp_path):
    write(tmp_path, "disk/a.csv", "study/b.csv")
    (tmp_path / "study/data").symlink_to("../disk")
    (tmp_path / "disk/back").symlink_to("../study")
    (tmp_path / "study/broken").symlink_to("nowhere")
    assert states_of(tmp_path / "study").keys() == {"b.csv", "data/a.csv"}


def test_small_file_is_compared_by_content(tmp_path):
    write(tmp_path, "touched", "edited", "removed")
    states = states_of(tmp_path)
    os.utime(tmp_path / "touched", (1, 1))
    write(tmp_path, "edited", "added", text="2")
    os.utime(tmp_path / "edited", ns=(1, states["edited"].modified_at))
    (tmp_path / "removed").unlink()
    assert sorted(find_changes(states, tmp_path)) == ["edited changed", "removed is gone"]


def test_large_file_is_compared_without_reading_it(tmp_path, monkeypatch):
    monkeypatch.setattr(data_files, "file_digest", pytest.fail)
    with (tmp_path / "large").open("wb") as file:
        file.truncate(2 << 20)
    states = states_of(tmp_path)
    assert find_changes(states, tmp_path) == []
    os.utime(tmp_path / "large", (1, 1))
    assert find_changes(states, tmp_path) == ["large changed"]


def test_listing_ends_at_its_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(data_files, "MAX_FILES", 2)
    write(tmp_path, "a", "b", "c")
    with pytest.raises(TooManyFiles):
        states_of(tmp_path)
