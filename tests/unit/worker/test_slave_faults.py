"""Tests the faults that are injected into a slave, above all wrong outputs.

The *salt* is the number that determines the details of a fault.
"""

from __future__ import annotations

import datetime
import decimal
import enum
import fractions
import math
from collections import namedtuple
from dataclasses import dataclass, field
from typing import Any

import numpy
import pandas
import pytest

from pyboinc import codec, slave
from pyboinc.config.faults import FaultPlan
from pyboinc.worker import slave_faults
from pyboinc.worker.slave_faults import make_wrong

SALTS = [*range(6), 257, 2**40 + 1]


class Colour(enum.Enum):
    RED = 1
    GREEN = 2
    BLUE = 3
    CRIMSON = RED  # an alias


Pair = namedtuple("Pair", "first second")


@dataclass(frozen=True)
class Frozen:
    number: int
    parts: list[float] = field(default_factory=list)


class Slotted:
    __slots__ = ("left", "right")

    def __init__(self, left: int) -> None:
        self.left = left


class OneSlot(Slotted):
    __slots__ = "name"  # noqa: PLC0205  # one string is allowed, and means one slot


def make_slotted() -> OneSlot:
    value = OneSlot(7)
    value.name = "n"
    return value


VALUES: list[Any] = [
    7,
    -1,
    10**30,
    0.5,
    0.0,
    -3e300,
    math.inf,
    math.nan,
    1 + 2j,
    "",
    "text",
    "4711",
    "\N{SUPERSCRIPT TWO}",
    b"",
    b"bytes",
    bytearray(b"more"),
    decimal.Decimal("1.5"),
    decimal.Decimal("NaN"),
    decimal.Decimal("Infinity"),
    fractions.Fraction(1, 3),
    datetime.datetime(2024, 2, 29, 12),
    datetime.date.max,
    datetime.timedelta(1),
    Colour.RED,
    [1, 2],
    (1, (2, "x")),
    {"key": [1, None]},
    {1, 2, 3},
    frozenset(["a"]),
    Pair(1, "x"),
    Frozen(1, [2.0]),
    make_slotted(),
    numpy.arange(4),
    numpy.array([[0.5, 1e300], [math.nan, 2.0]]),
    numpy.array([True, False]),
    numpy.array(["abc", "d"]),
    numpy.array([b"abc"]),
    numpy.array([1j]),
    numpy.array(["2024-01-01"], "datetime64[D]"),
    numpy.array(3),
    numpy.array([(1, 2.5), (3, 4.5)], "i4,f8"),
    numpy.array([(1, "a")], "i4,O"),
    numpy.array(["a", [1], None], object),
    pandas.DataFrame({"a": [1, 2], "b": ["x", None], "c": pandas.array([1, None])}),
    pandas.Series(pandas.date_range("2024-01-01", periods=2, tz="UTC"), name="when"),
    numpy.float64(2.5),
    numpy.int8(127),
]


def same(first: Any, second: Any) -> bool:
    return codec.same_value(codec.encode(first), codec.encode(second), REGISTRY)


REGISTRY = codec.Registry(
    {(cls.__module__, cls.__qualname__): cls for cls in (Colour, Pair, Frozen, OneSlot)}
)


@pytest.mark.parametrize("value", VALUES, ids=lambda value: repr(value).partition(" object at")[0])
def test_wrong_value_keeps_type_and_depends_on_salt(value: Any) -> None:
    before = codec.encode(value)
    for salt in SALTS:
        changed = make_wrong(value, salt)
        assert type(changed) is type(value)
        assert not same(changed, value)
        assert same(changed, make_wrong(value, salt))
        codec.decode(codec.encode(changed), REGISTRY)
    assert codec.encode(value) == before


@pytest.mark.parametrize("value", [7, 0.5, "text", [1, 2.5, "x"], {"a": 1, "b": (2, 3)}], ids=repr)
def test_different_salts_give_different_wrong_values(value: Any) -> None:
    """Otherwise two wrong instances could agree, and outvote a correct one."""
    outcomes = [make_wrong(value, salt) for salt in range(12)]
    assert all(
        not same(outcome, other)
        for index, outcome in enumerate(outcomes)
        for other in outcomes[:index]
    )


def test_short_and_long_attributes_are_altered_equally_often() -> None:
    """The single mean must not escape just because the list beside it has 100 numbers."""
    value = {"samples": [0.5] * 100, "mean": 0.5}
    salts = [FaultPlan(seed=seed).salt(0, 0) for seed in range(100)]
    outcomes = [make_wrong(value, salt) for salt in salts]
    assert 25 < sum(outcome["mean"] != 0.5 for outcome in outcomes) < 75
    distinct_samples = {tuple(outcome["samples"]) for outcome in outcomes}
    assert len(distinct_samples) > 25


def test_wrong_boolean_is_negated() -> None:
    assert [make_wrong(True, salt) for salt in range(3)] == [False] * 3


class Single(enum.Enum):
    ONLY = 1


@pytest.mark.parametrize("value", [None, [], {}, (), Single.ONLY, numpy.array([])], ids=repr)
def test_unalterable_output_is_unchanged(value: Any) -> None:
    assert make_wrong(value, 5) is value


def test_cyclic_value_is_altered_once() -> None:
    value: list[Any] = [1]
    value.append(value)
    changed = make_wrong(value, 0)
    assert changed[0] != 1
    assert changed[1] is changed


class FaultTriggered(Exception):
    """Raised in place of the real fault."""


@pytest.mark.parametrize("status", [0, 3])
@pytest.mark.parametrize("fault", ["crash", "hang", "error"])
@pytest.mark.parametrize("reads_input", [True, False])
def test_fault_triggers_on_input_read_or_at_exit(
    monkeypatch: pytest.MonkeyPatch, status: int, fault: str, reads_input: bool
) -> None:
    """A slave that fails by itself without reading its input gets no fault."""

    def trigger(salt: int) -> None:
        raise FaultTriggered

    def run() -> int:
        on_input_read = slave.current().on_input_read
        assert on_input_read is not None
        if reads_input:
            on_input_read()
        return status

    monkeypatch.setattr(slave, "_instance", slave.Instance("/slot", slave.ModuleRegistry([])))
    for name in ("crash", "hang", "error"):
        monkeypatch.setattr(slave_faults, name, trigger)
    if reads_input or status == 0:
        with pytest.raises(FaultTriggered):
            slave_faults.run(run, fault, 0)
    else:
        assert slave_faults.run(run, fault, 0) == status


def test_some_crashes_occur_before_program_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    """The salt 2 selects a crash at the start, and the salt 1 a crash after the input is read.

    This program exits with status 3 without reading its input, so the later crash never comes.
    """

    def crash(salt: int) -> None:
        raise FaultTriggered

    monkeypatch.setattr(slave, "_instance", slave.Instance("/slot", slave.ModuleRegistry([])))
    monkeypatch.setattr(slave_faults, "crash", crash)
    with pytest.raises(FaultTriggered):
        slave_faults.run(lambda: 3, "crash", 2)
    assert slave_faults.run(lambda: 3, "crash", 1) == 3
