"""Property-based and mutation tests of the codec.

Every generated value must survive a round trip.  Arbitrary bytes must either decode or raise
`RejectedResult`; any other exception fails the test.

The classes in ``codec_traps`` add to the list ``codec_traps.ran`` whenever one of their methods
runs, which decoding must never cause.
"""

from __future__ import annotations

import pickle
import pickletools
import random
from typing import Any

import codec_hostile
import codec_traps
import codec_types
import numpy as np
import pytest
from codec_arrays import opcodes
from codec_strategies import values
from codec_types import Data, Named, Plain, Rows, Slots, Table
from hypothesis import example, given, settings
from hypothesis import strategies as st

from pyboinc.codec import Registry, RejectedResult, decode, encode, same_value

CLASSES = Registry.from_modules([codec_types])

QUICK = settings(max_examples=80, deadline=None)


@QUICK
@given(values, st.sampled_from([2, 3, 4, 5]))
def test_any_value_round_trips(value: Any, protocol: int) -> None:
    data = encode(value, "input", CLASSES)

    copy = decode(data, CLASSES)
    from_other_protocol = decode(pickle.dumps(value, protocol), CLASSES)

    assert same_value(data, encode(copy, "output", CLASSES), CLASSES)
    if protocol > 3:  # older protocols do not store the `fold` attribute of a time
        assert same_value(data, encode(from_other_protocol, "output", CLASSES), CLASSES)


@QUICK
@given(values, st.sampled_from([4, 5]))
def test_valid_pickles_load_as_with_stdlib_pickle(value: Any, protocol: int) -> None:
    data = pickle.dumps(value, protocol)

    from_pickle = pickle.dumps(pickle.loads(data), 4)
    from_codec = pickle.dumps(decode(data, CLASSES), 4)
    native = pickle.dumps(_with_native_byte_order(decode(data, CLASSES)), 4)

    assert same_value(from_pickle, from_codec, CLASSES) or same_value(from_pickle, native, CLASSES)


def _with_native_byte_order(value: Any, seen: frozenset[int] = frozenset()) -> Any:
    """*value* with its arrays in the machine's byte order, as protocol 4 of `pickle` gives them."""
    if isinstance(value, np.ndarray):
        return value.astype(value.dtype.newbyteorder("="))
    if type(value) in (list, Rows):
        value[:] = [_with_native_byte_order(item) for item in value]
    elif type(value) is tuple or type(value) is Named:
        return tuple.__new__(type(value), [_with_native_byte_order(item) for item in value])
    elif type(value) in (dict, Table):
        for key in value:
            value[key] = _with_native_byte_order(value[key])
    elif type(value) in (Plain, Data):
        for name, item in vars(value).items():
            setattr(value, name, _with_native_byte_order(item))
    elif type(value) is Slots:
        value.a, value._Slots__secret = (
            _with_native_byte_order(value.a),
            _with_native_byte_order(value._Slots__secret),
        )
    return value


@QUICK
@given(values)
def test_what_pickletools_optimizes_is_read_too(value: Any) -> None:
    data = pickle.dumps(value, 4)

    assert same_value(data, encode(decode(pickletools.optimize(data), CLASSES)), CLASSES)


@QUICK
@given(values, values)
def test_same_value_is_symmetric_and_ignores_protocol(first: Any, second: Any) -> None:
    a = pickle.dumps(first, 4)
    b = pickle.dumps(second, 4)

    assert same_value(a, b, CLASSES) == same_value(b, a, CLASSES)
    assert same_value(a, pickle.dumps(first, 5), CLASSES)


TYPES_AND_TRAPS = Registry.from_modules([codec_types, codec_traps])


def is_accepted(data: bytes) -> bool:
    """Return whether *data* decodes.  Any exception other than RejectedResult propagates."""
    try:
        decode(data, TYPES_AND_TRAPS)
    except RejectedResult:
        return False
    return True


@QUICK
@given(st.binary(max_size=300))
@example(b"\x80\x04\x95" + b"\xff" * 8)
def test_arbitrary_bytes_decode_or_are_rejected(data: bytes) -> None:
    is_accepted(data)
    is_accepted(b"\x80\x04" + data)


