"""Tests that a call which goes wrong only on hosts never passes quietly."""

from __future__ import annotations

from concurrent.futures import Future
from contextlib import suppress

import pytest

from pyboinc.executor.remote.refusals import CallExceptions
from pyboinc.slave.calls.observers.symptoms import RAISED, Symptom
from pyboinc.worker.host_view import is_users_own_path


@pytest.mark.parametrize(
    ("caught", "has_any_result", "are_suspicious"),
    [(0, False, True), (0, True, True), (1, False, False), (3, True, False), (3, False, True)],
)
def test_exceptions_are_suspicious_if_they_are_ignored_or_all_calls_raise(
    caught, has_any_result, are_suspicious
):
    raised = CallExceptions()
    raised.has_any_result = has_any_result
    for number in range(3):
        future = Future()
        future.set_exception(ValueError(number))
        raised.add(future, future.exception())
        with suppress(ValueError):
            assert number >= caught or future.result()
    assert raised.are_suspicious() == are_suspicious
    assert raised.are_overlooked() == (not caught)


@pytest.mark.parametrize(
    "text",
    ["", "7", '["raised", 1]', '["other"]', '["raised", "", "", "", NaN]', "[" * 10_000],
    ids=lambda text: text[:30],
)
def test_malformed_symptom_of_a_host_is_ignored(text):
    assert Symptom.decode(text) is None
    assert Symptom.decode(Symptom(RAISED, seconds=0.5).encode()) == Symptom(RAISED, seconds=0.5)


@pytest.mark.parametrize(
    ("path", "is_own"),
    [("/runs/a.txt", True), ("/variants", True), ("/run/a.txt", False), ("/var", False)],
)
def test_only_whole_names_count_as_directories_of_the_system(path, is_own):
    assert is_users_own_path(path) is is_own
