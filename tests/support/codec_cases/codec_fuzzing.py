"""Generates random pickles to fuzz the codec's loader, and checks how the loader handles them.

There are three sources of pickles:

* `mutated` takes a valid or a hostile pickle, and changes some of its bytes or opcodes.
* `grown` builds a pickle of a random value from scratch, and chooses at random among the opcodes
  that can express each part.  It names only harmless classes, so `pickle` may load it too, and must
  get the same value as the codec.
* `codec_arrays.tampered_pickle` changes pickles of numpy arrays.

A *piece* is one opcode with its argument.  Opcodes are written as bytes; the table ``OPCODES`` in
``pyboinc/codec/opcodes.py`` gives their names.
"""

from __future__ import annotations

import functools
import pickle
import random
import struct
from collections.abc import Callable
from typing import Any

import codec_arrays
import codec_hostile
import codec_techniques
import codec_types
import numpy as np
from codec_arrays import opcodes
from codec_hostile import name, number, text
from codec_watch import CLASSES, find_problem

from pyboinc.codec import RejectedResult, same_value


@functools.cache
def corpus() -> tuple[list[bytes], list[list[bytes]]]:
    """Return the valid and hostile pickles to mutate, both whole and split into pieces."""
    values = [
        *codec_types.plain_values().values(),
        *codec_types.class_values().values(),
        *codec_types.numpy_values().values(),
        [codec_types.Plain(float(n)) for n in range(9)],
        [np.arange(3.0), np.arange(4.0)],
    ]
    pickles = [pickle.dumps(value, protocol) for value in values for protocol in (2, 4, 5)]
    pickles *= 3
    pickles += codec_hostile.PAYLOADS.values()
    pickles += [technique.data for technique in codec_techniques.TECHNIQUES.values()]
    pickles = [data for data in pickles if 2 < len(data) < 2_000]
    return pickles, [pieces for data in pickles if (pieces := opcodes(data))]


def mutated(rng: random.Random) -> bytes:
    """Return a pickle from the corpus with one to three random mutations."""
    pickles, split_pickles = corpus()
    if rng.random() < 0.5:
        data = bytearray(rng.choice(pickles))
        position = rng.randrange(len(data))
        for _ in range(rng.randrange(1, 4)):
            rng.choice(_BYTE_MUTATIONS)(rng, data, position, rng.choice(pickles))
        return bytes(data)
    pieces = list(rng.choice(split_pickles))
    for _ in range(rng.randrange(1, 4)):
        position = rng.randrange(len(pieces) + 1)
        rng.choice(_OPCODE_MUTATIONS)(rng, pieces, position, rng.choice(split_pickles))
    return codec_hostile.pickled(*pieces)


# Each mutation changes *data* (bytes or pieces) in place at *position*.  *other* is a second
# pickle, in the same form, from which it may copy.
def _replace_item(rng: random.Random, data: Any, position: int, other: Any) -> None:
    data[position : position + 1] = [rng.choice(other)]


def _drop(rng: random.Random, data: Any, position: int, other: Any) -> None:
    del data[position : position + rng.randrange(1, 9)]


def _repeat(rng: random.Random, data: Any, position: int, other: Any) -> None:
    data[position:position] = data[position : position + rng.randrange(1, 40)] * rng.choice(
        [1, 1, 2, 50]
    )


def _splice(rng: random.Random, data: Any, position: int, other: Any) -> None:
    data[position:] = other[rng.randrange(len(other)) :]


def _insert(rng: random.Random, data: Any, position: int, other: Any) -> None:
    start = rng.randrange(len(other))
    data[position:position] = other[start : start + rng.randrange(1, 5)]


def _randomise_byte(rng: random.Random, data: Any, position: int, other: Any) -> None:
    data[position : position + 1] = [rng.randrange(256)]


def _overwrite_length(rng: random.Random, data: Any, position: int, other: Any) -> None:
    data[position : position + 4] = struct.pack(
        "<I", rng.choice([0, 1, 255, 2**16, 2**31 - 1, 2**32 - 1])
    )


_BYTE_MUTATIONS: list[Callable[..., None]] = [
    _replace_item,
    _drop,
    _repeat,
    _splice,
    _insert,
    _randomise_byte,
    _overwrite_length,
]
_OPCODE_MUTATIONS: list[Callable[..., None]] = [_replace_item, _drop, _repeat, _splice, _insert]


