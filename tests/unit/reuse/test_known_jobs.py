"""Tests the hashes of inputs and of source code, with which calls are matched to earlier jobs.

Here a *key* is the hash of a job's input.
"""

from __future__ import annotations

import pickle
from collections import OrderedDict
from typing import Any

import codec_types
import pytest

from pyboinc.codec import Registry, decode, same_value
from pyboinc.reuse.known_jobs import key_of_value
from pyboinc.shipping.analysis.file_digests import source_digest

CLASSES = Registry.from_modules([codec_types])

VALUES = {
    **codec_types.plain_values(),
    **codec_types.class_values(),
    **{"numpy: " + name: value for name, value in codec_types.numpy_values().items()},
}


def key(value: Any, protocol: int = 4) -> bytes:
    """Return the hash of *value* after it has been pickled and decoded, as a job's input is."""
    return key_of_value(decode(pickle.dumps(value, protocol), CLASSES))


def test_distinct_values_have_distinct_keys() -> None:
    names: dict[bytes, list[str]] = {}
    for name, value in VALUES.items():
        names.setdefault(key(value), []).append(name)
    for first_name, *others in names.values():
        for other_name in others:
            first = pickle.dumps(VALUES[first_name], 4)
            second = pickle.dumps(VALUES[other_name], 4)
            assert same_value(first, second, CLASSES), (first_name, other_name)
    assert len(names) > len(VALUES) * 0.9


@pytest.mark.parametrize("count", [3, 1_200])
def test_dict_order_affects_key(count: int) -> None:
    """A slave that iterates over a dictionary may return another output if the order differs."""
    pairs = [(number, str(number)) for number in range(count)]
    for kind in (dict, OrderedDict, codec_types.Table):
        assert key(kind(pairs)) == key(kind(pairs)) != key(kind(reversed(pairs)))
    first = codec_types.Plain()
    second = codec_types.Plain()
    first.a = 1
    first.b = 2
    second.b = 2
    second.a = 1
    assert key(first) == key(second), "attributes have no order"


def test_long_containers_have_distinct_keys() -> None:
    rows = [[1] * 1000, [1.0] * 1000, [True] * 1000, ["1"] * 1000, [0.0] * 1000, [-0.0] * 1000]
    unique: list[Any] = [range(1000), map(float, range(1000)), map(str, range(1000))]
    tables = [dict.fromkeys(names, value) for names in map(list, unique) for value in (1, 1.0, "1")]
    containers = [*rows, *map(tuple, rows), *tables, *map(set, tables), *map(frozenset, tables)]
    # A set holds only a table's dictionary keys, so the 9 tables give 3 sets and 3 frozensets.
    assert len(set(map(key, containers))) == 2 * len(rows) + len(tables) + 2 * 3


PROGRAM = """
import math

SCALE = 2

def area(radius):
    return SCALE * math.pi * radius ** 2
"""

COSMETIC_EDITS = {
    "a comment": PROGRAM.replace("SCALE = 2", "SCALE = 2  # as measured"),
    "blank lines": PROGRAM.replace("\n\n", "\n\n\n\n"),
    "a docstring": PROGRAM.replace("(radius):", '(radius):\n    """Return the area."""'),
    "brackets": PROGRAM.replace("radius ** 2", "(radius ** 2)"),
    "line ends": PROGRAM.replace("\n", "\r\n"),
    "a mark of its encoding": "\ufeff" + PROGRAM,
}

BEHAVIOUR_EDITS = {
    "a constant": PROGRAM.replace("SCALE = 2", "SCALE = 3"),
    "its type": PROGRAM.replace("SCALE = 2", "SCALE = 2.0"),
    "an operator": PROGRAM.replace("**", "*"),
    "a name": PROGRAM.replace("math.pi", "math.tau"),
    "an order": PROGRAM.replace("SCALE * math.pi", "math.pi * SCALE"),
    "no Python": PROGRAM + "def",
}


@pytest.mark.parametrize("name", COSMETIC_EDITS)
def test_cosmetic_edit_is_not_a_program_change(name: str) -> None:
    assert source_digest("slave.py", COSMETIC_EDITS[name].encode()) == source_digest(
        "slave.py", PROGRAM.encode()
    )


@pytest.mark.parametrize("name", BEHAVIOUR_EDITS)
def test_behaviour_edit_is_a_program_change(name: str) -> None:
    keys = {source_digest("slave.py", text.encode()) for text in (BEHAVIOUR_EDITS[name], PROGRAM)}
    assert len(keys) == 2


def test_other_files_are_compared_by_bytes() -> None:
    assert source_digest("table.csv", b"1,2\n") != source_digest("table.csv", b"1,2\n\n")
    assert source_digest("table.csv", b"1,2\n") == source_digest("other.csv", b"1,2\n")
