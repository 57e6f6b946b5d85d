"""Classes that a user might write, but whose instances the codec cannot send.

Rebuilding most of them would run their own code.  The tests check that the codec rejects each one
with a specific reason.
"""

from __future__ import annotations

import collections
import dataclasses
import enum


class Hashed:
    """Defines ``__hash__`` and ``__eq__``, so it cannot be a dictionary key."""

    def __init__(self, value):
        self.value = value

    def __eq__(self, other):
        return self.value == other.value

    def __hash__(self):
        return hash(self.value)


class New:
    """Defines ``__new__``."""

    def __new__(cls):
        return super().__new__(cls)


class Setstate:
    """Defines ``__setstate__``."""

    def __getstate__(self):
        return {"a": 1}

    def __setstate__(self, state):
        raise AssertionError("this must not run")


class Del:
    """Defines ``__del__``."""

    def __init__(self):
        self.value = 1

    def __del__(self):
        pass


class Reduce:
    """Has a ``__reduce__`` that names an arbitrary function."""

    def __reduce__(self):
        return print, ("this must not run",)


class Bare:
    """Is pickled as a reference to the global variable ``thing``."""

    def __reduce__(self):
        return "thing"


thing = Bare()


class Keywords:
    """Has a ``__new__`` that needs keyword arguments."""

    def __new__(cls, *, k):
        return super().__new__(cls)

    def __init__(self, *, k):
        self.k = k

    def __getnewargs_ex__(self):
        return (), {"k": self.k}


class Broken:
    """Raises an exception in ``__getstate__``."""

    def __getstate__(self):
        return 1 // 0


class Getattribute:
    """Defines ``__getattribute__``."""

    def __getattribute__(self, name):
        return super().__getattribute__(name)


class Dict:
    """Replaces ``__dict__`` with a property."""

    @property
    def __dict__(self):
        return {}


class _Equal(type):
    def __eq__(cls, other):
        return cls is other

    def __hash__(cls):
        return 1


class Meta(metaclass=_Equal):
    """Has a metaclass that defines ``__hash__`` and ``__eq__``."""


class Mine(Exception):
    """A user-defined exception."""


class Ordered(collections.OrderedDict):
    """A subclass of OrderedDict, which pickle rebuilds by calling the class."""


# A class whose name differs from that of the variable, so that pickle cannot find it.
alias = collections.namedtuple("Other", "x")


class Attributes:
    """An ordinary class, to which tests add attributes with invalid names."""


def attributes(**values):
    """Return an `Attributes` object whose ``__dict__`` holds *values*."""
    instance = Attributes()
    vars(instance).update(values)
    return instance


class Raises:
    """Raises the given *error* when it is pickled."""

    def __init__(self, error):
        self.error = error

    def __getstate__(self):
        raise self.error


@dataclasses.dataclass(frozen=True)
class _Decorated:
    x: int


class Undecorated(_Decorated):
    """Inherits the ``__hash__`` of a dataclass, but is not decorated as one itself."""


class Resists:
    """Raises an exception even in ``isinstance``, because ``__class__`` is a failing property."""

    @property
    def __class__(self):
        return 1 // 0

    def __reduce_ex__(self, protocol):
        return 1 // 0


class Odd(enum.Enum):
    """An enum with values that are unhashable, cannot be sent, or are unequal to themselves."""

    EVEN = 2
    TEXT = "two"
    ODD = ([1],)
    MODULE = dataclasses
    NOWHERE = float("nan")


@dataclasses.dataclass(frozen=True)
class HashedByHand:
    """A dataclass with a hand-written ``__hash__``."""

    x: int

    def __hash__(self):
        return 1
