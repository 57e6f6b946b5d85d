"""Strict equality of decoded values, for the tests of the codec."""

from __future__ import annotations

import pickle
from collections import deque
from typing import Any

import codec_types
import numpy as np
from codec_types import Plain

from pyboinc.codec import Registry, same_value


def strictly_equal(a: Any, b: Any) -> bool:
    """Return whether *a* and *b* are equal and have the same types, at every level of nesting."""
    if type(a) is not type(b):
        return False
    if isinstance(a, np.ndarray):
        same_kind = a.dtype == b.dtype and a.shape == b.shape
        if a.dtype.names is not None:  # compare by field, because padding bytes are undefined
            return same_kind and all(strictly_equal(a[name], b[name]) for name in a.dtype.names)
        same_order = a.flags.f_contiguous == b.flags.f_contiguous
        if a.dtype.hasobject:
            return (
                same_kind and same_order and strictly_equal(a.ravel().tolist(), b.ravel().tolist())
            )
        return same_kind and same_order and a.tobytes() == b.tobytes()
    if isinstance(a, dict):
        return len(a) == len(b) and all(key in b and strictly_equal(a[key], b[key]) for key in a)
    if isinstance(a, (list, tuple, deque)):
        return len(a) == len(b) and all(map(strictly_equal, a, b))
    if type(a) is Plain:
        return strictly_equal(vars(a), vars(b))
    return bool(a == b)


CLASSES = Registry.from_modules([codec_types])


def same(a: Any, b: Any) -> bool:
    """Return whether `same_value` considers *a* and *b* equal, in either order.

    They are pickled with different protocols, so the shortcut for identical bytes never applies.
    """
    first = same_value(pickle.dumps(a, 4), pickle.dumps(b, 5), CLASSES)
    assert same_value(pickle.dumps(b, 4), pickle.dumps(a, 5), CLASSES) == first
    return first
