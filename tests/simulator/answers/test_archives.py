"""Archives are compared by their members, and not by their dates."""

from __future__ import annotations

import tarfile
from io import BytesIO

import numpy as np
import pytest
from pyboinc_simulator.answers.as_lines import lines_of_file, rows_of_arrays


def tar_of(values: list[int], mode: str, mtime: float = 0.0) -> bytes:
    array = BytesIO()
    np.save(array, values)
    member = tarfile.TarInfo("out/grid.npy")
    member.size = array.tell()
    member.mtime = mtime
    packed = BytesIO()
    with tarfile.open(fileobj=packed, mode=mode) as archive:
        archive.addfile(member, BytesIO(array.getvalue()))
    return packed.getvalue()


@pytest.mark.parametrize("mode", ["w", "w:gz"])
def test_tar_file_is_compared_by_its_members(mode: str) -> None:
    original = tar_of([1, 2], mode)
    assert lines_of_file(original) == ["out/grid.npy: 1", "out/grid.npy: 2"]
    assert lines_of_file(tar_of([1, 2], mode, mtime=1.5)) == lines_of_file(original)
    assert rows_of_arrays(tar_of([2, 1], mode)) != rows_of_arrays(original)


def test_truncated_tar_file_has_no_lines() -> None:
    assert lines_of_file(tar_of([1, 2], "w")[:600]) is None
