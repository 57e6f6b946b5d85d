"""Tests when a call needs a program that its host lacks."""

from __future__ import annotations

import pytest

from pyboinc.slave.calls.observers.program_uses import ProgramUse, ShimStart, classify


@pytest.mark.parametrize(
    ("start", "facts", "call", "expected"),
    [
        (ShimStart.NEVER, "was_sought", "returns", ""),
        (ShimStart.NEVER, "was_attempted", "returns", ""),
        (ShimStart.NEVER, "was_named", "returns", "absent"),
        (ShimStart.NEVER, "was_attempted has_caused_failure", "fails", "missed"),
        (ShimStart.WITHOUT_DATA, "", "returns", "absent"),
        (ShimStart.WITHOUT_DATA, "", "fails", "missed"),
        (ShimStart.WITHOUT_DATA, "", "returns to a quorum", "missed"),
        (ShimStart.WITH_DATA, "", "returns", "missed"),
        (ShimStart.WITH_DATA, "has_fallback", "returns", "absent"),
        (ShimStart.WITH_DATA, "has_fallback", "returns to a quorum", "absent"),
        (ShimStart.WITH_DATA, "has_fallback", "fails", "missed"),
    ],
)
def test_program_is_missed_if_it_would_have_handled_data(start, facts, call, expected):
    use = ProgramUse()
    use.start = start
    vars(use).update(dict.fromkeys(facts.split(), True))
    findings = classify({"solver": use}, call == "fails", can_report="quorum" not in call)
    assert [kind for kind, names in findings._asdict().items() if names] == expected.split()
