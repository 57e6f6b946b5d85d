"""Tests that a lab compares outputs as the emulator does, although it lacks the user's classes.

The classes below stand for a user's.  A *rule* is the text that tells a lab how to compare: "" for
equal values, "bitwise", or a relative and an absolute tolerance.  The *author* is the user, whose
master compares the outputs if the lab can't.  The lab then raises ``Undecided``, and ``Verdicts``
stores its question and the master's answer.
"""

from __future__ import annotations

import enum
import pickle
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pyboinc import bitwise, close_to, codec
from pyboinc.codec import global_names
from pyboinc.codec.load_context import NotInstalled
from pyboinc.codec.standard_types import Constructor
from pyboinc.lab.server.output_comparison import OutputComparer, Verdicts
from pyboinc.shipping.validation.output_rules import OutputValidator, Undecided, UserRules
from pyboinc.shipping.validation.user_classes import UserClasses


@dataclass
class Answer:
    """What a slave returns."""

    value: float
    more: object = None


@dataclass(frozen=True)
class Key:
    value: object
    note: object = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class Slotted:
    value: object


class Plain:
    """Hashes by identity."""

    def __init__(self, value: object) -> None:
        self.value = value


class Pair(NamedTuple):
    left: object
    right: object


class Row(list):
    pass


class Table(dict):
    pass


class Metres(float):
    pass


NEARLY_ONE = 1.0 + 1e-12


class Level(enum.Enum):
    LOW = 1.0
    HIGH = NEARLY_ONE
    NESTED = ((1, 2), 3)


class Rank(enum.IntEnum):
    FIRST = 1


CLASSES = UserClasses(Path(__file__).parent)
CLASSES.add([__name__])

RULES = {"": None, "bitwise": bitwise, "1e-09 0.0": close_to(1e-9), "0.0 0.0": close_to(0.0)}


def encode(value: object) -> bytes:
    """Return *value* encoded as a slave's output."""
    return CLASSES.encode(value, "output")


def agree_at_lab_and_emulator(rule: str, first: bytes, second: bytes) -> tuple[bool, bool]:
    """Return whether two outputs agree at a lab, and in the emulator."""
    emulator = OutputValidator(CLASSES, 10**6, UserRules(compare=RULES[rule]))
    return make_comparer(rule).same(first, second), emulator.same(first, second)


def make_comparer(rule: str) -> OutputComparer:
    """Return a lab's comparer for a *rule* that it can apply without asking the author."""
    return OutputComparer(rule, 10**6, Verdicts(Path("unused")))


@pytest.mark.parametrize(
    "make_output",
    [
        lambda x: x,
        lambda x: [{"a": (x, "b")}],
        Answer,
        lambda x: Answer(2.0, [Answer(x)]),
        lambda x: {"table": np.array([x, 2.0])},
    ],
)
def test_equal_or_close_values_agree_regardless_of_class(
    make_output: Callable[[float], object],
) -> None:
    first, near, far = (encode(make_output(x)) for x in (1.0, NEARLY_ONE, 1.5))
    exactly = make_comparer("")
    close = make_comparer("1e-09 0.0")
    assert [exactly.same(first, other) for other in (first, near, far)] == [True, False, False]
    assert [close.same(first, other) for other in (first, near, far)] == [True, True, False]


def test_undecodable_outputs_agree_only_if_bytes_match() -> None:
    outputs = make_comparer("")
    assert outputs.same(b"garbage", b"garbage")
    assert not outputs.same(b"garbage", b"other")
    assert not make_comparer("bitwise").same(encode({1, 2}), encode([1, 2]))


@pytest.mark.parametrize(
    ("first", "second", "is_same", "is_close"),
    [
        (1, 1.0, False, True),
        (0.0, -0.0, False, True),
        (np.float32(0.5), np.float64(0.5), False, True),
        (np.ones(2, np.float32), np.ones(2, np.float64), False, True),
        ({Key(1): 1, Key(2): 2}, {Key(2): 2, Key(1): 1}, True, True),
        ({Key(1): 1.0}, {Key(1): NEARLY_ONE}, False, True),
        ({Key(1.0): 1}, {Key(NEARLY_ONE): 1}, False, False),
        ({Key(1): 1}, {Key(1.0): 1}, False, True),
        ({Plain(1): 1, Plain(1): 2}, {Plain(1): 3, Plain(1): 2}, False, False),
        (Table(a=1, b=2), Table(b=2, a=1), True, True),
        (Level.LOW, Level.HIGH, False, False),
        ([Level.NESTED, 1.0], [Level.NESTED, NEARLY_ONE], False, True),
        (Key(1), Plain(1), False, False),
        (np.linalg.slogdet([[2.0]]), np.linalg.slogdet([[2 * NEARLY_ONE]]), False, True),
    ],
)
def test_lab_compares_types_and_keys_as_the_emulator_does(
    first: object, second: object, is_same: bool, is_close: bool
) -> None:
    outputs = encode(first), encode(second)
    assert agree_at_lab_and_emulator("", *outputs) == (is_same, is_same)
    assert agree_at_lab_and_emulator("1e-09 0.0", *outputs) == (is_close, is_close)


# Independent values hardly ever agree, so these strategies draw pairs of similar values.


def _wrapped_pairs(pairs: st.SearchStrategy[Any], *wrappers: Any) -> st.SearchStrategy[Any]:
    return st.builds(lambda wrap, pair: tuple(map(wrap, pair)), st.sampled_from(wrappers), pairs)


def _collection_pairs(pairs: st.SearchStrategy[Any], *types: Any) -> st.SearchStrategy[Any]:
    # A *step* of -1 reverses the order of the second collection.
    def collect(cls: Any, items: list[Any], step: int) -> tuple[Any, Any]:
        return cls([a for a, _ in items]), cls([b for _, b in items[::step]])

    lists = st.lists(pairs, max_size=3)
    return st.builds(collect, st.sampled_from(types), lists, st.sampled_from([1, -1]))


