"""Tests of walking a directory tree."""

from __future__ import annotations

import os
from pathlib import Path

from pyboinc.utils.filesystem.walking import is_visible, walk_entries


def test_walk_is_breadth_first_and_enters_no_link_or_unwanted_directory(tmp_path: Path) -> None:
    for name in ("a/b/c", "d/e/f", ".hidden/g"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path)

    entries = walk_entries([str(tmp_path / "missing"), str(tmp_path)], is_visible)
    names = [os.path.relpath(entry, tmp_path) for entry in entries]

    assert sorted(names) == ["a", "a/b", "a/b/c", "d", "d/e", "d/e/f", "link"]
    assert [name.count("/") for name in names] == [0, 0, 0, 1, 1, 2, 2]


def test_directory_is_listed_after_it_is_yielded(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    entries = walk_entries([str(tmp_path)], is_visible)

    Path(next(entries), "late").touch()

    assert [entry.name for entry in entries] == ["late"]
