"""Arrays with named fields and of objects: whatever numpy makes is sent, and lies are refused."""

from __future__ import annotations

import pickle
import tracemalloc
from typing import Any

import codec_hostile
import numpy as np
import pytest
from codec_arrays import opcodes
from codec_equality import alike
from codec_types import Plain
from codec_watch import CLASSES
from hypothesis import given, settings
from hypothesis import strategies as st

from pyboinc import close_to
from pyboinc.codec import Budget, Registry, RejectedResult, arrays, decode, encode, same_value
from pyboinc.errors import EncodeError

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=5)
kinds = st.sampled_from(["?", "i1", "<i4", ">i8", "u2", "f2", "f4", ">f8", "c8", "S2", "M8[s]"])
shapes = st.sampled_from([(), (), (2,), (1, 3)])


def with_fields(parts: list[tuple[Any, Any]], align: bool = False) -> Any:
    """A type with fields of these types and shapes."""
    return np.dtype([(f"f{place}", *part) for place, part in enumerate(parts)], align=align)


fields = st.lists(
    st.tuples(kinds | st.lists(st.tuples(kinds, shapes), max_size=3).map(with_fields), shapes),
    min_size=1,
    max_size=4,
)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(fields, st.sampled_from([(3,), (1, 2), ()]), st.booleans(), st.integers(0, 1))
def test_structured_arrays_round_trip(parts: Any, shape: Any, align: bool, byte: int) -> None:
    """Round trip: nested fields, sub-arrays and gaps; and so does each row by itself."""
    dtype = with_fields(parts, align)
    if not dtype.itemsize:
        return
    array = np.full(dtype.itemsize * int(np.prod(shape)), byte, "u1").view(dtype).reshape(shape)
    back = decode(encode(array), CLASSES)

    assert alike(array, back) and back.dtype.isalignedstruct == dtype.isalignedstruct
    assert same_value(pickle.dumps(array, 4), pickle.dumps(array, 5), CLASSES)
    assert close_to()([array], [back])
    row = array.ravel()[0]
    assert alike(np.array(row), np.array(decode(encode(row), CLASSES)))


@settings(max_examples=60, deadline=None)
@given(st.lists(st.none() | texts | st.integers() | st.datetimes() | st.lists(texts), max_size=6))
def test_object_arrays_round_trip(items: list[Any]) -> None:
    """Round trip: an array of objects has what a list of them would have."""
    array = np.empty(len(items), object)
    array[:] = items

    assert alike(array, decode(encode(array), CLASSES))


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
    """As files of netCDF give them: data, mask and fill value are what they were."""
    data = encode([array, array])
    back, again = decode(data, CLASSES)
    assert back is again and type(back) is np.ma.MaskedArray
    assert repr(back) == repr(pickle.loads(pickle.dumps(array)))
    assert same_value(data, encode([back, again]), CLASSES) and close_to()(back, array)

    back.mask = ~np.ma.getmaskarray(array) if array.dtype.names is None else [(1, 1)]
    assert not same_value(data, encode([back, again]), CLASSES) and not close_to()(back, array)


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
    """Hostile bytes: numpy is given nothing that it would have to interpret."""

    class Masked:
        def __reduce__(self) -> tuple[Any, ...]:
            return arrays.masked, parts

    with pytest.raises(RejectedResult, match="a masked array w"):
        decode(pickle.dumps(Masked()), CLASSES)


class Type:
    """Pickled as numpy's types are, with a description of one's own choice."""

    def __init__(
        self, fields: Any, size: int = 8, names: Any = None, inner: Any = None, kind: str = "V"
    ) -> None:
        self.kind = f"{kind}{size}"
        names = tuple(fields) if names is None and fields else names
        self.state = 3, "|", inner, names, fields, size, 1, 0

    def __reduce__(self) -> Any:
        return np.dtype, (self.kind, False, True), self.state


class Array:
    """Pickled as numpy's arrays are, with contents of one's own choice."""

    def __init__(self, dtype: Any, contents: Any, shape: Any = (1,)) -> None:
        self.state = 1, shape, dtype, False, contents

    def __reduce__(self) -> Any:
        reconstruct: Any = np.empty(0).__reduce__()[0]
        return reconstruct, (np.ndarray, (0,), b"b"), self.state


def nested(depth: int, width: int) -> Any:
    """Types in types."""
    inner: Any = np.dtype("i1")
    for level in range(depth):
        size = width**level
        fields = {str(place): (inner, place * size) for place in range(width)}
        inner = Type(fields, size * width)
    return inner


