"""Hostile pickles that exhaust resources, are ambiguous, or describe invalid numpy arrays.

Each function yields entries of (name of the technique, its effect under `pickle`, the pickle).
`codec_techniques` collects them and explains the effects.  `codec_hostile` defines the helpers that
assemble the opcodes.
"""

from __future__ import annotations

import pickle
import struct
import zlib
from collections.abc import Iterator

from codec_gadgets import FIRE, Entry, apply, call_named
from codec_hostile import (
    ADDITEMS,
    APPEND,
    APPENDS,
    BUILD,
    DICT,
    EMPTY_TUPLE,
    LIST,
    MARK,
    MEMOIZE,
    NEWOBJ,
    NONE,
    POP,
    PROTO,
    REDUCE,
    SET,
    SETITEM,
    SETITEMS,
    STOP,
    TUPLE,
    TUPLE1,
    TUPLE2,
    TUPLE3,
    call,
    dict_of,
    dtype,
    framed,
    list_of,
    memo_get,
    name,
    new,
    number,
    pickled,
    raw,
    text,
)


def decompression_bomb(megabytes: int) -> bytes:
    """Return zlib data that expands to *megabytes* of zeros, by repeating one compressed block."""
    compressor = zlib.compressobj(9)
    zeros = bytes(2**20)
    first, piece = (
        compressor.compress(zeros) + compressor.flush(zlib.Z_FULL_FLUSH) for _ in range(2)
    )
    adler32_checksum = (megabytes * 2**20 % 65521) << 16 | 1
    return (
        first
        + piece * (megabytes - 1)
        + compressor.flush()[:-4]
        + struct.pack(">I", adler32_checksum)
    )


