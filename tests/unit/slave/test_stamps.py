"""Tests the stamps by which PyBOINC notices that a file was written."""

from __future__ import annotations

import json
import os
from pathlib import Path

from pyboinc.slave.stamps import Stamp, stamp_as_numbers, stamp_as_words


def test_stored_forms_are_those_of_earlier_releases(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_text("abc")
    os.utime(path, (7, 7))

    assert json.dumps(Stamp.of(str(path))) == "[3, 7000000000, true]"
    assert stamp_as_numbers(path.stat()) == "3 7000000000"
    assert stamp_as_words(path.stat()) == "3 bytes, changed at 7000000000"


def test_link_has_its_own_stamp_unless_it_is_followed(tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to("missing")

    assert Stamp.of(str(link)) == (len("missing"), link.lstat().st_mtime_ns, False)
    assert Stamp.of(str(link), follow_symlinks=True) is None
