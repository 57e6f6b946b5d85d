"""Structured, masked and object arrays round-trip, and forged descriptions are rejected."""

from __future__ import annotations

import pickle
import tracemalloc
from typing import Any

import codec_hostile
import numpy as np
import pytest
from codec_arrays import opcodes
from codec_equality import strictly_equal
from codec_types import Plain
from codec_watch import CLASSES
from hypothesis import given, settings
from hypothesis import strategies as st

from pyboinc import close_to
from pyboinc.codec import Budget, Registry, RejectedResult, arrays, decode, encode, same_value
from pyboinc.errors import EncodeError

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=5)


@settings(max_examples=60, deadline=None)
@given(st.lists(st.none() | texts | st.integers() | st.datetimes() | st.lists(texts), max_size=6))
def test_object_arrays_round_trip(items: list[Any]) -> None:
    array = np.empty(len(items), object)
    array[:] = items

    assert strictly_equal(array, decode(encode(array), CLASSES))


@pytest.mark.parametrize(
    "array",
    [
        np.ma.masked_array([1.0, 2.0, 3.0], [0, 1, 0], fill_value=-99),
        np.ma.masked_greater(np.arange(6).reshape(2, 3), 4),
        np.ma.masked_array(["a", "bcd"], [0, 1]),
        np.ma.masked_array([None, {"a": [1]}], [0, 1], object),
        np.ma.masked_array([(1, 2.0)], [(0, 1)], [("a", "i4"), ("b", "f8")]),
        np.ma.masked_array(5, True),
    ],
)
def test_masked_arrays_round_trip(array: Any) -> None:
    data = encode([array, array])
    decoded, second_reference = decode(data, CLASSES)
    assert decoded is second_reference and type(decoded) is np.ma.MaskedArray
    assert repr(decoded) == repr(pickle.loads(pickle.dumps(array)))
    assert same_value(data, encode([decoded, second_reference]), CLASSES) and close_to()(
        decoded, array
    )

    decoded.mask = ~np.ma.getmaskarray(array) if array.dtype.names is None else [(1, 1)]
    assert not same_value(data, encode([decoded, second_reference]), CLASSES) and not close_to()(
        decoded, array
    )


@pytest.mark.parametrize(
    "parts",
    [
        (np.zeros(2), np.zeros(3, "?"), np.array(0.0)),
        (np.zeros(2), np.zeros(2, "i1"), np.array(0.0)),
        (np.zeros(2), np.zeros(2, "?"), np.array("x")),
        (np.zeros(2), np.zeros(2, "?"), np.zeros(2)),
        (np.zeros(2), np.zeros(2, "?"), 0.0),
        (np.zeros(2), np.zeros(2, "?")),
        ([0.0], np.zeros(1, "?"), None),
    ],
)
def test_malformed_masked_array_is_rejected(parts: Any) -> None:

    class Masked:
        def __reduce__(self) -> tuple[Any, ...]:
            return arrays.masked, parts

    with pytest.raises(RejectedResult, match="a masked array w"):
        decode(pickle.dumps(Masked()), CLASSES)


class ForgedDtype:
    """Pickles like a numpy dtype, but with an arbitrary description of its fields.

    *fields* maps each name to (dtype, offset).  *inner* is the (dtype, shape) of a sub-array.
    """

    def __init__(
        self, fields: Any, size: int = 8, names: Any = None, inner: Any = None, kind: str = "V"
    ) -> None:
        self.kind = f"{kind}{size}"
        names = tuple(fields) if names is None and fields else names
        self.state = 3, "|", inner, names, fields, size, 1, 0

    def __reduce__(self) -> Any:
        return np.dtype, (self.kind, False, True), self.state


class ForgedArray:
    """Pickles like a numpy array, but with arbitrary contents."""

    def __init__(self, dtype: Any, contents: Any, shape: Any = (1,)) -> None:
        self.state = 1, shape, dtype, False, contents

    def __reduce__(self) -> Any:
        reconstruct: Any = np.empty(0).__reduce__()[0]
        return reconstruct, (np.ndarray, (0,), b"b"), self.state


def nested_dtype(depth: int, width: int) -> Any:
    """Return a structured dtype that is *depth* levels deep, with *width* fields on each level."""
    inner: Any = np.dtype("i1")
    for level in range(depth):
        size = width**level
        fields = {str(index): (inner, index * size) for index in range(width)}
        inner = ForgedDtype(fields, size * width)
    return inner


