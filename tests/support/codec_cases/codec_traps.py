"""Classes whose methods are *traps*: each one records in `ran` that it was called.

The codec's loader must never run code of the user's classes, whatever a pickle contains.  Tests
load pickles that name these classes, and then check that `ran` is still empty.
"""

from __future__ import annotations

import abc
import collections
import enum
from dataclasses import dataclass

ran: list[str] = []


def fire(*args, **kwargs):
    """Record a call.  Hostile pickles call this function in place of a harmful one."""
    ran.append("fire")


class Trap:
    """Has a trap in every method that a loader might call."""

    def __init__(self, *args):
        ran.append("__init__")

    def __setattr__(self, name, value):
        ran.append("__setattr__")

    def __getattr__(self, name):
        ran.append("__getattr__")
        raise AttributeError(name)

    @property
    def value(self):
        """A property."""
        ran.append("property")

    @value.setter
    def value(self, value):
        ran.append("setter")

    def __len__(self):
        ran.append("__len__")
        return 0

    def __iter__(self):
        ran.append("__iter__")
        return iter(())

    def __repr__(self):
        ran.append("__repr__")
        return "<trap>"

    def __bool__(self):
        ran.append("__bool__")
        return True

    def __index__(self):
        ran.append("__index__")
        return 1

    def __getitem__(self, key):
        ran.append("__getitem__")
        return key

    def __setitem__(self, key, value):
        ran.append("__setitem__")

    def append(self, item):
        ran.append("append")

    def extend(self, items):
        ran.append("extend")

    def add(self, item):
        ran.append("add")

    def update(self, items):
        ran.append("update")


class Keyed(Trap):
    """Has traps in ``__hash__`` and ``__eq__`` too, which run if it is used as a key."""

    def __hash__(self):
        ran.append("__hash__")
        return 1

    def __eq__(self, other):
        ran.append("__eq__")
        return True


class TrapList(list):
    """A list whose methods are traps."""

    def append(self, item):
        ran.append("append")

    def extend(self, items):
        ran.append("extend")

    def __iter__(self):
        ran.append("__iter__")
        return iter(())


class TrapDict(dict):
    """A dictionary whose methods are traps."""

    def __setitem__(self, key, value):
        ran.append("__setitem__")

    def __missing__(self, key):
        ran.append("__missing__")

    def keys(self):
        ran.append("keys")
        return []


class TrapTuple(tuple):
    """A tuple whose methods are traps."""

    __slots__ = ()

    def __iter__(self):
        ran.append("__iter__")
        return iter(())

    def __hash__(self):
        ran.append("__hash__")
        return 1

    def __eq__(self, other):
        ran.append("__eq__")
        return True


class TrapFloat(float):
    """A float whose methods are traps."""

    __slots__ = ()

    def __hash__(self):
        ran.append("__hash__")
        return 1

    def __eq__(self, other):
        ran.append("__eq__")
        return True


class Slotted:
    """Has two slots; the subclass `Hidden` overrides one of them."""

    __slots__ = ("a", "b")


class Hidden(Slotted):
    """Overrides the slot ``b`` with a property that is a trap."""

    __slots__ = ()

    @property
    def b(self):
        """A property."""
        ran.append("property")

    @b.setter
    def b(self, value):
        ran.append("setter")


class Descriptor:
    """A data descriptor whose methods are traps."""

    def __get__(self, instance, owner):
        ran.append("__get__")
        return self

    def __set__(self, instance, value):
        ran.append("__set__")


class Described:
    """Has a `Descriptor` as its attribute ``value``."""

    value = Descriptor()


class OwnNew:
    """Has a trap in ``__new__``."""

    def __new__(cls, *args):
        ran.append("__new__")
        return super().__new__(cls)


class OwnSetstate:
    """Has a trap in ``__setstate__``."""

    def __setstate__(self, state):
        ran.append("__setstate__")


class OwnDel:
    """Has a trap in ``__del__``."""

    def __del__(self):
        ran.append("__del__")


class OwnPair(collections.namedtuple("OwnPair", "a b")):
    """A named tuple with a trap in ``__new__``."""

    __slots__ = ()

    def __new__(cls, *args):
        ran.append("__new__")
        return super().__new__(cls, *args)


@dataclass(frozen=True)
class Key:
    """A hashable dataclass with a trap in ``__getattr__``, which runs if a field is not set."""

    a: object
    b: object

    def __getattr__(self, name):
        ran.append("__getattr__")
        raise AttributeError(name)


@dataclass(frozen=True)
class PropertyKey:
    """A dataclass whose field is a property."""

    a: object

    @property
    def a(self):
        ran.append("property")


@dataclass
class PostInit:
    """A dataclass with a trap in ``__post_init__``."""

    a: int

    def __post_init__(self):
        ran.append("__post_init__")


class Abstract(abc.ABC):
    """An abstract class, which cannot be instantiated."""

    @abc.abstractmethod
    def method(self):
        """To be defined."""


class Failure(Exception):
    """An exception."""


class Kind(enum.Enum):
    """An enum with a trap in ``_missing_``, which runs when an unknown value is looked up."""

    ONE = 1
    KEYED = Keyed()

    @classmethod
    def _missing_(cls, value):
        ran.append("_missing_")


class Bits(enum.Flag):
    """A flag enum with a trap in ``_missing_``."""

    A = 1
    B = 2

    @classmethod
    def _missing_(cls, value):
        ran.append("_missing_")
        return super()._missing_(value)


class Meta(type):
    """A metaclass with traps in ``__eq__`` and ``__hash__``."""

    def __eq__(cls, other):
        ran.append("Meta.__eq__")
        return True

    def __hash__(cls):
        ran.append("Meta.__hash__")
        return 1


class WithMeta(metaclass=Meta):
    """Has the metaclass `Meta`."""
