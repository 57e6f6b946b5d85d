"""Tests the format of outputs that have files."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pools.hostile_outputs import MALFORMED, VALUE, output_with

from pyboinc import codec
from pyboinc.codec.output_files import header, split
from pyboinc.errors import RejectedResult
from pyboinc.shipping.validation.output_rules import OutputValidator, UserRules
from pyboinc.shipping.validation.user_classes import UserClasses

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


@pytest.mark.parametrize(
    "make_output",
    [
        lambda value, content: output_with({"a": content}, codec.encode(value)),
        lambda value, content: codec.encode(([value], {}, {0: [(0, "a", content)]})),
    ],
    ids=["slave", "pool"],
)
def test_own_compare_judges_values_but_not_files(tmp_path, make_output):
    rules = UserRules(compare=lambda first, second: True)
    validator = OutputValidator(UserClasses(tmp_path), 10_000, rules)
    assert validator.same(make_output(1, b"same"), make_output(2, b"same"))
    assert not validator.same(make_output(1, b"one"), make_output(1, b"other"))
