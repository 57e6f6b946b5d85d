"""Tests that a directory with too many files is refused before all of them are examined."""

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.shipping.analysis import include_patterns


def test_search_ends_at_the_first_file_beyond_the_limit(tmp_path, monkeypatch):
    examined = []
    monkeypatch.setattr(include_patterns, "MAX_MEMBERS", 3)
    monkeypatch.setattr(include_patterns, "is_master", lambda _, path: examined.append(path))
    for number in range(20):
        (tmp_path / f"{number}.txt").touch()
    with pytest.raises(ConfigurationError, match=r"'\*.txt' matches too many files.* zip file"):
        include_patterns.IncludedFiles(tmp_path, ["*.txt"])
    assert len(examined) == 4


def test_files_that_are_not_sent_do_not_count(tmp_path, monkeypatch):
    monkeypatch.setattr(include_patterns, "MAX_MEMBERS", 2)
    for name in ("b", "a", ".c", ".d"):
        (tmp_path / name).touch()
    assert [path.name for path in include_patterns.IncludedFiles(tmp_path, ["."]).files] == [*"ab"]
