"""Tests that a call which goes wrong only on hosts never passes quietly."""

from __future__ import annotations

from concurrent.futures import Future
from contextlib import suppress

import pytest

from pyboinc.pools.remote.refusals import CallExceptions
from pyboinc.slave.calls.observers.symptoms import RAISED, Symptom
from pyboinc.worker.host_view import is_users_own_path


@pytest.mark.parametrize("caught", [0, 1, 3])
def test_exceptions_are_overlooked_if_the_script_has_caught_none(caught):
    raised = CallExceptions()
    for number in range(3):
        future = Future()
        future.set_exception(ValueError(number))
        raised.add(future, future.exception())
        with suppress(ValueError):
            assert number >= caught or future.result()
    assert raised.are_overlooked() == (not caught)


@pytest.mark.parametrize(
    "text",
    ["", "7", '["raised", 1]', '["other"]', "{}", "[" * 10_000],
    ids=lambda text: text[:30],
)
def test_malformed_symptom_of_a_host_is_ignored(text):
    assert Symptom.decode(text) is None
    assert Symptom.decode(Symptom(RAISED, "OSError").encode()) == Symptom(RAISED, "OSError")


@pytest.mark.parametrize(
    ("path", "is_own"),
    [("/runs/a.txt", True), ("/variants", True), ("/run/a.txt", False), ("/var", False)],
)
def test_only_whole_names_count_as_directories_of_the_system(path, is_own):
    assert is_users_own_path(path) is is_own
