"""Tests the repeated search for the files that ``include`` matches."""

from pathlib import Path

import pytest

from pyboinc.shipping.analysis import include_patterns
from pyboinc.shipping.analysis.include_patterns import IncludedFiles, IncludeSearch


@pytest.mark.parametrize("pattern", [".", "data [1]", "**/*.csv", "d*", "*/*/*.csv"])
def test_files_are_examined_again_only_if_there_are_others(tmp_path, monkeypatch, pattern):
    directory = tmp_path / "data [1]/day"
    directory.mkdir(parents=True)
    (directory / "a.csv").touch()
    search = IncludeSearch(tmp_path, [pattern])
    assert search.files() == [directory / "a.csv"]

    with monkeypatch.context() as patch:
        patch.delattr(include_patterns, "reason_not_to_send")
        for name in ("old/1_0.out", ".pyboinc/slot/a.csv"):
            (tmp_path / name).parent.mkdir(parents=True)
            (tmp_path / name).touch()
        assert search.files() == [directory / "a.csv"]

    (directory / "a.csv").rename(directory / "b.csv")
    assert search.files() == [directory / "b.csv"]


def test_search_is_repeated_if_a_directory_vanishes_meanwhile(tmp_path, monkeypatch):
    def fail_once(*arguments):
        monkeypatch.undo()
        raise FileNotFoundError

    (tmp_path / "a.csv").touch()
    monkeypatch.setattr(Path, "glob", fail_once)
    assert list(IncludedFiles(tmp_path, ["**/*.csv"]).files) == [tmp_path / "a.csv"]


def test_new_file_behind_a_link_is_found(tmp_path):
    for name in ("data", "real"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "a").touch()
    (tmp_path / "data/link").symlink_to("../real")
    search = IncludeSearch(tmp_path, ["data/**/*"])
    search.files()
    (tmp_path / "real/b").touch()
    assert tmp_path / "data/link/b" in search.files()
