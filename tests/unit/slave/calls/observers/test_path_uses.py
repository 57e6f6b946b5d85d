"""Tests when a call needs a file of the user's that its host lacks."""

from __future__ import annotations

import pytest

from pyboinc.slave.calls.observers.path_uses import ObservedUse, RecordsByPath, is_needed


@pytest.mark.parametrize(
    ("facts", "circumstances", "expected"),
    [
        ("", "", False),
        ("was_absent", "", False),
        ("was_missed", "", True),
        ("was_missed", "is_created", False),
        ("was_missed", "is_created is_continued", True),
        ("was_missed", "is_created is_continued is_begun", False),
        ("was_missed was_read_in_vain", "is_created is_continued is_begun", True),
        ("was_missed was_read_in_vain", "is_created is_begun", False),
    ],
)
def test_missed_file_is_needed_unless_the_call_replaces_it(facts, circumstances, expected):
    use = ObservedUse()
    vars(use).update(dict.fromkeys(facts.split(), True))
    names = "is_created", "is_continued", "is_begun"
    assert is_needed(use, **{name: name in circumstances for name in names}) is expected


def test_paths_are_listed_in_the_order_of_their_first_use():
    uses = RecordsByPath(ObservedUse)
    uses["/b"].was_missed = True
    uses["/c"].was_written = True
    uses["/a"].was_absent = True
    assert uses.where(lambda use: use.was_looked_for) == ["/b", "/a"]
