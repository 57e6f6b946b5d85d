"""Tests how observations add up, and how a trial's state is stored."""

from __future__ import annotations

from dataclasses import fields

import pytest

from pyboinc.executor.remote.observation import Observation, merge
from pyboinc.executor.remote.packing.requirements import Requirements, TrialState
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.shipping.analysis.send_policy import RequestedBy

ROWS = {
    "file_reasons": (
        {"a": RequestedBy.CALL},
        {"a": RequestedBy.NAME},
        {"a": RequestedBy.CALL | RequestedBy.NAME},
    ),
    "paths_by_call": ({"call": {"a"}}, {"call": {"b"}}, {"call": {"a", "b"}}),
    "inputs_by_call": (({"a"},), ({"a"}, {"b"}), ({"a"}, {"b"})),
    "outputs": (DerivedOutputs(["b"]), DerivedOutputs(["a"]), DerivedOutputs(("a", "b"))),
    "modules": ({"a": "1"}, {"b": "2"}, {"a": "1", "b": "2"}),
    "programs": ({"xtb": 1}, {"xtb": 0, "bc": 0}, {"xtb": 1, "bc": 0}),
}


@pytest.mark.parametrize("name", [field.name for field in fields(Observation)])
def test_merging_keeps_every_need_and_changes_neither_observation(name):
    first, second, both = ROWS.get(name, ({"a"}, {"b"}, {"a", "b"}))
    old = Observation(**{name: first})
    before = repr(old)
    assert merge(old, Observation(**{name: second})) == Observation(**{name: both})
    assert repr(old) == before


@pytest.mark.parametrize(
    ("state", "true_keys"),
    [
        (TrialState.PASSED, {"is_tested"}),
        (TrialState.CUT_SHORT, {"is_tested", "is_trial_incomplete"}),
        (TrialState.RUNNING, {"is_trial_incomplete", "awaits_trial"}),
        (TrialState.SKIPPED, {"is_trial_incomplete"}),
        (TrialState.UNRECORDED, set()),
    ],
)
def test_trial_state_is_stored_under_the_released_keys(state, true_keys):
    stored = Requirements(trial=state).as_stored()
    assert {key for key in stored if stored[key] is True} == true_keys
    assert Requirements.from_stored(stored, DerivedOutputs()).trial is state
