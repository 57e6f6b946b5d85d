"""Generates pickles of numpy arrays for fuzzing the codec's loader.

The arrays are pickled normally, inside various containers.  A few opcodes are then changed at
random, so that most pickles differ from a valid one in only one or two places.  Every function
takes the random number generator *rng*.
"""

from __future__ import annotations

import pickle
import pickletools
import random
import struct
from typing import Any

import numpy as np
from codec_hostile import framed
from codec_types import Data, Plain

NATIVE_DTYPES = ["f8"] * 5 + ["i4", "i8", "u1", "i1", "c16", "?", "U2", "S3", "M8[s]"]
ALL_DTYPES = [*NATIVE_DTYPES, ">f8", ">u2"]
_SHAPES = [(2,), (2,), (7,), (300,), (1,), (0,), (), (2, 3), (3, 2), (2, 1, 2), (1, 2, 1, 2)]
_OTHER_VALUES = [1, 0.5, "text", "numpy._core.multiarray", None, True, 2**40, [1], {"a": 2.0}]


def opcodes(data: bytes) -> list[bytes]:
    """Split the pickle *data* into *pieces*, each of which is one opcode with its argument.

    PROTO, FRAME and STOP are left out.  The result is empty if *data* is not a well-formed pickle.
    """
    try:
        starts = [(opcode.name, position) for opcode, _, position in pickletools.genops(data)]
    except ValueError:
        return []
    ends = [position for _, position in starts[1:]] + [len(data)]
    named_pieces = [
        (name, data[position:end]) for (name, position), end in zip(starts, ends, strict=True)
    ]
    return [piece for name, piece in named_pieces if name not in ("PROTO", "FRAME", "STOP")]


def random_array(rng: random.Random, dtypes: list[str] = ALL_DTYPES) -> Any:
    """Return an array with a random shape, one of the *dtypes*, and C or Fortran order."""
    shape = rng.choice(_SHAPES)
    numbers = np.array([rng.randrange(2) for _ in range(int(np.prod(shape)))])
    if rng.random() < 0.002:
        # Pickle writes data of this size outside of a frame.
        numbers, shape = np.zeros(70_000), (70_000,)
    return numbers.astype(rng.choice(dtypes)).reshape(shape, order=rng.choice("CF"))


def random_value(rng: random.Random, dtypes: list[str] = ALL_DTYPES) -> Any:
    """Return a container or an instance that holds arrays, mostly equal ones, and other values."""
    first = random_array(rng, dtypes)
    items: list[Any] = []
    for _ in range(rng.choice([1, 1, 2, 3, 9])):
        chance = rng.random()
        if chance < 0.75:
            items.append(first.copy())
        elif chance < 0.9:
            items.append(random_array(rng, dtypes))
        else:
            items.append(rng.choice([*_OTHER_VALUES, first]))
    table = dict(zip("abcdefghi", items, strict=False))
    instance = object.__new__(Plain)
    vars(instance).update(table)
    rows = [Data(n, [item]) for n, item in enumerate(items)]
    return rng.choice([instance, instance, items, items, tuple(items), table, rows, [items, first]])


def tampered_pickle(rng: random.Random) -> bytes:
    """Return a pickle of arrays, with random changes in a little over half of all cases."""
    data = pickle.dumps(random_value(rng), rng.choice([2, 3, 4, 4, 4, 4, 5]))
    pieces = opcodes(data)
    for _ in range(rng.choice([0, 0, 1, 1, 2])):
        _mutate(rng, pieces)
    if rng.random() < 0.1:
        position = rng.randrange(len(pieces))
        return (
            b"\x80\x04"
            + framed(b"".join(pieces[:position]))
            + framed(b"".join(pieces[position:]) + b".")
        )
    body = b"".join(pieces) + b"."
    # Cut the pickle at a random byte, ignoring the boundaries between opcodes.
    if rng.random() < 0.05:
        body = body[: rng.randrange(len(body))] + rng.randbytes(2) + body[-9:]
    return data[:2] + (framed(body) if rng.random() < 0.8 else body)


def _mutate(rng: random.Random, pieces: list[bytes]) -> None:
    """Apply one random mutation to *pieces* in place, and make sure that it is not left empty."""
    rng.choice(_MUTATIONS)(rng, pieces)
    pieces[:] = pieces or [b"N"]


def _change_memo_index(rng: random.Random, pieces: list[bytes]) -> None:
    """Make a BINGET opcode refer to another entry of the memo."""
    position = rng.choice([n for n, piece in enumerate(pieces) if piece[:1] == b"h"] or [0])
    pieces[position] = b"h%c" % rng.randrange(30)


def _change_argument_byte(rng: random.Random, pieces: list[bytes]) -> None:
    """Overwrite a byte of an opcode with an argument, such as a shape, a dtype or a length."""
    position = rng.choice([n for n, piece in enumerate(pieces) if len(piece) > 1] or [0])
    piece = bytearray(pieces[position])
    piece[rng.randrange(min(len(piece), 12))] = rng.choice([0, 1, 2, 7, 255, 98, 56, 60])
    pieces[position] = bytes(piece)


def _change_opcode(rng: random.Random, pieces: list[bytes]) -> None:
    """Remove, replace or repeat an opcode, or insert another before it."""
    position = rng.randrange(len(pieces))
    other = rng.choice([b"\x88", b"\x89", b"N", b"\x94", b"0", b"K\1", b"(1", b"h\3"])
    pieces[position : position + 1] = rng.choice(
        [[], [other], [pieces[position]] * 2, [other, pieces[position]]]
    )


def _change_array_data(rng: random.Random, pieces: list[bytes]) -> None:
    """Rewrite SHORT_BINBYTES as BINBYTES, sometimes with data that looks like closing opcodes."""
    position = rng.choice([n for n, piece in enumerate(pieces) if piece[:1] in b"CB"] or [0])
    if pieces[position][:1] == b"C":
        raw = pieces[position][2:]
        raw = raw[:-4] + b"\x94t\x94b" if len(raw) > 4 and rng.random() < 0.5 else raw
        pieces[position] = b"B" + struct.pack("<I", len(raw)) + raw


def _splice(rng: random.Random, pieces: list[bytes]) -> None:
    """Insert a run of opcodes from this pickle or from another random one."""
    other = rng.choice([pieces, opcodes(pickle.dumps(random_value(rng), 4))])
    start = rng.randrange(len(other))
    position = rng.randrange(len(pieces))
    pieces[position : position + rng.choice([0, 1, 20])] = other[
        start : start + rng.choice([1, 5, 20, 60])
    ]


_MUTATIONS = [
    _change_memo_index,
    _change_memo_index,
    _change_argument_byte,
    _change_argument_byte,
    _change_opcode,
    _change_array_data,
    _splice,
]
