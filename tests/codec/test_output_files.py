"""Tests the format of outputs that have files."""

from __future__ import annotations

import pytest
from hostile_outputs import MALFORMED, VALUE, output_with
from hypothesis import given
from hypothesis import strategies as st

from pyboinc import codec
from pyboinc.codec.output_files import header, split
from pyboinc.errors import RejectedResult

NO_CLASSES = codec.Registry({})


@pytest.mark.parametrize("case", MALFORMED)
def test_hostile_output_is_refused(case):
    data, reason = MALFORMED[case]
    with pytest.raises(RejectedResult, match=reason or None):
        codec.decode(data, NO_CLASSES)


@given(st.dictionaries(st.sampled_from(["a", "b/c", "b/d e", "größe.h5"]), st.binary()))
def test_files_come_back_unchanged(files):
    assert split(output_with(files)) == (VALUE, files)


def test_output_without_files_is_a_plain_pickle():
    assert split(VALUE) == (VALUE, {})


def test_header_keeps_a_name_with_accents():
    assert split(header(0, [("größe", 0, 0)])) == (b"", {"größe": b""})


@pytest.mark.parametrize(
    ("other", "is_same"),
    [
        ({"b": b"2", "a": b"1"}, True),
        ({"a": b"1", "b": b"3"}, False),
        ({"a": b"1", "c": b"2"}, False),
        ({"a": b"1"}, False),
    ],
)
def test_outputs_agree_only_with_the_same_files(other, is_same):
    first = output_with({"a": b"1", "b": b"2"})
    assert codec.same_value(first, output_with(other), NO_CLASSES) == is_same
