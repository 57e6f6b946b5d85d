"""Tests which differences between two values a fingerprint notices."""

from __future__ import annotations

import functools
import threading
from decimal import Decimal
from enum import Enum
from pathlib import PurePosixPath
from types import SimpleNamespace

import numpy
import pandas
import pytest

from pyboinc.slave.calls.fingerprints import fingerprint_of

MODULES = {__name__}

Phase = Enum("Phase", "SOLID LIQUID")


class SlottedPoint:
    __slots__ = ("x",)

    def __init__(self, x):
        self.x = x


def adder(step):
    return lambda x: x + step


def cycle(item):
    items = [item]
    items.append(items)
    return items


def with_unbound_variable(step):
    if step < 0:
        later = 0
    return lambda: step + later


MAKERS = {
    "huge integer": lambda n: 10**5000 + n,
    "decimal": Decimal,
    "enum": lambda n: list(Phase)[n],
    "class": lambda n: (int, float)[n],
    "path": lambda n: PurePosixPath(f"data/{n}"),
    "set": lambda n: {"a", n},
    "dictionary": lambda n: {(1, 2): [n]},
    "long list": lambda n: [0] * 1000 + [n],
    "cycle": cycle,
    "array": lambda n: numpy.full(3, n),
    "shape": lambda n: numpy.zeros([(2, 3), (3, 2)][n]),
    "table": lambda n: pandas.DataFrame({"name": ["a"], "size": [n]}),
    "slots": SlottedPoint,
    "namespace": lambda n: SimpleNamespace(rate=n, lock=threading.Lock()),
    "closure": adder,
    "unbound closure": with_unbound_variable,
    "cache": lambda n: functools.cache(adder(n)),
    "property": lambda n: property(adder(n)),
    "partial": lambda n: functools.partial(max, n),
}


@pytest.mark.parametrize("kind", MAKERS)
def test_fingerprint_matches_only_an_equal_value(kind):
    make = MAKERS[kind]
    fingerprint = fingerprint_of(make(0), MODULES, lambda _: False)

    assert fingerprint.matches(make(0), MODULES)
    assert not fingerprint.matches(make(1), MODULES)


def test_parts_that_may_differ_are_left_out_on_both_sides():
    program = {"folder": "/home", "rate": 1, "connection": threading.local()}
    fingerprint = fingerprint_of(program, MODULES, lambda item: item == "/home")

    assert fingerprint.matches({"rate": 1, "connection": None, "folder": ["x"]}, MODULES)
    assert not fingerprint.matches(program | {"rate": 2}, MODULES)


@pytest.mark.parametrize(("value", "matches"), [(object(), True), (None, False), ("", False)])
def test_opaque_value_matches_all_but_an_empty_one(value, matches):
    fingerprint = fingerprint_of(numpy.random.default_rng(), MODULES, lambda _: False)

    assert fingerprint.matches(value, MODULES) is matches


class LockedTable(dict):
    def __getitem__(self, key):
        raise PermissionError(key)


@pytest.mark.parametrize("wrap", [lambda table: table, lambda table: [1, table]])
def test_value_whose_inspection_raises_matches_nothing_on_either_side(wrap):
    locked, plain = wrap(LockedTable(rate=1)), wrap({"rate": 1})

    assert not fingerprint_of(locked, MODULES, lambda _: False).matches(locked, MODULES)
    assert not fingerprint_of(plain, MODULES, lambda _: False).matches(locked, MODULES)


def test_part_that_is_left_out_is_not_inspected():
    fingerprint = fingerprint_of([1, threading.Lock()], MODULES, lambda _: False)

    assert fingerprint.matches([1, LockedTable(rate=1)], MODULES)
