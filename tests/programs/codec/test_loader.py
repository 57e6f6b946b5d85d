"""Tests of how the codec's loader interprets opcodes, frames and the memo.

Some pickles are assembled by hand with the helpers of `codec_hostile`.  The table ``OPCODES`` in
``pyboinc/codec/opcodes.py`` gives the names of the opcodes that are written as bytes.

A *frame* is a run of opcodes that is preceded by its length.  The *memo* is the numbered list of
objects that a pickle can refer to again.
"""

from __future__ import annotations

import pickle
import pickletools
import random
import struct
from typing import Any

import codec_arrays
import codec_types
import numpy as np
import pytest
from codec_arrays import tampered_pickle
from codec_equality import strictly_equal
from codec_hostile import (
    MEMOIZE,
    STOP,
    dict_of,
    list_of,
    memo_get,
    name,
    new,
    number,
    pickled,
    text,
)
from codec_types import Data, Label, Plain
from codec_watch import AUDIT_EVENTS, is_inert, record_audit_events, value_or_rejection

from pyboinc.codec import Budget, Registry, RejectedResult, decode, encode, loader
from pyboinc.codec.load_context import LoadContext

CLASSES = Registry.from_modules([codec_types])
VALUES: dict[str, Any] = {
    **codec_types.plain_values(),
    **codec_types.class_values(),
    **{"numpy: " + name: value for name, value in codec_types.numpy_values().items()},
    "points": [Plain(float(n)) for n in range(50)],
    "a tree": Data(1, [Data(2, [Data(3)]), Data(4, [Data(5), Data(6)])]),
    "rows of numbers": [[1.5] * 300, list(range(300)), [70_000 + n for n in range(20)], [7] * 9],
    "rows of dictionaries": [{"a": n, "b": str(n), "c": n / 3, "d": None} for n in range(300)],
    "attributes of all kinds": codec_types.with_attributes(
        Plain(), a=1, b=300, c=70_000, d=0.5, e="e", f=None, g=True, h=[], i={}, j="e", k=2**70
    ),
    "arrays": [np.arange(n, dtype=kind) for kind in ("f8", "i4", ">c8", "u1") for n in (1, 9, 300)],
    "arrays again": [
        np.ones(shape, order=order) for shape in ((2, 3), 7, (1, 2, 3, 4)) for order in "CF"
    ],
    "long arrays": [np.arange(9_000.0), np.arange(9_000), "and", np.arange(70_000, dtype="u1")],
}


def opcodes(data: bytes) -> list[bytes]:
    """Split *data* into its opcodes, each with its argument, leaving out PROTO and FRAME."""
    return [*codec_arrays.opcodes(data), STOP]


def load(data: bytes, **limits: int) -> Any:
    """Load *data* with a `Budget` of these *limits*."""
    return loader.load(LoadContext(data, CLASSES, Budget(**limits)))


@pytest.mark.parametrize("protocol", [2, 3, 4, 5])
def test_every_opcode_counts_against_budget(protocol: int) -> None:
    for value in VALUES.values():
        data = pickle.dumps(value, protocol)
        count = sum(1 for _ in pickletools.genops(data)) - 1  # PROTO does not count

        assert strictly_equal(load(data, opcodes=count), value)
        with pytest.raises(RejectedResult, match=f"more than {count - 1} opcodes"):
            load(data, opcodes=count - 1)


def test_frames_may_end_anywhere_between_opcodes() -> None:
    for value in VALUES.values():
        pieces = opcodes(pickle.dumps(value, 4))
        for size in (1, 3, 8):
            data = b"\x80\x04"
            for start in range(0, len(pieces), size):
                frame = b"".join(pieces[start : start + size])
                data += b"\x95" + struct.pack("<Q", len(frame)) + frame
            assert strictly_equal(load(data, opcodes=10**6), value)


def test_frame_ending_inside_argument_is_rejected() -> None:
    for value in VALUES.values():
        body = b"".join(opcodes(pickle.dumps(value, 4)))
        inside = set(range(len(body))) - {position for _, _, position in pickletools.genops(body)}

        for end in sorted(inside)[:100]:
            framed = b"\x80\x04\x95" + struct.pack("<Q", end) + body
            with pytest.raises(RejectedResult, match="straddles the end of its frame"):
                load(framed)


def test_dict_stays_empty_until_setitems() -> None:
    """The Counter copies the dictionary before SETITEMS has filled it."""
    unfinished_dict = b"}" + MEMOIZE + b"(" + text("a") + MEMOIZE + number(1) + text("b") + MEMOIZE
    counter = name("collections", "Counter") + memo_get(0) + b"\x85R"
    data = pickled(unfinished_dict, counter, b"u")

    assert load(data) == pickle.loads(data) == {"a": 1, "b": {}}


