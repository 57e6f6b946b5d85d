"""Archives are compared by their members, and not by their dates."""

from __future__ import annotations

import tarfile
from io import BytesIO

import numpy as np
import pytest
from pyboinc_simulator.answers.as_lines import lines_of_file, rows_of_arrays
from pyboinc_simulator.answers.compare import Answer, compare
from pyboinc_simulator.answers.files_written import WrittenFile


def tar_of(values: list[int], mode: str, mtime: float = 0.0) -> bytes:
    array = BytesIO()
    np.save(array, values)
    return tar_with("out/grid.npy", array.getvalue(), mode, mtime)


def tar_with(name: str, content: bytes, mode: str = "w", mtime: float = 0.0) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = len(content)
    member.mtime = mtime
    packed = BytesIO()
    with tarfile.open(fileobj=packed, mode=mode) as archive:
        archive.addfile(member, BytesIO(content))
    return packed.getvalue()


@pytest.mark.parametrize("mode", ["w", "w:gz"])
def test_tar_file_is_compared_by_its_members(mode: str) -> None:
    original = tar_of([1, 2], mode)
    assert lines_of_file(original) == ["out/grid.npy: 1", "out/grid.npy: 2"]
    assert lines_of_file(tar_of([1, 2], mode, mtime=1.5)) == lines_of_file(original)
    assert rows_of_arrays(tar_of([2, 1], mode)) != rows_of_arrays(original)


def test_empty_member_counts_by_its_name() -> None:
    assert lines_of_file(tar_with("best_1", b"")) != lines_of_file(tar_with("best_2", b""))


@pytest.mark.parametrize("name", ["run.log", "plot.svg", "results.h5"])
def test_member_that_may_rightly_differ_is_reported_as_not_compared(name: str) -> None:
    start = b"\x89HDF" if name.endswith(".h5") else b""
    archives = (tar_with(name, start + content) for content in (b"1", b"2"))
    answers = (
        Answer(files={"out.tar": WrittenFile(archive.hex(), 1, archive)}) for archive in archives
    )
    comparison = compare(*answers)
    assert not comparison.change
    assert list(comparison.not_compared) == [f"{name} in out.tar"]


def test_truncated_tar_file_has_no_lines() -> None:
    assert lines_of_file(tar_of([1, 2], "w")[:600]) is None
