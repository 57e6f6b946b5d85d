"""Tests of `same_value`, which says whether two different pickles hold the same value."""

from __future__ import annotations

from collections import OrderedDict, defaultdict, deque
from datetime import UTC, datetime
from typing import Any

import codec_types
import numpy as np
import pytest
from codec_equality import CLASSES, same
from codec_types import Data, Frozen, Metres, Named, Node, Pair, Plain, Rows, Slots, Table

from pyboinc.codec import RejectedResult, encode, same_value


def ring(*names: Any) -> Node:
    """Return the first of some nodes with these *names*, which are linked in a cycle."""
    nodes = [Node(name) for name in names]
    for node, following in zip(nodes, [*nodes[1:], nodes[0]], strict=True):
        node.links = [following]
    return nodes[0]


SHARED_LIST = [1]
EQUAL = {
    "bytes": (b"a", b"a"),
    "nan": ([float("nan")], [-float("nan")]),
    "nan in arrays": (np.array([1, np.nan, 1j]), np.array([1, -np.nan, 1j])),
    "nan scalar": (np.float32("nan"), -np.float32("nan")),
    "nan keys": ({float("nan"): 1}, {float("nan"): 1}),
    "complex nan": (complex(0, float("nan")), complex(0, float("nan"))),
    "sharing": ([SHARED_LIST, SHARED_LIST], [[1], [1]]),
    "order of dict": ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
    "order of set": ({"a", "b", "c"}, {"c", "b", "a"}),
    "order of attributes": (Plain({"x": {1, 2}}), Plain({"x": {2, 1}})),
    "order in arrays": (np.arange(6).reshape(2, 3), np.asfortranarray(np.arange(6).reshape(2, 3))),
    "sets of objects": ({Node(1), Node(2), Node(1)}, {Node(1), Node(1), Node(2)}),
    "keys of objects": ({Node(1): "a", Node(2): "b"}, {Node(2): "b", Node(1): "a"}),
    "rings": (ring(1), ring(1, 1, 1)),
    "rings of two": (ring(1, 2), ring(1, 2, 1, 2)),
    "rings in sets": ({ring(1, 2), ring(3)}, {ring(3, 3), ring(1, 2)}),
    "equal text": (["ab", "a" + "b"], ["ab", "".join(["a", "b"])]),
}
DIFFERENT = {
    "types of numbers": ([1], [1.0]),
    "truth": ([1], [True]),
    "zeros": ([0.0], [-0.0]),
    "key types": ({1: 0}, {True: 0}),
    "complex zeros": (complex(0, 0.0), complex(0, -0.0)),
    "list and tuple": ([1], (1,)),
    "set and frozenset": ({1}, frozenset({1})),
    "dict and ordered": ({"a": 1}, OrderedDict(a=1)),
    "order of ordered": (OrderedDict(a=1, b=2), OrderedDict(b=2, a=1)),
    "factories": (defaultdict(int), defaultdict(list)),
    "deque lengths": (deque([1], 1), deque([1], 2)),
    "bytes": (b"a", bytearray(b"a")),
    "counts in sets": ({Node(1), Node(1)}, {Node(1)}),
    "rings": (ring(1, 2), ring(1, 2, 2)),
    "swapped values": ({Node(1): "a", Node(2): "b"}, {Node(1): "b", Node(2): "a"}),
    "classes": (Plain(1), Data(1)),
    "attributes": (Plain(1), Plain(2)),
    "slots": (Slots(1, 2), Slots(1, 3)),
    "fields": (Pair(1, 2), Named(1, "2")),
    "numbers with names": (Metres(1), Metres(2)),
    "rows": (Rows([1, 2]), Rows([2, 1])),
    "tables": (Table(a=1), Table(a=2)),
    "an item and an attribute": (Table(a=1), codec_types.with_attributes(Table(), a=1)),
    "frozen": ({Frozen(1, 2.0): 1}, {Frozen(1, 2.5): 1}),
    "times": (datetime(2024, 1, 1), datetime(2024, 1, 1, tzinfo=UTC)),
    "folds": (datetime(2024, 1, 1), datetime(2024, 1, 1, fold=1)),
    "array types": (np.arange(2, dtype="i4"), np.arange(2, dtype="i8")),
    "array shapes": (np.zeros((2, 3)), np.zeros((3, 2))),
    "array zeros": (np.array([0.0]), np.array([-0.0])),
    "scalars": (np.float64(1), 1.0),
    "dtypes": (np.dtype("i4"), np.dtype("i8")),
    "ranges": (range(3), range(4)),
    "long integers": (2**70, 2**70 + 1),
}


@pytest.mark.parametrize("name", EQUAL)
def test_order_sharing_and_nan_do_not_affect_equality(name: str) -> None:
    assert same(*EQUAL[name])


@pytest.mark.parametrize("name", DIFFERENT)
def test_different_types_or_values_compare_unequal(name: str) -> None:
    assert not same(*DIFFERENT[name])


def test_identical_bytes_compare_equal_without_decoding() -> None:
    assert same_value(b"anything", b"anything", CLASSES)


def test_undecodable_bytes_are_rejected() -> None:
    with pytest.raises(RejectedResult):
        same_value(encode(1), b"anything", CLASSES)


def test_self_referential_set_supports_sorted_encoding() -> None:
    """Sorting the items by their pickles would recurse forever, so the set is left unsorted."""
    node = Node("a")
    node.links = {node}
    assert same_value(encode(node, in_order=True), encode(node), CLASSES)
