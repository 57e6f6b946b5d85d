"""Tests that any number which Python prints can be parsed.

The quick tests are in ``test_parsing.py``.
"""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from pyboinc.utils.parsing.quantities import parse_number


@given(st.floats(allow_nan=False))
def test_python_number_repr_round_trips(number: float) -> None:
    assert float(parse_number(repr(number)) or 0) == number
