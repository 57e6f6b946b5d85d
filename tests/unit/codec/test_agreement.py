"""Tests of ``bitwise`` and ``close_to``, the ready-made functions for comparing two outputs."""

from __future__ import annotations

import math
import random
import subprocess
import sys
from collections import OrderedDict, defaultdict, deque
from copy import deepcopy
from itertools import pairwise
from typing import Any

import codec_types
import numpy as np
import pytest
from codec_types import Data, Frozen, Metres, Named, Node, Plain, Rows, Slots, Table, Wave

from pyboinc import bitwise, close_to
from pyboinc.codec import Registry, decode, encode
from pyboinc.errors import ConfigurationError

NAN = math.nan
INFINITY = math.inf
VALUES = {
    **codec_types.plain_values(),
    **codec_types.class_values(),
    **{"numpy: " + name: value for name, value in codec_types.numpy_values().items()},
}


def agree(a: Any, b: Any, relative: float = 1e-9, absolute: float = 0.0) -> bool:
    """Return whether two values agree, after checking that their order does not matter."""
    compare = close_to(relative, absolute)
    assert compare(b, a) == compare(a, b)
    return compare(a, b)


@pytest.mark.parametrize("name", VALUES)
def test_value_agrees_with_its_round_trip(name: str) -> None:
    registry = Registry.from_modules([codec_types])
    decoded = decode(encode(VALUES[name], registry=registry), registry)
    assert close_to()(VALUES[name], decoded)
    assert bitwise(VALUES[name], VALUES[name])


def test_different_values_do_not_agree() -> None:
    """Numbers and arrays are left out, because equal ones such as 3 and 3.0 agree across types."""
    numbers = (int, float, np.ndarray, np.generic)
    values = [(name, value) for name, value in VALUES.items() if not isinstance(value, numbers)]
    for (name, value), (other_name, other) in pairwise(values):
        assert not agree(value, other), (name, other_name)


@pytest.mark.parametrize(
    ("a", "b", "expected"),
    [
        (1.0, 1.0 + 1e-10, True),
        (1.0, 1.0 + 1e-8, False),
        (1e300, 1e300 * (1 + 1e-10), True),
        (0.0, 1e-300, False),
        (0.0, -0.0, True),
        (NAN, NAN, True),
        (NAN, 1.0, False),
        (INFINITY, INFINITY, True),
        (INFINITY, -INFINITY, False),
        (INFINITY, 1e308, False),
        (1.7e308, -1.7e308, False),
        (1e9, 1e9 + 1, True),
        (10**9, 10**9 + 1, False),
        (10**400, 10**400, True),
        (10**400, 1.0, False),
        (10**400, INFINITY, False),
        (3, 3.0, True),
        (True, 1, False),
        (True, True, True),
        (1 + 1j, 1 + 1j + 1e-10, True),
        (1 + 1j, 1 + 2j, False),
        (complex(NAN, 1), complex(NAN, 1), True),
        (complex(NAN, 1), complex(NAN, 2), False),
        (complex(INFINITY, 1), complex(INFINITY, 1 + 1e-12), True),
        (complex(INFINITY, 1), complex(1, INFINITY), False),
        (complex(1e200, 1e200), 1e200, False),
        ("a", "a", True),
        ("1.0", "1.00", False),
        (None, None, True),
        (None, 0, False),
    ],
)
def test_floats_use_tolerance_and_other_values_match_exactly(
    a: Any, b: Any, expected: bool
) -> None:
    assert agree(a, b) == expected


def test_absolute_tolerance_applies_near_zero() -> None:
    assert agree(0.0, 1e-12, absolute=1e-10)
    assert not agree(0.0, 1e-9, absolute=1e-10)
    assert agree(100.0, 101.0, relative=0.01)
    assert not agree(100.0, 102.1, relative=0.01)


WRAPPERS = {
    "list": lambda x: [1, x, "a"],
    "tuple": lambda x: (x,),
    "nested": lambda x: [[{"a": (x, [x])}]],
    "dict": lambda x: {"a": 1, "b": x},
    "defaultdict": lambda x: defaultdict(list, {1: x}),
    "ordered": lambda x: OrderedDict(a=x),
    "deque": lambda x: deque([x], maxlen=3),
    "plain class": lambda x: Plain(Plain(x)),
    "dataclass": lambda x: Data(3, [x]),
    "frozen": lambda x: Frozen(3, x),
    "slots": lambda x: Slots(x, 2),
    "private slot": lambda x: Slots(2, x),
    "named tuple": lambda x: Named(x),
    "float": Metres,
    "complex": Wave,
    "class of lists": lambda x: Rows([x]),
    "class of dicts": lambda x: Table(a=x),
    "numpy scalar": np.float64,
    "array": lambda x: np.array([[1.0, x], [3.0, NAN]]),
    "complex array": lambda x: np.array([x, complex(NAN, 2)]),
}
"""Functions that put the number x into each kind of container or instance."""


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_tolerance_applies_to_nested_numbers(wrapper: str) -> None:
    wrap = WRAPPERS[wrapper]
    assert agree(wrap(2.0), wrap(2.0 + 1e-10))
    assert not agree(wrap(2.0), wrap(2.1))
    assert not agree(wrap(2.0), [wrap(2.0)])


