"""Tests what a job does with the variables that differ from the program's."""

from __future__ import annotations

import pickle
import sys
from contextlib import suppress
from types import ModuleType

import pytest

from pyboinc.errors import SlaveError
from pyboinc.slave.calls.by_value import VariableReader
from pyboinc.slave.calls.fingerprints import Fingerprint
from pyboinc.slave.calls.state_checks import ExpectedState, StateChecker, VariableCheck

SOURCE = """
RATE = 1
class Body:
    unit = 1
    def area(self):
        return 1
"""


@pytest.fixture
def physics(monkeypatch):
    module = ModuleType("physics")
    exec(SOURCE, vars(module))
    monkeypatch.setitem(sys.modules, "physics", module)
    return module


def checker_with_differences(*names, copy=b""):
    checks = {
        ("physics", name): VariableCheck(Fingerprint(b"other"), copy, "a remedy") for name in names
    }
    checker = StateChecker(ExpectedState(checks, {}, {}, 0, 0), {"physics"})
    checker.replace_differences(VariableReader("."))
    return checker


@pytest.mark.parametrize(
    ("name", "use"),
    [
        ("RATE", "2 * RATE"),
        ("RATE", "RATE.real"),
        ("RATE", "isinstance(RATE, int)"),
        ("RATE", "f'{RATE}'"),
        ("LATE", "not globals().get('LATE')"),
        ("Body.unit", "Body().unit"),
        ("Body.unit", "Body.unit == 1"),
        ("Body.area", "Body().area()"),
    ],
)
def test_use_of_a_difference_fails_the_call_even_if_it_is_caught(physics, name, use):
    checker = checker_with_differences(name, copy=b"a damaged pickle")

    expected = pytest.raises(SlaveError, match=f"uses physics.{name}, .*; a remedy")
    with expected, checker.watching(), suppress(BaseException):
        eval(use, vars(physics))


def test_difference_that_is_only_looked_at_is_harmless(physics):
    checker = checker_with_differences("RATE", "Body.area", "Undefined.unit")

    with checker.watching():
        assert not isinstance(physics.RATE, type)
        assert hasattr(physics.Body(), "area")
    assert not hasattr(physics.RATE, "real")


def test_difference_gets_the_programs_copy(physics):
    checker_with_differences("RATE", "Body.unit", copy=pickle.dumps(5))

    assert physics.RATE == physics.Body.unit == 5