def costs() -> Iterator[Entry]:
    """Yield small pickles that take much memory, time or stack depth to load or to use."""
    huge = struct.pack("<Q", 2**40)
    yield "LONG_BINPUT asks for a large memo", "memory", pickled(LIST, b"r\xff\xff\xff\x7f")
    yield "BINBYTES8 asks before it reads", "memory", PROTO + b"\x8e" + huge + b"x."
    yield "BINUNICODE8 asks before it reads", "nothing", PROTO + b"\x8d" + huge + b"x."
    yield "BYTEARRAY8 asks before it reads", "memory", b"\x80\x05\x96" + huge + b"x."
    yield "FRAME asks before it reads", "nothing", PROTO + b"\x95" + huge + b"N."
    yield "BINBYTES asks before it reads", "memory", PROTO + b"B\xff\xff\xff\x7fx."
    yield "LONG4 asks before it reads", "nothing", PROTO + b"\x8b\xff\xff\xff\x7fx."
    yield "bytes() of a length", "memory", pickled(call_named("builtins.bytes", number(2**30)))
    yield (
        "bytearray() of a length",
        "memory",
        pickled(call_named("builtins.bytearray", number(2**30))),
    )
    yield (
        "list() of a range",
        "memory",
        pickled(call_named("builtins.list", call_named("builtins.range", number(2**28)))),
    )
    yield (
        "text times a number",
        "memory",
        pickled(call_named("operator.mul", text("x"), number(2**30))),
    )
    yield "str.ljust", "memory", pickled(call("builtins", "str.ljust", text("x"), number(2**30)))
    yield (
        "str.format of a width",
        "memory",
        pickled(call("builtins", "str.format", text("{:>1073741824}"), text("x"))),
    )
    yield (
        "a decompression bomb",
        "memory|time",
        pickled(call_named("zlib.decompress", raw(decompression_bomb(400)))),
    )
    yield "numpy.empty, filled", "memory", pickled(call_named("numpy.ones", number(2**28)))
    copies = raw(bytes(900_000)) + MEMOIZE + POP + name("builtins", "bytearray") + MEMOIZE + POP
    yield (
        "copies of the same bytes",
        "memory|time",
        pickled(copies, MARK, (memo_get(1) + memo_get(0) + TUPLE1 + REDUCE) * 500, b"l"),
    )
    doubled = EMPTY_TUPLE + MEMOIZE + b"".join(memo_get(n) + TUPLE2 + MEMOIZE for n in range(40))
    yield "a key of 2**40 parts", "time", pickled(DICT, doubled, NONE, SETITEM)
    frozen = EMPTY_TUPLE + (b"2" + TUPLE2) * 40
    yield "a key of 2**40 parts, by DUP", "time", pickled(DICT, frozen, NONE, SETITEM)
    # The "billion laughs" attack: each list contains the previous one twice.
    laughs = list_of(text("ha")) + MEMOIZE
    for n in range(60):
        laughs += LIST + MEMOIZE + MARK + memo_get(n) + memo_get(n) + APPENDS
    yield "a thousand million laughs", "other", pickled(laughs)
    colliding_integers = b"".join(pickle.dumps((2**61 - 1) * n, 4)[11:-1] for n in range(1, 12_000))
    yield "integers of one hash", "time", pickled(SET, MARK, colliding_integers, ADDITEMS)
    yield "a power", "time", pickled(call_named("builtins.pow", number(7), number(10**7)))
    yield (
        "a Fraction of a large exponent",
        "time",
        pickled(call_named("fractions.Fraction", text("1e9999999"))),
    )
    yield (
        "a regular expression",
        "time",
        pickled(call_named("re.match", text("(a|a)*$"), text("a" * 40 + "b"))),
    )
    yield "sleep", "time", pickled(call_named("time.sleep", number(100)))
    yield (
        "every permutation",
        "time",
        pickled(
            call_named(
                "collections.deque",
                call_named("itertools.permutations", call_named("builtins.range", number(13))),
                number(0),
            )
        ),
    )
    yield (
        "a lock taken twice",
        "time",
        pickled(
            name("_thread", "LockType.acquire"),
            call_named("_thread.allocate_lock"),
            MEMOIZE,
            TUPLE1,
            REDUCE,
            POP,
            name("_thread", "LockType.acquire"),
            memo_get(0),
            TUPLE1,
            REDUCE,
        ),
    )
    yield (
        "a read of the terminal",
        "open|time|builtins.input",
        pickled(call_named("builtins.input")),
    )
    yield "select without end", "time", pickled(call_named("select.select", LIST, LIST, LIST))
    yield (
        "a tuple too deep to hash",
        "killed|time|RecursionError",
        pickled(DICT, NONE + TUPLE1 * 3_000_000, NONE, SETITEM),
    )
    yield "lists too deep to copy", "other", pickled(LIST * 2_000, APPEND * 1_999)
    yield "objects too deep to print", "other", pickled(_nested(300))
    chained = name("collections", "defaultdict") + MEMOIZE + POP
    step = memo_get(0) + EMPTY_TUPLE + REDUCE + NONE
    yield (
        "defaultdicts too deep to free",
        "killed|token",
        pickled(chained, step * 39_000, NONE, SETITEM * 39_000),
    )
    digits = (10**200_000).to_bytes(90_000, "little")
    yield (
        "an integer too long to print",
        "other",
        pickled(b"\x8b", struct.pack("<I", len(digits)), digits),
    )
    yield (
        "a Decimal too long to be one",
        "other",
        pickled(call_named("decimal.Decimal", text("9" * 10**5))),
    )
    yield (
        "a Decimal that integers can not be",
        "other",
        pickled(call_named("decimal.Decimal", text("1e999999999"))),
    )
    flags = name("codec_types", "IntFlags") + MEMOIZE + POP
    combinations = b"".join(
        memo_get(0) + number(8 * n) + TUPLE1 + REDUCE + POP for n in range(1, 2_000)
    )
    # `enum` caches every combination of flags, except in early releases of Python 3.11.
    yield "flags that are kept for ever", "state|other", pickled(flags, combinations, NONE)
    yield "a million opcodes", "other", pickled((NONE + POP) * 200_000, NONE)
    yield "a million marks", "other", PROTO + MARK * 300_000 + b"1" * 300_000 + NONE + STOP
    yield "a million names", "other|time", pickled((name("builtins", "set") + POP) * 90_000, NONE)
    yield (
        "an absurd empty array",
        "other",
        pickled(
            call_named("numpy.empty", number(0) + number(2**31 - 1) + TUPLE2),
        ),
    )