@pytest.mark.parametrize(
    ("a", "b"),
    [
        ([1.0, 2.0], [1.0]),
        ([1.0], (1.0,)),
        ({"a": 1.0}, {"b": 1.0}),
        ({"a": 1.0}, {"a": 1.0, "b": 1.0}),
        ({1.0}, {1.0 + 1e-12}),
        (Plain(1.0), codec_types.Child(1.0, 2.0)),
        (Metres(1.0), 1.0),
        (np.zeros(3), np.zeros((1, 3))),
        (np.zeros(3), [0.0, 0.0, 0.0]),
        (np.array([True]), np.array([1])),
        (np.array(["a"]), np.array(["b"])),
        (np.array(["2026-01-01"], "M8[D]"), np.array(["2026-01-02"], "M8[D]")),
        (np.array([2**60]), np.array([2**60 + 1])),
        (np.array([INFINITY]), np.array([1.0])),
        (np.array([NAN]), np.array([1.0])),
        (np.array([complex(NAN, 1)]), np.array([complex(NAN, 2)])),
    ],
)
def test_different_structures_do_not_agree(a: Any, b: Any) -> None:
    assert not agree(a, b)


def test_numbers_compare_by_value_regardless_of_width() -> None:
    assert agree(np.array([1, 2], "i4"), np.array([1, 2], "i8"))
    assert agree(np.array([1, 2], ">u2"), np.array([1.0, 2.0], "f4"))
    assert agree(np.float64(1.5), 1.5)
    assert agree([np.int32(7)], [7])
    assert agree(np.float32(0.1), 0.1, relative=1e-7)
    assert not agree(np.float32(0.1), 0.1)
    assert agree(np.bool_(True), True)


def test_dict_items_are_not_confused_with_attributes() -> None:
    table = Table(x=1.0)
    other = Table(x=2.0)
    table.x = 2.0
    other.x = 1.0
    assert not agree(table, other)
    assert agree(table, deepcopy(table))


def test_cyclic_and_deeply_nested_values_are_compared() -> None:
    rings = []
    for last in (2.0, 2.0 + 1e-12, 3.0):
        ring = Node(1.0)
        ring.links = [Node(last)]
        ring.links[0].links = [ring]
        rings.append(ring)
    assert agree(rings[0], rings[1])
    assert not agree(rings[0], rings[2])
    deep: Any = 1.0
    other: Any = 1.0 + 1e-12
    for _ in range(2_000):
        deep = [deep]
        other = [other]
    assert agree(deep, other)


def test_arrays_are_compared_elementwise(seed: int) -> None:
    rng = random.Random(seed)
    special = [0.0, -0.0, NAN, INFINITY, -INFINITY, 1e308, -1e308, 5e-324, 1.0]
    for _ in range(300):
        a = rng.choices(special, k=4) + [rng.uniform(-1, 1) for _ in range(2)]
        b = [number * (1 + rng.choice([0, 0, 1e-10, 1e-3])) for number in a]
        if rng.random() < 0.3:
            b[rng.randrange(6)] = rng.choice(special)
        assert agree(np.array(a), np.array(b)) == agree(a, b), (a, b)
        complex_a, complex_b = ([complex(*x[i : i + 2]) for i in (0, 2, 4)] for x in (a, b))
        assert agree(np.array(complex_a), np.array(complex_b)) == agree(complex_a, complex_b), (
            complex_a,
            complex_b,
        )


def test_bitwise_compares_serialized_bytes() -> None:
    assert bitwise(Plain(1.0), Plain(1.0))
    assert not bitwise({"a": 1, "b": 2}, {"b": 2, "a": 1})
    assert not bitwise(1, 1.0)


@pytest.mark.parametrize("value", [-1e-9, NAN, INFINITY, "0.1", None, True])
def test_invalid_tolerance_is_rejected(value: Any) -> None:
    with pytest.raises(ConfigurationError, match="close_to: relative is .*give a number"):
        close_to(relative=value)
    with pytest.raises(ConfigurationError, match="close_to: absolute is "):
        close_to(absolute=value)


def test_tolerance_has_descriptive_repr() -> None:
    assert repr(close_to(1e-6)) == "close_to(relative=1e-06, absolute=0.0)"


def test_importing_close_to_loads_no_heavy_modules() -> None:
    """Every slave imports app_types.py, so this import affects the start of every job."""
    program = (
        "import sys, pyboinc.codec; before = set(sys.modules); "
        "from pyboinc import close_to; compare = close_to(1e-6); "
        "print(*sorted(set(sys.modules) - before))"
    )
    command = [sys.executable, "-I", "-c", program]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert printed.split() == ["pyboinc.codec.agreement"]


def test_overflowing_complex_numbers_are_compared_by_parts() -> None:
    """``abs(huge)`` is too large for a float, so the real and imaginary parts are compared."""
    huge = complex(1.7e308, 1.7e308)

    assert close_to(1e-9)(huge, complex(1.7e308, 1.7000000000001e308))
    assert not close_to(1e-9)(huge, 1j)
