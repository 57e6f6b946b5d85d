"""Archives are compared by their members, and not by their dates."""

from __future__ import annotations

import tarfile
import zipfile
from dataclasses import replace
from io import BytesIO

import numpy as np
import pytest
from pyboinc_simulator.answers.compare import Answer, Comparison, compare
from pyboinc_simulator.answers.files_written import WrittenFile
from pyboinc_simulator.answers.lines import ChangeKind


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


def answer_with(name: str, content: bytes) -> Answer:
    return Answer(files={name: WrittenFile(content.hex(), len(content), content)})


def compared(*contents: bytes, name: str = "out.tar") -> Comparison:
    """Compare the expected and the actual content of a file; further ones are repeats."""
    expected, actual, *repeats = (answer_with(name, content) for content in contents)
    return compare(expected, actual, repeats)


@pytest.mark.parametrize("mode", ["w", "w:gz"])
def test_tar_file_is_compared_by_its_members(mode: str) -> None:
    original = tar_of([1, 2], mode)
    assert compared(original, tar_of([1, 2], mode, mtime=1.5)).change is ChangeKind.NONE
    assert compared(original, tar_of([2, 1], mode)).change is ChangeKind.POSITION
    assert compared(original, tar_of([1, 3], mode)).change is ChangeKind.VALUE


def test_empty_member_counts_by_its_name() -> None:
    assert compared(tar_with("best_1", b""), tar_with("best_2", b"")).change is ChangeKind.VALUE


@pytest.mark.parametrize("name", ["run.log", "plot.svg"])
def test_member_that_may_rightly_differ_is_reported_as_not_compared(name: str) -> None:
    comparison = compared(tar_with(name, b"1"), tar_with(name, b"2"))
    assert not comparison.change
    assert list(comparison.not_compared) == [f"out.tar/{name}"]


def test_binary_member_that_differs_is_a_warning_unless_it_always_does() -> None:
    first, second, third = (tar_with("grid.bin", bytes([255, number])) for number in range(3))
    assert compared(first, second, first).change is ChangeKind.LAYOUT
    varying = compared(first, second, third)
    assert (varying.change, varying.masked_files) == (ChangeKind.NONE, {"out.tar/grid.bin"})


@pytest.mark.parametrize(("content", "change"), [(b"1", ChangeKind.NONE), (b"2", ChangeKind.VALUE)])
def test_member_that_is_appended_again_is_noticed(content: bytes, change: ChangeKind) -> None:
    once = tar_with("rows.csv", b"1")
    twice = BytesIO(once)
    with tarfile.open(fileobj=twice, mode="a") as archive:
        archive.addfile(archive.getmember("rows.csv"), BytesIO(content))
    comparison = compared(once, twice.getvalue())
    assert (comparison.change, list(comparison.undecided)) == (change, ["out.tar"])


@pytest.mark.parametrize("digits", ["229", "219"])
def test_overwritten_member_that_differs_is_noticed(digits: str) -> None:
    def tar_of_rows(rows: str) -> bytes:
        packed = BytesIO(tar_with("row", rows[0].encode()))
        with tarfile.open(fileobj=packed, mode="a") as archive:
            for row in rows[1:]:
                archive.addfile(archive.getmember("row"), BytesIO(row.encode()))
        return packed.getvalue()

    assert list(compared(tar_of_rows("129"), tar_of_rows(digits)).undecided) == ["out.tar"]


def test_truncated_tar_file_differs() -> None:
    whole = tar_of([1, 2], "w")
    assert compared(whole, whole[:600]).change is ChangeKind.VALUE


def npz_of(values: list[int], seconds: float) -> bytes:
    packed = BytesIO()
    np.savez(packed, values=values, seconds=seconds)
    return packed.getvalue()


def test_array_that_varies_does_not_hide_the_order_of_another() -> None:
    expected = npz_of([1, 2], 0.1)
    repeat = npz_of([1, 2], 0.2)
    moved = compared(expected, npz_of([2, 1], 0.3), repeat, name="out.npz")
    assert moved.change is ChangeKind.POSITION
    assert not compared(expected, npz_of([1, 2], 0.3), repeat, name="out.npz").change


def test_member_that_a_restart_adds_is_a_leftover() -> None:
    first = tar_with("rows.csv", b"1")
    second = BytesIO(first)
    with tarfile.open(fileobj=second, mode="a") as archive:
        archive.addfile(tarfile.TarInfo("rows.old.csv"))
    restarted = replace(answer_with("out.tar", second.getvalue()), printed_earlier=())
    assert compare(answer_with("out.tar", first), restarted).change is ChangeKind.LEFTOVER


def test_tar_file_in_a_zip_file_is_compared_by_its_members() -> None:
    def zipped(content: bytes, mtime: float) -> bytes:
        packed = BytesIO()
        with zipfile.ZipFile(packed, "w") as archive:
            archive.writestr("inner.tar", tar_with("total.txt", content, mtime=mtime))
        return packed.getvalue()

    assert not compared(zipped(b"1", 0), zipped(b"1", 99), name="out.zip").change
    assert compared(zipped(b"1", 0), zipped(b"2", 0), name="out.zip").change is ChangeKind.VALUE