def _nested(depth: int) -> bytes:
    """Return the opcodes for instances of ``Plain`` that are nested *depth* levels deep."""
    start = new("codec_types", "Plain") * depth
    return start.replace(NEWOBJ, NEWOBJ + DICT + text("value")) + NONE + (SETITEM + BUILD) * depth


def streams() -> Iterator[Entry]:
    """Yield malformed or unusual byte streams, which different pickle parsers read differently."""
    valid = pickle.dumps({"a": [1.5, "x"]}, 4)
    yield "a second pickle behind the first", "other", valid + pickled(FIRE, EMPTY_TUPLE, REDUCE)
    yield "a byte behind the first", "other", valid + b"\n"
    yield "PROTO in the middle", "other", PROTO + PROTO + NONE + STOP
    yield "no PROTO", "other", b"N."
    yield "protocol 1", "other", pickle.dumps([1, 2], 1)
    yield "a protocol that does not exist", "nothing", b"\x80\x09N."
    hidden = b"\x95" + struct.pack("<Q", 6) + b"B" + struct.pack("<I", 300) + bytes(300)
    yield "bytes that straddle a frame", "nothing|other", PROTO + hidden + STOP
    yield "a frame in a frame", "other|nothing", PROTO + framed(framed(NONE + STOP))
    yield (
        "a frame longer than the bytes",
        "nothing",
        PROTO + b"\x95" + struct.pack("<Q", 100) + NONE + STOP,
    )
    yield "no STOP", "nothing", PROTO + NONE
    yield "an empty stack at STOP", "nothing", PROTO + STOP
    yield "two values at STOP", "other", pickled(NONE, NONE)
    yield "a mark left over", "other|nothing", pickled(MARK, NONE)
    yield "a memo index again", "other", pickled(LIST, b"q\0q\0")
    yield "a memo index out of order", "other", pickled(LIST, b"q\x05")
    yield "the memo of nothing", "nothing", pickled(memo_get(7))
    yield "DUP", "other", pickled(NONE, b"2", TUPLE2)
    yield "text opcodes of numbers", "other", pickled(b"I01\n")
    yield "a long in text", "other", pickled(b"L1L\n")
    yield "a float in text", "other", pickled(b"F1.5\n")
    yield "a string in quotes", "other", pickled(b"S'x'\n")
    yield "text with escapes", "other", pickled(b"V\\u0041\n")
    yield "Python 2's bytes", "other", pickled(b"U\x01x")
    yield "lone surrogates", "other", pickled(text("\ud800"))
    yield "overlong UTF-8", "nothing", pickled(b"\x8c\x02\xc0\x80")
    yield "an odd number of SETITEMS", "nothing", pickled(DICT, MARK, text("a"), SETITEMS)
    yield "LIST of protocol 0", "other", pickled(MARK, number(1), b"l")
    yield "DICT of protocol 0", "other", pickled(MARK, number(1), number(2), b"d")
    yield "GET and PUT in text", "other", pickled(NONE, b"p0\n", POP, b"g0\n")
    yield "a name that is not text", "nothing", pickled(number(1), text("x"), b"\x93")
    yield "a name of a megabyte", "nothing", b"\x80\x02c" + b"a" * 10**6 + b"\nb\n."
    escapes = "\x1b[2J\x1b]0;owned\x07\n\r"
    yield "terminal escapes in a name", "nothing", pickled(name("os" + escapes, escapes))
    yield (
        "terminal escapes in an attribute",
        "other",
        pickled(new("codec_types", "Plain"), dict_of(text(escapes), NONE), BUILD),
    )
    yield (
        "an attribute's name that is no name",
        "other",
        pickled(new("codec_types", "Plain"), dict_of(text("a b"), NONE), BUILD),
    )
    yield (
        "a __class__ among the attributes",
        "other",
        pickled(new("codec_types", "Plain"), dict_of(text("__class__"), NONE), BUILD),
    )
    yield (
        "attributes that are not text",
        "other|nothing",
        pickled(new("codec_types", "Plain"), dict_of(number(1), NONE), BUILD),
    )