OPCODES = [opcode.code.encode("latin-1") for opcode in pickletools.opcodes]
FRAGMENTS = [
    *OPCODES,
    codec_hostile.text("value"),
    codec_hostile.raw(b"12345678"),
    codec_hostile.number(1),
    codec_hostile.name("codec_types", "Plain"),
    codec_hostile.new("codec_types", "Plain"),
    codec_hostile.new("codec_types", "Slots"),
    codec_hostile.name("codec_types", "Colour"),
    codec_hostile.dict_of(codec_hostile.text("value"), codec_hostile.number(1)),
    codec_hostile.name("builtins", "set"),
    codec_hostile.name("builtins", "getattr"),
    codec_hostile.name("collections", "defaultdict"),
    codec_hostile.name("datetime", "datetime"),
    codec_hostile.name("numpy", "dtype"),
    codec_hostile.name("numpy._core.multiarray", "scalar"),
]
"""Single opcodes, and short sequences that push a value, from which tests assemble pickles."""


@settings(QUICK, max_examples=200)
@given(st.lists(st.sampled_from(FRAGMENTS), max_size=40))
def test_arbitrary_opcodes_decode_or_are_rejected(parts: list[bytes]) -> None:
    is_accepted(codec_hostile.pickled(*parts))


VALUES = [
    *codec_types.plain_values().values(),
    *codec_types.class_values().values(),
    *codec_types.numpy_values().values(),
]
# The pickles to mutate: valid ones first, and then hostile ones.  The SPLIT lists hold pickles as
# lists of opcodes.
CORPUS = [
    data for value in VALUES for p in (2, 4, 5) if len(data := pickle.dumps(value, p)) < 3_000
]
SPLIT_VALID_PICKLES = [pieces for data in CORPUS if (pieces := opcodes(data))]
CORPUS += [data for data in codec_hostile.PAYLOADS.values() if 2 < len(data) < 300]
SPLIT_CORPUS = [pieces for data in CORPUS if (pieces := opcodes(data))]


@pytest.mark.parametrize("part", range(4))
def test_mutated_bytes_decode_or_are_rejected(part: int, seed: int) -> None:
    """The mutations overwrite, delete, repeat or splice bytes.

    *part* is unused: it only makes pytest run the test four times, each with its own seed.
    """
    codec_traps.ran.clear()
    rng = random.Random(seed)
    for _ in range(2_000):
        data = bytearray(rng.choice(CORPUS))
        position = rng.randrange(2, len(data))
        for change in rng.choices(range(4), k=rng.randrange(1, 4)):
            if change == 0:
                data[position : position + 1] = [rng.randrange(256)]
            elif change == 1:
                del data[position : position + rng.randrange(1, 9)]
            elif change == 2:
                data[position:position] = data[position : position + rng.randrange(1, 40)]
            else:
                other = rng.choice(CORPUS)
                data[position:] = other[rng.randrange(len(other)) :]
        is_accepted(bytes(data))
    assert codec_traps.ran == []


def test_mutated_opcodes_decode_or_are_rejected(seed: int) -> None:
    """The mutations replace, delete, repeat, splice or insert whole opcodes."""
    codec_traps.ran.clear()
    rng = random.Random(seed)
    loaded = 0
    for _ in range(2_000):
        pieces = list(rng.choice(SPLIT_VALID_PICKLES))
        position = rng.randrange(len(pieces))
        for change in rng.choices(range(5), k=rng.randrange(1, 3)):
            if change == 0:
                pieces[position : position + 1] = [rng.choice(FRAGMENTS)]
            elif change == 1:
                del pieces[position : position + rng.randrange(1, 3)]
            elif change == 2:
                pieces[position:position] = pieces[position : position + rng.randrange(1, 6)]
            elif change == 3:
                other = rng.choice(SPLIT_CORPUS)
                pieces[position:] = other[rng.randrange(len(other)) :]
            else:
                pieces[position:position] = [rng.choice(rng.choice(SPLIT_CORPUS))]
        loaded += is_accepted(codec_hostile.pickled(*pieces))
    assert loaded > 20
    assert codec_traps.ran == []
