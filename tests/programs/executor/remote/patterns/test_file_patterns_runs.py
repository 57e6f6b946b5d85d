"""Tests on generated names that a derived pattern covers each name that it was derived from.

The quick tests are in ``test_file_patterns.py``.
"""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from pyboinc.executor.remote.patterns.file_patterns import derive_patterns
from pyboinc.slave.calls.files.output_patterns import covers

PARTS = st.text("ab1.-[*", min_size=1, max_size=4).filter(lambda part: part not in (".", ".."))
NAMES = st.lists(PARTS, min_size=1, max_size=3).map("/".join)


@given(st.lists(st.sets(NAMES, max_size=3), max_size=3))
def test_patterns_cover_each_name_that_they_were_derived_from(calls):
    patterns = derive_patterns(calls)
    for name in set().union(*calls):
        assert any(covers(pattern, name) for pattern in patterns)