I4, F8, O8, BOOL, CHARACTER = map(np.dtype, ("i4", "f8", "O", "?", "U1"))
# Descriptions that numpy would never write.  "address" is raw bytes where numpy expects a pointer
# to an object, "no place" a field without an offset, and "no letter" an invalid code point.
FORGERIES = {
    "overlapping": ForgedDtype({"a": (F8, 0), "b": (I4, 4)}),
    "outside": ForgedDtype({"a": (F8, 4)}),
    "before": ForgedDtype({"a": (F8, -4)}),
    "another name": ForgedDtype({"a": (F8, 0)}, names=("b",)),
    "one name twice": ForgedDtype({"a": (I4, 0)}, names=("a", "a")),
    "no type": ForgedDtype({"a": ("f8", 0)}),
    "no place": ForgedDtype({"a": (F8, None)}),
    "negative sub-array": ForgedDtype(None, inner=(F8, (-2,))),
    "endless sub-array": ForgedDtype(None, inner=(F8, (2**31, 2**31))),
    "sub-array of nothing": ForgedDtype(None, inner=("f8", (2,))),
    "too deep": nested_dtype(17, 1),
    "too many": nested_dtype(14, 2),
    "an address": ForgedArray(ForgedDtype({"a": (O8, 0)}), b"12345678"),
    "addresses": ForgedArray(O8, b"12345678"),
    "a row that is none": ForgedArray(ForgedDtype({"a": (O8, 0)}), [1]),
    "a longer row": ForgedArray(ForgedDtype({"a": (O8, 0)}), [(1, 2)]),
    "a list for a number": ForgedArray(ForgedDtype({"a": (O8, 0), "b": (I4, 8)}, 12), [(1, [2])]),
    "a number for a sub-array": ForgedArray(
        ForgedDtype({"a": (O8, 0), "b": (ForgedDtype(None, inner=(I4, (2,))), 8)}, 16), [(1, 2)]
    ),
    "neither true nor false": ForgedArray(ForgedDtype({"a": (BOOL, 0)}, 1), b"\7"),
    "no letter": ForgedArray(ForgedDtype({"a": (CHARACTER, 0)}, 4), b"\xff" * 4),
    "fewer objects": ForgedArray(O8, [1], (2,)),
    "an absurd shape": ForgedArray(O8, [], (0, 2**62)),
}


@pytest.mark.parametrize("forgery", FORGERIES)
def test_inconsistent_dtype_description_is_rejected(forgery: str) -> None:
    with pytest.raises(RejectedResult):
        decode(pickle.dumps(FORGERIES[forgery], 4), CLASSES)


def test_self_referential_array_is_rejected() -> None:
    array = np.empty(1, object)
    array[0] = [array]

    with pytest.raises(RejectedResult, match="a _PendingArray, where a value should be"):
        decode(pickle.dumps(array, 4), CLASSES)


def test_shared_object_arrays_count_at_expanded_size() -> None:
    """Each array holds the next one twice, so the value expands to about 2**30 items."""
    value: Any = np.array([1, 2], object)
    for _ in range(30):
        outer = np.empty(2, object)
        outer[0] = outer[1] = value
        value = outer

    with pytest.raises(RejectedResult, match="shared references that expand to more than"):
        decode(pickle.dumps(value, 4), CLASSES)


WRAPPERS = {
    "an array": lambda array: array,
    "records": lambda array: np.rec.array([(1, array)], [("a", "i4"), ("b", "O")]),
    "another array": lambda array: np.array([array, None], object),
    "a dictionary": lambda array: {"a": array},
    "rows": lambda array: [{"a": 1}, {"a": array}],
    "an object": Plain,
    "a tuple": lambda array: (1, (array,)),
}


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_object_array_contents_are_validated(wrapper: str) -> None:
    """The string "here" is replaced in the pickle by a class, which is not a valid value."""
    array = np.array([["here"], 2], object)
    data = pickle.dumps(WRAPPERS[wrapper](array), 4)
    name = codec_hostile.name("collections", "Counter") + b"\x94"

    assert strictly_equal(decode(data, CLASSES), WRAPPERS[wrapper](array))
    hostile = codec_hostile.pickled(*opcodes(data.replace(b"\x8c\x04here\x94", name)))
    with pytest.raises(RejectedResult, match=r"the bare name collections\.Counter"):
        decode(hostile, CLASSES)


def test_oversized_value_is_rejected_with_little_memory() -> None:
    """Encoding must not make many copies of a value before it notices that it is too large.

    Otherwise a slave would reach its memory limit before it could report the real problem.
    """
    size = 8_000_000
    table = [np.ones(size // 8)]
    tracemalloc.start()
    try:
        with pytest.raises(EncodeError, match="at most 1048576 may be read: send it in parts"):
            encode(table, "the output", Registry({}), Budget(bytes=1 << 20))
        assert tracemalloc.get_traced_memory()[1] < 2.8 * size
    finally:
        tracemalloc.stop()