I4, F8, O8, TRUTH, LETTER = map(np.dtype, ("i4", "f8", "O", "?", "U1"))
LIES = {
    "overlapping": Type({"a": (F8, 0), "b": (I4, 4)}),
    "outside": Type({"a": (F8, 4)}),
    "before": Type({"a": (F8, -4)}),
    "another name": Type({"a": (F8, 0)}, names=("b",)),
    "one name twice": Type({"a": (I4, 0)}, names=("a", "a")),
    "no type": Type({"a": ("f8", 0)}),
    "no place": Type({"a": (F8, None)}),
    "negative sub-array": Type(None, inner=(F8, (-2,))),
    "endless sub-array": Type(None, inner=(F8, (2**31, 2**31))),
    "sub-array of nothing": Type(None, inner=("f8", (2,))),
    "too deep": nested(17, 1),
    "too many": nested(14, 2),
    "an address": Array(Type({"a": (O8, 0)}), b"12345678"),
    "addresses": Array(O8, b"12345678"),
    "a row that is none": Array(Type({"a": (O8, 0)}), [1]),
    "a longer row": Array(Type({"a": (O8, 0)}), [(1, 2)]),
    "a list for a number": Array(Type({"a": (O8, 0), "b": (I4, 8)}, 12), [(1, [2])]),
    "a number for a sub-array": Array(
        Type({"a": (O8, 0), "b": (Type(None, inner=(I4, (2,))), 8)}, 16), [(1, 2)]
    ),
    "neither true nor false": Array(Type({"a": (TRUTH, 0)}, 1), b"\7"),
    "no letter": Array(Type({"a": (LETTER, 0)}, 4), b"\xff" * 4),
    "fewer objects": Array(O8, [1], (2,)),
    "an absurd shape": Array(O8, [], (0, 2**62)),
}


@pytest.mark.parametrize("lie", LIES)
def test_inconsistent_dtype_description_is_rejected(lie: str) -> None:
    """Memory: numpy is never told of fields or objects that are not there."""
    with pytest.raises(RejectedResult):
        decode(pickle.dumps(LIES[lie], 4), CLASSES)


def test_self_referential_array_is_rejected() -> None:
    """The last look: nothing half-made stays in an array of objects."""
    array = np.empty(1, object)
    array[0] = [array]

    with pytest.raises(RejectedResult, match="a _PendingArray, where a value should be"):
        decode(pickle.dumps(array, 4), CLASSES)


def test_shared_object_arrays_count_at_expanded_size() -> None:
    """Budgets: arrays that hold the next one twice are counted as lists are."""
    value: Any = np.array([1, 2], object)
    for _ in range(30):
        outer = np.empty(2, object)
        outer[0] = outer[1] = value
        value = outer

    with pytest.raises(RejectedResult, match="shared references that expand to more than"):
        decode(pickle.dumps(value, 4), CLASSES)


HOLDERS = {
    "an array": lambda held: held,
    "records": lambda held: np.rec.array([(1, held)], [("a", "i4"), ("b", "O")]),
    "another array": lambda held: np.array([held, None], object),
    "a dictionary": lambda held: {"a": held},
    "rows": lambda held: [{"a": 1}, {"a": held}],
    "an object": Plain,
    "a tuple": lambda held: (1, (held,)),
}


@pytest.mark.parametrize("holder", HOLDERS)
def test_object_array_contents_are_validated(holder: str) -> None:
    """The last look: a bare name in an array of objects is found, wherever the array is."""
    array = np.array([["here"], 2], object)
    data = pickle.dumps(HOLDERS[holder](array), 4)
    name = codec_hostile.name("collections", "Counter") + b"\x94"

    assert alike(decode(data, CLASSES), HOLDERS[holder](array))
    hostile = codec_hostile.pickled(*opcodes(data.replace(b"\x8c\x04here\x94", name)))
    with pytest.raises(RejectedResult, match=r"the bare name collections\.Counter"):
        decode(hostile, CLASSES)


def test_oversized_value_is_rejected_with_little_memory() -> None:
    """Else a slave reaches its memory limit, and nobody learns that its output is too large."""
    size = 8_000_000
    table = [np.ones(size // 8)]
    tracemalloc.start()
    try:
        with pytest.raises(EncodeError, match="at most 1048576 may be read: send it in parts"):
            encode(table, "the output", Registry({}), Budget(bytes=1 << 20))
        assert tracemalloc.get_traced_memory()[1] < 2.8 * size
    finally:
        tracemalloc.stop()
