"""A lab compares outputs whose classes it does not have."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest

from pyboinc.app.user_classes import UserClasses
from pyboinc.lab.output_comparison import OutputComparer, Verdicts


@dataclass
class Answer:
    """What a slave returns."""

    value: float
    more: object = None


def encoded(value: object) -> bytes:
    """The bytes that a slave sends."""
    classes = UserClasses(Path(__file__).parent)
    classes.add([Answer.__module__])
    assert Answer.__module__ in sys.modules
    return classes.encode(value, "output")


def comparer(rule: str) -> OutputComparer:
    """What compares outputs by a *rule* that asks the author nothing."""
    return OutputComparer(rule, 10**6, Verdicts(Path("unused")))


SLIGHTLY = 1.0 + 1e-12


@pytest.mark.parametrize(
    "make",
    [
        lambda x: x,
        lambda x: [{"a": (x, "b")}],
        Answer,
        lambda x: Answer(2.0, [Answer(x)]),
        lambda x: {"table": np.array([x, 2.0])},
    ],
)
def test_when_two_outputs_agree(make: Callable[[float], object]) -> None:
    """Quorum: the same values, or numbers that are close, whatever classes hold them."""
    first, near, far = (encoded(make(x)) for x in (1.0, SLIGHTLY, 1.5))
    exactly, close = comparer(""), comparer("1e-09 0.0")
    assert [exactly.same(first, other) for other in (first, near, far)] == [True, False, False]
    assert [close.same(first, other) for other in (first, near, far)] == [True, True, False]


def test_what_can_not_be_read_agrees_with_the_same_bytes() -> None:
    """Quorum: garbage of two hosts is no agreement, unless it is the same."""
    outputs = comparer("")
    assert outputs.same(b"garbage", b"garbage")
    assert not outputs.same(b"garbage", b"other")
    assert not comparer("bitwise").same(encoded({1, 2}), encoded([1, 2]))
