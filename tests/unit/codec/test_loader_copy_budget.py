"""Attributes that the loader copies into an object count towards its budget.

The codec's loader limits how many bytes it copies while it decodes, so that a small pickle can't
have the same data copied endlessly.  Only an ordinary object with few attributes is exempt.
"""

from __future__ import annotations

import sys

import pytest

from pyboinc import codec
from pyboinc.errors import RejectedResult


class Plain:
    """An ordinary class, whose first few attributes are not counted."""


class Row(list):
    """A subclass of a built-in type."""


class WithSlot(Plain):
    """A class with both a slot and a ``__dict__``."""

    __slots__ = ("size",)


def load_with_small_budget(cls: type) -> object:
    """Load an object with twelve attributes, whose copies would exceed the budget."""
    value = cls()
    vars(value).update(dict.fromkeys("abcdefghijkl", 0))
    classes = codec.Registry.from_modules([sys.modules[__name__]])
    return codec.decode(codec.encode(value, "a value", classes), classes, codec.Budget(bytes=500))


def test_few_plain_object_attributes_use_no_copy_budget() -> None:
    assert len(vars(load_with_small_budget(Plain))) == 12


@pytest.mark.parametrize("cls", [Row, WithSlot])
def test_other_object_attributes_use_copy_budget(cls: type) -> None:
    with pytest.raises(RejectedResult, match="bytes of copies"):
        load_with_small_budget(cls)
