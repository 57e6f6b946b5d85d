"""Classes that are listed in ``trusted_setstate``, so the codec may run some of their code.

The codec normally rejects a class that has a ``__setstate__`` or a ``__del__``.
"""

from __future__ import annotations

import math


class Trusted:
    """Has a ``__setstate__`` that records its call, and sets an attribute that cannot be sent."""

    def __init__(self, value):
        self.value = value
        self.restored = False

    def __getstate__(self):
        return [self.value]

    def __setstate__(self, state):
        (self.value,) = state
        if self.value is None:
            raise ValueError("nothing to restore")
        self.restored = True
        self.functions = math


class Closing:
    """Has a ``__del__``."""

    def __del__(self):
        pass


class Typed:
    """Is trusted, but has slots and no ``__setstate__``, so its attributes are checked as usual."""

    __slots__ = ("dtype",)

    def __init__(self, dtype):
        self.dtype = dtype


trusted_setstate = (Trusted, Closing, Typed)
