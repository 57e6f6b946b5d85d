"""Which directories a job opens, so that its NFS client finds the script's new files."""

from __future__ import annotations

import os

import pytest

from pyboinc.pools.in_place import script_files


@pytest.fixture
def opened(tmp_path, monkeypatch):
    paths = []
    real_open = os.open
    (tmp_path / "work").mkdir()
    (tmp_path / "data/new").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "work")
    monkeypatch.setattr(script_files, "_refreshed", set())
    monkeypatch.setattr(script_files, "_changed_at", {})
    monkeypatch.setattr(
        os, "open", lambda path, *rest: paths.append(path) or real_open(path, *rest)
    )
    return paths


def test_directory_of_a_written_file_is_opened_after_its_parents(tmp_path, opened):
    script_files.start_watching()
    (tmp_path / "data/new/input").write_text("")
    assert script_files.changed_directories() == [str(tmp_path / "data/new")]
    script_files.refresh_for_job(script_files.changed_directories())
    assert opened.index(str(tmp_path / "data")) < opened.index(str(tmp_path / "data/new"))


def test_directories_below_the_working_directory_are_opened(tmp_path, opened):
    (tmp_path / "work/a/b").mkdir(parents=True)
    script_files.refresh_for_job([])
    assert str(tmp_path / "work/a/b") in opened and str(tmp_path / "data") not in opened


def test_directories_of_an_argument_are_opened(tmp_path, opened):
    script_files.refresh_named([7, "no\0/path", {"inputs": ["../data/new/input"]}])
    assert str(tmp_path / "data/new") in opened
