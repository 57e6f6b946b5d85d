"""Tests that the private files in an earlier release's result are restored if they are missing."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyboinc.pools.own_files import Change, restore


def test_missing_file_is_written_and_an_existing_one_stays(tmp_path: Path) -> None:
    (tmp_path / "kept").write_text("mine")
    changes = [Change("file", 0, name, 0o700, content=b"7") for name in ("out/a", "kept")]
    assert restore(changes, [str(tmp_path)])
    assert (tmp_path / "out/a").read_text() == "7"
    assert (tmp_path / "out/a").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "kept").read_text() == "mine"


@pytest.mark.parametrize(("rows", "is_usable"), [("1\n2\n", True), ("1\n", False)])
def test_lost_append_needs_the_call(tmp_path: Path, rows: str, is_usable: bool) -> None:
    (tmp_path / "rows").write_text(rows)
    change = Change("file", 0, "rows", offset=2, content=b"2\n")
    assert restore([change], [str(tmp_path)]) == is_usable
    assert (tmp_path / "rows").read_text() == rows
