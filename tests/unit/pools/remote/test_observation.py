"""Tests how observations add up, and how requirements are stored."""

from __future__ import annotations

from dataclasses import fields

import pytest

from pyboinc.pools.remote.observation import Observation, merge
from pyboinc.pools.remote.packing.requirements import Requirements
from pyboinc.shipping.analysis.send_policy import RequestedBy

ROWS = {
    "file_reasons": (
        {"a": RequestedBy.CALL},
        {"a": RequestedBy.NAME},
        {"a": RequestedBy.CALL | RequestedBy.NAME},
    ),
    "paths_by_call": ({"call": {"a"}}, {"call": {"b"}}, {"call": {"a", "b"}}),
    "modules": ({"a": "1"}, {"b": "2"}, {"a": "1", "b": "2"}),
}


@pytest.mark.parametrize("name", [field.name for field in fields(Observation)])
def test_merging_keeps_every_need_and_changes_neither_observation(name):
    first, second, both = ROWS.get(name, ({"a"}, {"b"}, {"a", "b"}))
    old = Observation(**{name: first})
    before = repr(old)
    assert merge(old, Observation(**{name: second})) == Observation(**{name: both})
    assert repr(old) == before


def test_stored_requirements_keep_only_the_programs_that_are_required():
    stored = Requirements(programs=["xtb"]).as_stored()
    of_earlier_release = stored | {"programs": {"xtb": 1, "bc": 0}, "is_tested": True}
    assert Requirements.from_stored(stored) == Requirements(programs=["xtb"])
    assert Requirements.from_stored(of_earlier_release) == Requirements(programs=["xtb"])