def _nested_keys(keys: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    wrappers = Key, Slotted, Plain, lambda x: Key(0, x), lambda x: Pair(x, 0)
    return _wrapped_pairs(keys, *wrappers) | _collection_pairs(keys, tuple, frozenset)


def _nested_values(values: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    items = st.tuples(_KEYS, values).map(lambda pairs: tuple(zip(*pairs, strict=True)))
    return st.one_of(
        _wrapped_pairs(values, Answer, Slotted, Plain, lambda x: Pair(0, x)),
        _collection_pairs(values, list, Row),
        _collection_pairs(items, dict, Table),
    )


_LEAVES = st.sampled_from(
    [
        1,
        1.0,
        True,
        NEARLY_ONE,
        0.0,
        -0.0,
        float("nan"),
        np.float32(1),
        np.float64(1),
        "a",
        None,
        Metres(1.0),
        Metres(NEARLY_ONE),
        *Level,
        Rank.FIRST,
        (1, 0),
        Pair(1, 0),
    ]
)
_LEAF_PAIRS = _LEAVES.map(lambda leaf: (leaf, leaf)) | st.tuples(_LEAVES, _LEAVES)
_KEYS = st.recursive(_LEAF_PAIRS, _nested_keys, max_leaves=3)
_ARRAYS = st.sampled_from([np.ones(2), np.ones(2, np.float32), np.full(2, NEARLY_ONE)])
_VALUES = st.recursive(_KEYS | st.tuples(_ARRAYS, _ARRAYS), _nested_values, max_leaves=4)


@settings(max_examples=300)
@given(_VALUES, st.sampled_from([b"\x80\x04", b"\x80\x05"]))
def test_lab_and_emulator_reach_the_same_verdict(values: tuple[Any, Any], header: bytes) -> None:
    # Another protocol number makes the bytes of equal values differ.
    outputs = encode(values[0]), header + encode(values[1])[2:]
    for rule in RULES:
        at_lab, in_emulator = agree_at_lab_and_emulator(rule, *outputs)
        assert at_lab == in_emulator, rule


def test_placeholders_nest_as_deeply_as_instances() -> None:
    """A lab loads placeholders for the user's instances, and must allow them the same depth."""
    value: object = 1
    for _ in range(codec.DEFAULT.depth - 1):
        value = Plain(value)
    assert agree_at_lab_and_emulator("0.0 0.0", pickle.dumps(value, 4), pickle.dumps(value, 5)) == (
        True,
        True,
    )


def test_cyclic_key_is_compared_in_bounded_time() -> None:
    key = Plain(None)
    key.value = [key, key]
    outputs = pickle.dumps({key: 1}, 4), pickle.dumps({key: 1}, 5)
    assert agree_at_lab_and_emulator("", *outputs) == (True, True)
    assert agree_at_lab_and_emulator("1e-09 0.0", *outputs) == (False, False)


def test_paths_of_a_pool_are_compared_by_name() -> None:
    """A pool pickles a path as a persistent ID, such as "Path a".  The ID "other" is no path."""

    def output(name: str, protocol: int) -> bytes:
        return bytes([0x80, protocol, 0x8C, len(name)]) + name.encode() + b"Q."  # a persistent ID

    assert agree_at_lab_and_emulator("", output("Path a", 4), output("Path a", 5)) == (True, True)
    assert agree_at_lab_and_emulator("", output("Path a", 4), output("path a", 4)) == (False, False)
    assert agree_at_lab_and_emulator("", output("other", 4), output("other", 5)) == (False, False)


def test_output_cannot_change_an_enum_member() -> None:
    changed = b"\x80\x02c%s\nRank\nK\x01\x85R}b." % __name__.encode()  # Rank(1), then BUILD
    assert agree_at_lab_and_emulator("", encode(Rank.FIRST), changed) == (False, False)


def test_lab_imports_no_module_that_an_output_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "types_of_ann.py").write_text("class Output: pass\n")
    monkeypatch.syspath_prepend(tmp_path)
    first, second = (b"\x80%cctypes_of_ann\nOutput\n)\x81." % protocol for protocol in (2, 3))
    assert make_comparer("").same(first, second)
    assert make_comparer("1e-09 0.0").same(first, second)
    assert "types_of_ann" not in sys.modules


def test_author_is_asked_if_the_lab_lacks_a_library(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def build(*_: object) -> None:
        raise NotInstalled("pandas", "a table", "a dictionary")

    monkeypatch.setitem(global_names.KNOWN_GLOBALS, ("tables", "Table"), Constructor("t", build))
    first, second = (b"\x80%cctables\nTable\n)R." % protocol for protocol in (2, 3))
    stored = Verdicts(tmp_path)
    outputs = OutputComparer("", 10**6, stored)
    with pytest.raises(Undecided) as undecided:
        outputs.same(first, second)
    stored.store({undecided.value.question.name: True})
    assert outputs.same(first, second)


def test_author_is_asked_about_an_enum_member_that_is_pickled_by_name(tmp_path: Path) -> None:
    """Without the class, a lab can't know that ``Rank(1)`` and ``Rank.FIRST`` are the same."""
    by_name = b"\x80\x02cbuiltins\ngetattr\nc%s\nRank\n\x8c\x05FIRST\x86R." % __name__.encode()
    assert CLASSES.decode(by_name) is Rank.FIRST
    with pytest.raises(Undecided):
        OutputComparer("", 10**6, Verdicts(tmp_path)).same(encode(Rank.FIRST), by_name)
