"""A column that numbers a table's rows is ignored, unless the rows have no other key."""

from __future__ import annotations

import pytest
from pyboinc_simulator.answers.compare import Answer, compare
from pyboinc_simulator.answers.lines import ChangeKind


@pytest.mark.parametrize(
    ("header", "expected", "actual", "change"),
    [
        (",x,y", "0,0.1,7;1,0.5,9", "0,0.5,9;1,0.1,7", ChangeKind.NONE),
        ("  x y", "0 0.1 7;1 0.5 9", "0 0.5 9;1 0.1 7", ChangeKind.NONE),
        (",x,y", "0,0.1,7;1,0.5,9", "1,0.1,7;0,0.5,9", ChangeKind.NONE),  # sorted afterwards
        (",model,y", "0,tree,7;1,net,9", "0,net,9;1,tree,7", ChangeKind.NONE),
        (",a,b,y", "0,5,1,7;1,5,2,9", "0,5,2,9;1,5,1,7", ChangeKind.NONE),
        (",x,y", "0,0.1,7;1,0.5,9", "0,0.1,9;1,0.5,7", ChangeKind.VALUE),
        (",y", "0,7;1,9", "0,9;1,7", ChangeKind.VALUE),
        (",y,z", "0,0.12345,7;1,0.54321,9", "0,0.54321,9;1,0.12345,7", ChangeKind.POSITION),
        (",y,z", "0,5,7;1,3,9;2,8,4", "0,8,4;1,3,9;2,5,7", ChangeKind.POSITION),
        (",y,z", "0,168,7;1,135,9", "0,135,9;1,168,7", ChangeKind.POSITION),
        ("seed,y,z", "0,0.1,7;1,0.5,9", "0,0.5,9;1,0.1,7", ChangeKind.POSITION),
    ],
)
def test_kind_of_change(header: str, expected: str, actual: str, change: ChangeKind) -> None:
    answers = (Answer((header, *rows.split(";"))) for rows in (expected, actual))
    assert compare(*answers).change is change