class RandomPickleWriter:
    """Writes the pickle of a random value, using randomly chosen opcodes, to ``self.pickle``."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.out: list[bytes] = []
        self.memo_size = 0
        self.parts_left = rng.randrange(1, 60)  # limits the size of the value
        self.pickle = self._write_pickle()

    def _write_pickle(self) -> bytes:
        rng = self.rng
        self.value(0)
        head = b"\x80" + bytes([rng.choice([2, 3, 4, 5])])
        if rng.random() < 0.4:
            return head + b"".join(self.out) + b"."
        pieces = [*self.out, b"."]
        body = b""
        while pieces:
            frame_length = rng.randrange(1, 30)
            body += codec_hostile.framed(b"".join(pieces[:frame_length]))
            pieces = pieces[frame_length:]
        return head + body

    def emit(self, *pieces: bytes) -> None:
        """Write *pieces*, and occasionally a pair of opcodes that has no effect."""
        for piece in pieces:
            self.out.append(piece)
            if self.rng.random() < 0.01:
                self.out += self.rng.choice([(b"(", b"1"), (b"N", b"0")])

    def maybe_memoize(self) -> None:
        """Usually store the top of the stack in the memo, with any of the three opcodes."""
        if self.rng.random() < 0.7:
            index = self.memo_size
            encodings = [b"\x94", b"\x94", b"r" + struct.pack("<I", index)]
            self.out.append(
                self.rng.choice([*encodings, *([b"q%c" % index] if index < 256 else [])])
            )
            self.memo_size += 1

    def value(self, depth: int) -> None:
        """Write a reference to an earlier value, a scalar or a container."""
        self.parts_left -= 1
        rng = self.rng
        if self.memo_size and rng.random() < 0.15:
            index = rng.randrange(self.memo_size)
            short = index < 256 and rng.random() < 0.8
            self.emit(b"h%c" % index if short else b"j" + struct.pack("<I", index))
        elif depth > 8 or self.parts_left < 0 or rng.random() < 0.5:
            self.scalar()
        else:
            rng.choice(_CONTAINER_WRITERS)(self, depth + 1)

    def integer(self) -> None:
        """Write an integer, with any opcode that can hold it."""
        rng = self.rng
        value = rng.choice(
            [0, 1, 255, 256, 65_535, 65_536, -1, 2**31 - 1, -(2**31), rng.randrange(300)]
        )
        encodings = [b"J" + struct.pack("<i", value)]
        if 0 <= value < 256:
            encodings += [b"K%c" % value] * 4
        if 0 <= value < 65_536:
            encodings += [b"M" + struct.pack("<H", value)] * 2
        long = pickle.encode_long(value * rng.choice([1, 1, 2**40]))
        encodings += [b"\x8a%c" % len(long) + long, b"\x8b" + struct.pack("<i", len(long)) + long]
        self.emit(rng.choice(encodings))

    def text(self, value: str | None = None) -> None:
        """Write the string *value*, or a random one, with any opcode that can hold it."""
        chosen = (
            value if value is not None else self.rng.choice(["", "a", "b", "key", "äö€𝄞", "x" * 99])
        )
        raw = chosen.encode()
        encodings = [b"\x8c%c" % len(raw)] * 4 + [b"X" + struct.pack("<I", len(raw))]
        self.emit(self.rng.choice([*encodings, b"\x8d" + struct.pack("<Q", len(raw))]) + raw)
        self.maybe_memoize()

    def scalar(self) -> None:
        """Write a value that contains no other values."""
        rng = self.rng
        kind = rng.randrange(9)
        if kind < 3:
            self.integer()
        elif kind < 5:
            self.text()
        elif kind == 5:
            self.emit(b"G" + struct.pack(">d", rng.choice([0.0, -0.0, 1.5, 1e300, float("inf")])))
        elif kind == 6:
            self.emit(rng.choice([b"N", b"\x88", b"\x89"]))
        elif kind == 7:
            raw = bytes(rng.randrange(256) for _ in range(rng.randrange(9)))
            self.emit(rng.choice([b"C%c" % len(raw), b"B" + struct.pack("<I", len(raw))]) + raw)
            self.maybe_memoize()
        else:
            self.emit(rng.choice(_SCALAR_OPCODES))

    def several_values(self, depth: int, most: int = 6) -> int:
        """Write a random number of values, and return that number."""
        count = self.rng.choice([0, 1, 2, 3, most])
        if count == most and self.rng.random() < 0.3:  # add a long run of equal numbers
            self.emit(*[self.rng.choice([b"K\7", b"G" + bytes(8)])] * 20)
        for _ in range(count):
            self.value(depth)
        return count

    def items(self, depth: int, single_opcode: bytes, batch_opcode: bytes) -> None:
        """Append values to the container on the stack, either one by one or in batches."""
        for _ in range(self.rng.choice([0, 1, 1, 2])):
            if self.rng.random() < 0.4:
                self.value(depth)
                self.emit(single_opcode)
            else:
                self.emit(b"(")
                self.several_values(depth)
                self.emit(batch_opcode)

    def pairs(self, depth: int, keys: list[str] | None = None) -> None:
        """Add key-value pairs to the dictionary on the stack, with these *keys* or random ones."""
        names = keys if keys is not None else [None] * self.rng.choice([0, 1, 2, 5, 20])
        if len(names) == 1 and self.rng.random() < 0.7:
            self.key(names[0])
            self.value(depth)
            self.emit(b"s")
            return
        self.emit(b"(")
        for key_name in names:
            self.key(key_name)
            self.value(depth)
        self.emit(b"u")

    def key(self, value: str | None) -> None:
        """Write a dictionary key: the string *value*, or a random scalar if that is None."""
        if value is not None or self.rng.random() < 0.6:
            self.text(value)
        else:
            self.scalar()


def _list(writer: RandomPickleWriter, depth: int) -> None:
    writer.emit(b"]")
    writer.maybe_memoize()
    writer.items(depth, b"a", b"e")


def _dict(writer: RandomPickleWriter, depth: int) -> None:
    writer.emit(b"}")
    writer.maybe_memoize()
    for _ in range(writer.rng.choice([1, 1, 2])):
        writer.pairs(depth)


def _tuple(writer: RandomPickleWriter, depth: int) -> None:
    count = writer.rng.randrange(5)
    if 0 < count < 4 and writer.rng.random() < 0.7:
        for _ in range(count):
            writer.value(depth)
        writer.emit(bytes([0x84 + count]))
    elif not count:
        writer.emit(b")")
    else:
        writer.emit(b"(")
        writer.several_values(depth)
        writer.emit(b"t")
    writer.maybe_memoize()


def _set(writer: RandomPickleWriter, depth: int) -> None:
    frozen = writer.rng.random() < 0.5
    if not frozen:
        writer.emit(b"\x8f")
        writer.maybe_memoize()
    writer.emit(b"(")
    for _ in range(writer.rng.randrange(5)):
        writer.scalar()
    writer.emit(b"\x91" if frozen else b"\x90")


def _instance(writer: RandomPickleWriter, depth: int) -> None:
    cls, keys = writer.rng.choice(
        [
            ("Plain", ["value"]),
            ("Data", ["number", "items"]),
            ("Node", ["name", "links"]),
            ("Frozen", ["x", "y"]),
            ("Box", ["item"]),
        ]
    )
    writer.emit(name("codec_types", cls))
    writer.maybe_memoize()
    writer.emit(b")", b"\x81")
    writer.maybe_memoize()
    writer.emit(b"}")
    writer.maybe_memoize()
    writer.pairs(depth, keys)
    writer.emit(b"b")


def _named_tuple(writer: RandomPickleWriter, depth: int) -> None:
    writer.emit(name("codec_types", "Pair"))
    writer.maybe_memoize()
    writer.value(depth)
    writer.value(depth)
    writer.emit(b"\x86", b"\x81")
    writer.maybe_memoize()


def _collection(writer: RandomPickleWriter, depth: int) -> None:
    class_name = writer.rng.choice(["OrderedDict", "deque", "defaultdict"])
    writer.emit(name("collections", class_name), b")", b"R")
    writer.maybe_memoize()
    if class_name == "deque":
        writer.items(depth, b"a", b"e")
    else:
        writer.pairs(depth)


def _list_or_dict_subclass(writer: RandomPickleWriter, depth: int) -> None:
    is_list = writer.rng.random() < 0.5
    writer.emit(name("codec_types", "Rows" if is_list else "Table"), b")", b"\x81")
    writer.maybe_memoize()
    if is_list:
        writer.items(depth, b"a", b"e")
    else:
        writer.pairs(depth)


def _list_of_instances(writer: RandomPickleWriter, depth: int) -> None:
    """Write a list of instances that share their class and attribute names through the memo."""
    list_index = writer.memo_size
    writer.emit(b"]", b"\x94", b"(")
    writer.emit(
        name("codec_types", "Frozen"), b"\x94", text("x") + b"\x94", text("y") + b"\x94", b"0", b"0"
    )
    writer.memo_size += 4
    if writer.memo_size > 200:
        writer.emit(b"0", b"e")
        return
    for _ in range(writer.rng.randrange(1, 5)):
        writer.emit(b"h%c" % (list_index + 1), b")", b"\x81", b"\x94", b"}", b"\x94", b"(")
        writer.memo_size += 2
        for key in (2, 3):
            writer.emit(b"h%c" % (list_index + key))
            writer.scalar() if writer.rng.random() < 0.9 else writer.value(depth)
        writer.emit(b"u", b"b")
    writer.emit(b"e")


def _arrays(writer: RandomPickleWriter, depth: int) -> None:
    """Embed an ordinary pickle of arrays, shifting its memo indexes to fit the current memo."""
    first = writer.memo_size
    value = codec_arrays.random_value(writer.rng, codec_arrays.NATIVE_DTYPES)
    for piece in opcodes(pickle.dumps(value, 4)):
        if piece == b"\x94":
            writer.memo_size += 1
            writer.out.append(piece)
        elif piece[:1] == b"h":
            index = first + piece[1]
            writer.emit(b"h%c" % index if index < 256 else b"j" + struct.pack("<I", index))
        else:
            writer.emit(piece)


_CONTAINER_WRITERS: list[Callable[[RandomPickleWriter, int], None]] = [
    _list,
    _list,
    _dict,
    _dict,
    _tuple,
    _set,
    _instance,
    _instance,
    _named_tuple,
    _collection,
    _list_or_dict_subclass,
    _list_of_instances,
    _arrays,
]
_SCALAR_OPCODES = [
    b"".join(opcodes(pickle.dumps(value, 4)))
    for value in (2**70, -1, 3, 2.5, "z", b"z", True, None, "ü", 10**30)
]
_SCALAR_OPCODES = [scalar.replace(b"\x94", b"") for scalar in _SCALAR_OPCODES] + [
    codec_hostile.call("codec_types", "Colour", number(1)),
    codec_hostile.call("builtins", "complex", b"G" + bytes(8), b"G" + bytes(8)),
    codec_hostile.call("builtins", "range", number(0), number(5), number(2)),
    codec_hostile.call("decimal", "Decimal", text("1.50")),
    codec_hostile.call("fractions", "Fraction", number(1), number(3)),
    codec_hostile.call("datetime", "date", codec_hostile.raw(b"\x07\xe8\x02\x1d")),
    codec_hostile.call("datetime", "timedelta", number(1), number(2), number(3)),
    name("builtins", "Ellipsis"),
]


def grown(rng: random.Random) -> bytes:
    """Return a newly generated pickle of a harmless random value."""
    return RandomPickleWriter(rng).pickle


def difference_from_pickle(data: bytes, result: Any) -> str:
    """Describe how *result* differs from ``pickle.loads(data)``; return "" if it does not."""
    try:
        expected = pickle.loads(data)
    except Exception as error:  # noqa: BLE001 - any error means that pickle has no value
        return f"is a value, where pickle has {type(error).__name__}"
    a = pickle.dumps(expected, 4)
    b = pickle.dumps(result, 4)
    if a != b and not same_value(a, b, CLASSES):
        return "is another value than pickle's"
    return ""


def judged(source: str, rng: random.Random) -> tuple[bytes, str, bool]:
    """Generate one pickle from *source*, and load it with the codec.

    Return the pickle, a description of any problem ("" if there is none), and whether the loader
    accepted the pickle.
    """
    data = {"mutated": mutated, "grown": grown, "arrays": codec_arrays.tampered_pickle}[source](rng)
    problem, result = find_problem(data)
    was_accepted = type(result) is not RejectedResult
    if source == "grown" and was_accepted and not problem:
        problem = difference_from_pickle(data, result)
    return data, problem, was_accepted
