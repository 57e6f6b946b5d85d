"""Tests the names by which hosts know the user's files."""

from __future__ import annotations

import os

import pytest

from pyboinc.slave.portable_paths import relative_name


@pytest.mark.parametrize("directory", ["/", "/study", "/study/", "study"])
@pytest.mark.parametrize("end", ["", "/", "/a", "/a/b.txt", "2/a", "/../a", "/./a", "//a", "/a/"])
def test_relative_name_agrees_with_relpath(directory, end):
    path = directory + end
    assert relative_name(path, directory) == os.path.relpath(path, directory)
