"""The codec drops some details that ``pickle`` preserves; docs/data.md lists them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pandas as pd
import pytest

from pyboinc.codec import Registry, decode, encode

CASES = {
    "metadata": (np.ones(2, np.dtype("i1", metadata={"RED": 1})), lambda x: x.dtype.metadata),
    "read-only": (np.frombuffer(b"ab", "u1"), lambda x: x.flags.writeable),
    "fill value": (np.ma.array([1, "a"], object, fill_value="z"), lambda x: x.fill_value),
    "flags": (
        pd.Series([1]).set_flags(allows_duplicate_labels=False),
        lambda x: x.flags.allows_duplicate_labels,
    ),
    "freq": (pd.date_range("2020", periods=3, freq=pd.DateOffset(months=1)), lambda x: x.freq),
    "time zone": (pd.date_range("2020", periods=3, tz="dateutil/Asia/Tokyo"), lambda x: type(x.tz)),
}
"""By name: a value, and a function that returns the detail that is dropped from it."""


@pytest.mark.parametrize(("value", "detail_of"), CASES.values(), ids=CASES)
def test_documented_details_are_dropped_but_the_data_arrives(
    value: Any, detail_of: Callable[[Any], object]
) -> None:
    decoded = decode(encode(value, "the value", Registry({})), Registry({}))

    assert decoded.tolist() == value.tolist()
    assert detail_of(decoded) != detail_of(value)
