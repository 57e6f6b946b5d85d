"""HDF5 files are compared by their data.  Only other numbers in a dataset are certainly wrong."""

from __future__ import annotations

import sys
from io import BytesIO

import pytest
from pyboinc_simulator.answers import hdf5
from pyboinc_simulator.answers.compare import Answer, compare
from pyboinc_simulator.answers.files_written import file_with
from pyboinc_simulator.answers.lines import ChangeKind

DATASETS = {"rows": [[1, 2], [3, 4]], "run0/x": 5.5, "run1/x": 6.5, "host": "ann"}


def answer_with(datasets: dict[str, object], attributes: dict[str, object]) -> Answer:
    import h5py

    data = BytesIO()
    with h5py.File(data, "w") as file:
        file.update(DATASETS | datasets | {"latest": h5py.SoftLink("/run1")})
        file.attrs.update({"created": "Monday", "pid": 1} | attributes)
    return Answer(files={"a.h5": file_with(data.getvalue())})


@pytest.mark.parametrize(
    ("datasets", "attributes", "change"),
    [
        ({}, {"created": "Friday"}, ChangeKind.NONE),
        ({}, {"pid": 2}, ChangeKind.LAYOUT),
        ({"host": "bob"}, {}, ChangeKind.LAYOUT),
        ({"run0/x": 6.5, "run1/x": 5.5}, {}, ChangeKind.LAYOUT),
        ({"rows": [[3, 4], [1, 2]]}, {}, ChangeKind.POSITION),
        ({"run0/x": 5.50000001}, {}, ChangeKind.ROUNDING),
        ({"rows": [[1, 2], [3, 5]]}, {}, ChangeKind.VALUE),
        ({"rows": [[1, 2]]}, {}, ChangeKind.VALUE),
    ],
)
def test_kind_of_change(datasets, attributes, change: ChangeKind) -> None:
    comparison = compare(answer_with({}, {}), answer_with(datasets, attributes))
    assert comparison.change is change
    assert list(comparison.not_compared) == ["text attributes in HDF5 files"]


@pytest.mark.parametrize("obstacle", ["no library", "too large"])
def test_unreadable_file_is_compared_by_bytes(monkeypatch: pytest.MonkeyPatch, obstacle) -> None:
    answers = answer_with({}, {}), answer_with({"run0/x": 7.5}, {})
    if obstacle == "no library":
        monkeypatch.setitem(sys.modules, "h5py", None)
    else:
        monkeypatch.setattr(hdf5, "MAX_UNPACKED_BYTES", 1)
    assert compare(*answers).change is ChangeKind.LAYOUT