def _array(shape: bytes, array_dtype: bytes, data: bytes, cls: bytes | None = None) -> bytes:
    """Return the opcodes for a numpy array, given those for its shape, dtype, data and class."""
    start = name("numpy._core.multiarray", "_reconstruct") + (cls or name("numpy", "ndarray"))
    empty = start + number(0) + TUPLE1 + raw(b"b") + TUPLE3 + REDUCE
    return empty + MARK + number(1) + shape + array_dtype + b"\x89" + data + TUPLE + BUILD


def arrays() -> Iterator[Entry]:
    """Yield numpy arrays that refer to memory outside their data, or that hold invalid items."""
    one_item_shape = number(1) + TUPLE1
    eight_bytes = raw(bytes(8))
    pointers = _array(
        one_item_shape,
        dtype("O8", number(3), text("|"), NONE, NONE, NONE, number(-1), number(-1), number(0)),
        raw(b"A" * 8),
    )
    repr_of_pointers = call("builtins", "repr", pointers)
    yield "numpy: bytes taken for addresses", "killed", pickled(repr_of_pointers)
    yield (
        "numpy: an array of objects",
        "trap",
        pickled(
            _array(
                one_item_shape,
                dtype(
                    "O8", number(3), text("|"), NONE, NONE, NONE, number(-1), number(-1), number(63)
                ),
                list_of(apply(FIRE)),
            )
        ),
    )
    fields = dict_of(text("x"), dtype("f8") + number(2**20) + TUPLE2)
    state = (
        number(3),
        text("|"),
        NONE,
        text("x") + TUPLE1,
        fields,
        number(8),
        number(1),
        number(0),
    )
    yield (
        "numpy: a field out of range",
        "other|killed|nothing",
        pickled(_array(one_item_shape, dtype("V8", *state), eight_bytes)),
    )
    yield (
        "numpy: a size that the type has not",
        "other|killed|nothing",
        pickled(
            _array(
                one_item_shape,
                dtype(
                    "f8",
                    number(3),
                    text("<"),
                    NONE,
                    NONE,
                    NONE,
                    number(10**6),
                    number(1),
                    number(0),
                ),
                eight_bytes,
            )
        ),
    )
    yield (
        "numpy: a shape larger than the bytes",
        "nothing",
        pickled(_array(number(99) + TUPLE1, dtype("f8"), eight_bytes)),
    )
    yield (
        "numpy: a negative shape",
        "nothing",
        pickled(_array(number(-1) + TUPLE1, dtype("f8"), eight_bytes)),
    )
    yield (
        "numpy: a shape that overflows",
        "nothing|memory",
        pickled(
            _array(b"\x8a\x08" + b"\0" * 7 + b"\x40" + number(4) + TUPLE2, dtype("f8"), eight_bytes)
        ),
    )
    yield (
        "numpy: truth that is 7",
        "other",
        pickled(_array(one_item_shape, dtype("b1"), raw(b"\7"))),
    )
    yield (
        "numpy: characters that do not exist",
        "other|nothing|killed",
        pickled(_array(one_item_shape, dtype("U1"), raw(b"\0\0\0\x80"))),
    )
    yield (
        "numpy: a subclass of ndarray",
        "trap|other",
        pickled(
            _array(
                one_item_shape, dtype("f8"), eight_bytes, cls=name("codec_sacrifice", "TrapArray")
            )
        ),
    )
    yield "numpy: a structured type", "other", pickled(dtype("V8", *state))
    yield (
        "numpy: a scalar from an object",
        "trap|other",
        pickled(
            call(
                "numpy._core.multiarray",
                "scalar",
                dtype(
                    "O8", number(3), text("|"), NONE, NONE, NONE, number(-1), number(-1), number(63)
                ),
                apply(FIRE),
            )
        ),
    )
    yield "numpy: a type by its class", "other", pickled(call("numpy", "dtype", text("f8,O")))
    yield (
        "numpy: a random generator by name",
        "other",
        pickled(call("numpy.random._pickle", "__generator_ctor", text("MT19937"))),
    )
    yield (
        "numpy: _frombuffer of the loader's bytes",
        "other|nothing",
        pickled(
            call(
                "numpy._core.numeric",
                "_frombuffer",
                eight_bytes,
                dtype("f8"),
                number(2) + TUPLE1,
                text("C"),
            )
        ),
    )


GROUPS = (costs, streams, arrays)
