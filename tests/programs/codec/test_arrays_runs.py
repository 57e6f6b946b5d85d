"""Structured arrays with generated dtypes round-trip.

The quick tests are in ``test_arrays.py``.
"""

from __future__ import annotations

import pickle
from typing import Any

import numpy as np
from codec_equality import strictly_equal
from codec_strategies import fields, structured_dtype
from codec_watch import CLASSES
from hypothesis import given, settings
from hypothesis import strategies as st

from pyboinc import close_to
from pyboinc.codec import decode, encode, same_value


@settings(max_examples=60, deadline=None)
@given(fields, st.sampled_from([(3,), (1, 2), ()]), st.booleans(), st.integers(0, 1))
def test_structured_arrays_round_trip(parts: Any, shape: Any, align: bool, byte: int) -> None:
    dtype = structured_dtype(parts, align)
    if not dtype.itemsize:
        return
    array = np.full(dtype.itemsize * int(np.prod(shape)), byte, "u1").view(dtype).reshape(shape)
    decoded = decode(encode(array), CLASSES)

    assert strictly_equal(array, decoded) and decoded.dtype.isalignedstruct == dtype.isalignedstruct
    assert same_value(pickle.dumps(array, 4), pickle.dumps(array, 5), CLASSES)
    assert close_to()([array], [decoded])
    row = array.ravel()[0]
    assert strictly_equal(np.array(row), np.array(decode(encode(row), CLASSES)))