def test_later_keys_replace_earlier_ones() -> None:
    """The key "a" occurs twice, and its second value is built in several ways.

    These are: None; None after an empty MARK and POP_MARK (``(1``); a number; and an empty list.
    """
    for last_value in (b"", b"(1", number(3), b"]"):
        pairs = [
            text("a") + MEMOIZE + number(1),
            text("b") + MEMOIZE + number(2),
            text("a") + MEMOIZE,
        ]
        data = pickled(b"}", MEMOIZE, b"(", *pairs, last_value or b"N", b"u")
        if last_value == b"(1":
            data = data.replace(b"(1", b"(1N")
        from_codec = load(data)
        from_pickle = pickle.loads(data)
        assert list(from_codec.items()) == list(from_pickle.items())


def test_str_subclass_is_not_accepted_as_attribute_name() -> None:
    valid_instance = new("codec_types", "Plain") + dict_of(text("value"), number(1)) + b"b"
    subclass_name = new("codec_types", "Label", text("value"))
    for before in ([], [valid_instance]):
        data = pickled(
            list_of(*before, new("codec_types", "Plain") + dict_of(subclass_name, number(1)) + b"b")
        )
        with pytest.raises(RejectedResult, match="is not the name of an attribute"):
            load(data)
    assert type(Label("value")) is not str


def test_keys_are_validated_in_dicts_of_any_size() -> None:
    for count in (1, 15, 16, 17, 40):
        pairs = [opcode for n in range(count) for opcode in (number(n), number(n))]
        assert load(pickled(dict_of(*pairs))) == {n: n for n in range(count)}
        with pytest.raises(RejectedResult, match="cannot be a key"):
            load(pickled(dict_of(*pairs, b"]", number(1))))


def _arrays(count: int, shape: Any = 3, kind: str = "f8") -> list[Any]:
    """Return *count* arrays with the same shape and dtype, but different contents."""
    size = int(np.prod(shape))
    return [np.arange(n, n + size).astype(kind).reshape(shape) for n in range(count)]


def test_consecutive_arrays_own_their_memory() -> None:
    for value in (load(pickle.dumps(_arrays(5), 4)), load(pickle.dumps(_arrays(5, (2, 2)), 4))):
        for array in value:
            assert array.flags.owndata and array.flags.writeable and array.flags.aligned
            array += 1
        assert [array.flat[0] for array in value] == [1, 2, 3, 4, 5]


def test_invalid_memo_get_after_arrays_is_rejected() -> None:
    """The last array fetches a missing or wrong memo entry (``h`` is the opcode BINGET).

    It should fetch entry 3, which is numpy's function that rebuilds arrays.
    """
    pieces = opcodes(pickle.dumps(_arrays(3), 4))
    last = max(position for position, piece in enumerate(pieces) if piece == b"h\3")
    for bad_get in (b"h\xff", b"h\0", b"h\2", b"h\4", b"h\6"):
        data = b"\x80\x04" + b"".join([*pieces[:last], bad_get, *pieces[last + 1 :]])
        with pytest.raises(RejectedResult):
            load(data)


@pytest.mark.parametrize("part", range(2))
def test_tampered_arrays_are_refused_or_inert(part: int, seed: int) -> None:
    """An *inert* value is plain data, without functions or classes.  *part* varies the seed."""
    rng = random.Random(seed + part)
    accepted = 0
    for _ in range(600):
        data = tampered_pickle(rng)
        with record_audit_events():
            result = value_or_rejection(data, Budget())
        is_refused = type(result) is RejectedResult
        assert AUDIT_EVENTS == [] and (is_refused or is_inert(result)), data.hex()
        accepted += not is_refused
    assert 100 < accepted < 500


class ExternalListRegistry(Registry):
    """Stores lists of ten or more items outside the pickle, under a persistent id."""

    def __init__(self) -> None:
        super().__init__({("codec_types", "Plain"): Plain})
        self.stored_lists: list[Any] = []

    def persistent_id(self, item: Any) -> str | None:
        if type(item) is not list or len(item) < 10:
            return None
        self.stored_lists.append(item)
        return str(len(self.stored_lists) - 1)

    def persistent_load(self, name: str) -> Any:
        return self.stored_lists[int(name)]


def test_persistent_ids_resolve_only_with_their_registry() -> None:
    points = [Plain(float(n)) for n in range(10)]
    registry = ExternalListRegistry()
    data = encode([points, {"again": points, "few": [1, 2]}], registry=registry)
    assert len(data) < 100
    first, others = decode(data, registry)
    assert first is points is others["again"] and others["few"] == [1, 2]
    with pytest.raises(RejectedResult, match="a persistent id is not allowed"):
        decode(data, CLASSES)
