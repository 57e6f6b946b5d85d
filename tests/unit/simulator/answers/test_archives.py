"""Tar and zip files that a program writes are compared by their members, not their timestamps.

A comparison's ``change`` is a ``ChangeKind``.  POSITION means the same values in other places,
LAYOUT other bytes that may hold the same data, LEFTOVER extra files after a restart, and VALUE
different data.  Its ``masked_files`` are ignored because they differ even between runs without
faults.  Its ``undecided`` files have a difference that may or may not be harmless.
"""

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


def make_tar_of_array(values: list[int], mode: str, mtime: float = 0.0) -> bytes:
    array = BytesIO()
    np.save(array, values)
    return make_tar("out/grid.npy", array.getvalue(), mode, mtime)


def make_tar(name: str, content: bytes, mode: str = "w", mtime: float = 0.0) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = len(content)
    member.mtime = mtime
    packed = BytesIO()
    with tarfile.open(fileobj=packed, mode=mode) as archive:
        archive.addfile(member, BytesIO(content))
    return packed.getvalue()


def make_answer(name: str, content: bytes) -> Answer:
    return Answer(files={name: WrittenFile(content.hex(), len(content), content)})


def compare_file(*contents: bytes, name: str = "out.tar") -> Comparison:
    """Compare the *contents* of one file: expected, actual, and those of any fault-free repeats."""
    expected, actual, *repeats = (make_answer(name, content) for content in contents)
    return compare(expected, actual, repeats)


@pytest.mark.parametrize("mode", ["w", "w:gz"])
def test_tar_file_is_compared_by_its_members(mode: str) -> None:
    original = make_tar_of_array([1, 2], mode)
    assert (
        compare_file(original, make_tar_of_array([1, 2], mode, mtime=1.5)).change is ChangeKind.NONE
    )
    assert compare_file(original, make_tar_of_array([2, 1], mode)).change is ChangeKind.POSITION
    assert compare_file(original, make_tar_of_array([1, 3], mode)).change is ChangeKind.VALUE


def test_empty_member_counts_by_its_name() -> None:
    assert compare_file(make_tar("best_1", b""), make_tar("best_2", b"")).change is ChangeKind.VALUE


@pytest.mark.parametrize("name", ["run.log", "plot.svg"])
def test_log_or_picture_member_is_reported_as_not_compared(name: str) -> None:
    comparison = compare_file(make_tar(name, b"1"), make_tar(name, b"2"))
    assert not comparison.change
    assert list(comparison.not_compared) == [f"out.tar/{name}"]


def test_binary_member_that_differs_is_reported_unless_it_differs_in_every_run() -> None:
    first, second, third = (make_tar("grid.bin", bytes([255, number])) for number in range(3))
    assert compare_file(first, second, first).change is ChangeKind.LAYOUT
    varying = compare_file(first, second, third)
    assert (varying.change, varying.masked_files) == (ChangeKind.NONE, {"out.tar/grid.bin"})


@pytest.mark.parametrize(("content", "change"), [(b"1", ChangeKind.NONE), (b"2", ChangeKind.VALUE)])
def test_member_that_is_appended_again_is_noticed(content: bytes, change: ChangeKind) -> None:
    once = make_tar("rows.csv", b"1")
    twice = BytesIO(once)
    with tarfile.open(fileobj=twice, mode="a") as archive:
        archive.addfile(archive.getmember("rows.csv"), BytesIO(content))
    comparison = compare_file(once, twice.getvalue())
    assert (comparison.change, list(comparison.undecided)) == (change, ["out.tar"])


@pytest.mark.parametrize("digits", ["229", "219"])
def test_overwritten_member_that_differs_is_noticed(digits: str) -> None:
    """Each digit is a member called "row".  Unpacking would keep only the last, always 9."""

    def make_tar_of_rows(rows: str) -> bytes:
        packed = BytesIO(make_tar("row", rows[0].encode()))
        with tarfile.open(fileobj=packed, mode="a") as archive:
            for row in rows[1:]:
                archive.addfile(archive.getmember("row"), BytesIO(row.encode()))
        return packed.getvalue()

    assert list(compare_file(make_tar_of_rows("129"), make_tar_of_rows(digits)).undecided) == [
        "out.tar"
    ]


def test_truncated_tar_file_differs() -> None:
    whole = make_tar_of_array([1, 2], "w")
    assert compare_file(whole, whole[:600]).change is ChangeKind.VALUE


def make_npz(values: list[int], seconds: float) -> bytes:
    packed = BytesIO()
    np.savez(packed, values=values, seconds=seconds)
    return packed.getvalue()


def test_array_that_varies_does_not_hide_the_order_of_another() -> None:
    expected = make_npz([1, 2], 0.1)
    repeat = make_npz([1, 2], 0.2)
    moved = compare_file(expected, make_npz([2, 1], 0.3), repeat, name="out.npz")
    assert moved.change is ChangeKind.POSITION
    assert not compare_file(expected, make_npz([1, 2], 0.3), repeat, name="out.npz").change


def test_member_that_a_restart_adds_is_a_leftover() -> None:
    first = make_tar("rows.csv", b"1")
    second = BytesIO(first)
    with tarfile.open(fileobj=second, mode="a") as archive:
        archive.addfile(tarfile.TarInfo("rows.old.csv"))
    # `printed_earlier` is None unless the master was restarted.
    restarted = replace(make_answer("out.tar", second.getvalue()), printed_earlier=())
    assert compare(make_answer("out.tar", first), restarted).change is ChangeKind.LEFTOVER


def test_tar_file_in_a_zip_file_is_compared_by_its_members() -> None:
    def make_zip(content: bytes, mtime: float) -> bytes:
        packed = BytesIO()
        with zipfile.ZipFile(packed, "w") as archive:
            archive.writestr("inner.tar", make_tar("total.txt", content, mtime=mtime))
        return packed.getvalue()

    assert not compare_file(make_zip(b"1", 0), make_zip(b"1", 99), name="out.zip").change
    assert (
        compare_file(make_zip(b"1", 0), make_zip(b"2", 0), name="out.zip").change
        is ChangeKind.VALUE
    )
