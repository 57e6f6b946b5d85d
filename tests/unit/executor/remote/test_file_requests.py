"""Tests which other files go to a call that has read a placeholder."""

from __future__ import annotations

import pytest

from pyboinc.executor.remote.file_requests import companions_of

NAMES = ["db/a.nin", "db/a.nsq", "db/b.nin", "db/c.nin", "other/a.nin"]


@pytest.mark.parametrize(
    ("read_earlier", "companions"),
    [
        (set(), {"db/a.nsq"}),
        ({"a.nin", "db/d.txt"}, {"db/a.nsq"}),
        ({"db/d.nin"}, {"db/a.nsq", "db/b.nin", "db/c.nin", "other/a.nin"}),
    ],
)
def test_call_gets_the_other_parts_of_a_file_and_a_series_at_its_second(read_earlier, companions):
    assert companions_of({"db/a.nin"}, read_earlier, NAMES) == companions
