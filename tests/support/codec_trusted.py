"""Classes that a user trusts to fill themselves."""

from __future__ import annotations

import math


class Trusted:
    """It notes that its __setstate__ ran, and keeps what could not have been sent."""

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
    """It does something at its end."""

    def __del__(self):
        pass


class Typed:
    """It leaves its slots to Python."""

    __slots__ = ("dtype",)

    def __init__(self, dtype):
        self.dtype = dtype


trusted_setstate = (Trusted, Closing, Typed)
