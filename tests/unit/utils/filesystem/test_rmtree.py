"""Tests removing a directory that belongs to another user, but is writable by our group."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from pyboinc.utils.filesystem import disk


def test_a_directory_of_another_user_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A BOINC project's assimilator creates such directories, and a master removes them.

    The test imitates the other owner by making ``chmod`` fail.
    """
    kept = tmp_path / "kept"
    (kept / "7/inner").mkdir(parents=True)
    (kept / "7/inner/7_0.out").write_text("an output")

    def refuse_chmod(path: str, mode: int) -> None:
        raise PermissionError(1, "Operation not permitted", path)

    monkeypatch.setattr(os, "chmod", refuse_chmod)
    disk.remove_tree(kept / "7")

    assert list(kept.iterdir()) == []
