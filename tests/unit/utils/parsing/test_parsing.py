"""Tests of parsing hand-typed input: numbers, units, quotes, encodings and misspelt names.

Input must be read as the user meant it, or else rejected.  It must never become a different number.
"""

from __future__ import annotations

import math
from pathlib import Path

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.utils.parsing import quantities
from pyboinc.utils.parsing.characters import unquoted
from pyboinc.utils.parsing.quantities import Units, parse_number
from pyboinc.utils.parsing.spelling import find_misspelt, nearest
from pyboinc.utils.parsing.text_files import decode_text

PATH = Path("a.txt")


@pytest.mark.parametrize(
    ("text", "number"),
    [
        (" 5 ", 5),
        ("1e3", 1000),
        ("64e6", 64_000_000),
        ("1_000", 1000),
        ("1 000", 1000),
        ("1\u00a0000\u202f000", 1_000_000),
        ("1'000", 1000),
        ("1\u2019000,5", 1000.5),
        ("1.000.000", 1_000_000),
        ("1,000,000", 1_000_000),
        ("1.234,5", 1234.5),
        ("1,234.5", 1234.5),
        ("1,234.567", 1234.567),
        ("0,3", 0.3),
        (",5", 0.5),
        ("0,125", 0.125),
        ("0.125", 0.125),
        ("1000.125", 1000.125),
        ("1.1250", 1.125),
        ("\u22125", -5),
        ("+5", 5),
        ("\uff11\uff10", 10),
        ("\u0663\u066b\u0665", 3.5),
        ("9223372036854775807", 2**63 - 1),
        ("2.000e3", 2000),
        ('"7"', 7),
        ("5k", 5000),
    ],
)
def test_common_number_formats_are_parsed(text: str, number: float) -> None:
    """``whole=True`` only makes a form like 1.000 ambiguous; it does not rule out fractions."""
    assert parse_number(text, whole=True) == number


@pytest.mark.parametrize(
    "text",
    [
        "",
        " ",
        "x",
        "1 5",
        "5,",
        "1,00,000",
        "1..5",
        "1e",
        "5 apples",
        "0x10",
        "1-2",
        "2\u00b2",
        "nan",
    ],
)
def test_invalid_number_returns_none(text: str) -> None:
    assert parse_number(text) is None


def test_infinity_is_parsed_but_huge_numbers_are_not() -> None:
    assert parse_number("inf") == math.inf
    assert parse_number("9" * 5_000) is None
    assert parse_number("1e999999") is None


@pytest.mark.parametrize(
    ("text", "whole", "message"),
    [
        ("1.000", True, "can be 1 or 1000"),
        ("12.345", True, "can be 12.345 or 12345"),
        ("1,000", False, "can be 1 or 1000"),
        ("1,050", False, "can be 1.05 or 1050"),
        ("1,500 GB", True, "can be 1.5 or 1500"),
    ],
)
def test_ambiguous_separator_is_rejected(text: str, whole: bool, message: str) -> None:
    """Depending on the locale, a point or comma before three digits marks decimals or thousands."""
    with pytest.raises(ValueError, match=message):
        parse_number(text, quantities.BYTES, whole=whole)


def test_point_is_decimal_where_fractions_are_allowed() -> None:
    assert parse_number("1.125") == 1.125


@pytest.mark.parametrize(
    ("text", "units", "number"),
    [
        ("4GB", quantities.BYTES, 4e9),
        ("2.3 gb", quantities.BYTES, 2_300_000_000),
        ("1GiB", quantities.BYTES, 2**30),
        ("512Mi", quantities.BYTES, 2**29),
        ("500 Mo", quantities.BYTES, 5e8),
        ("100 bytes", quantities.BYTES, 100),
        ("3d", quantities.SECONDS, 259_200),
        ("1h30m", quantities.SECONDS, 5_400),
        ("1 day 12 hours", quantities.SECONDS, 129_600),
        ("250ms", quantities.SECONDS, 0.25),
        ("36 h", quantities.DAYS, 1.5),
        ("2 weeks", quantities.DAYS, 14),
        ("90min", quantities.HOURS, 1.5),
        ("20%", quantities.PERCENT, 0.2),
        ("57\u00a0%", quantities.PERCENT, 0.57),
        ("0,5 %", quantities.PERCENT, 0.005),
        ("3.6 TFLOP", quantities.OPERATIONS, 3.6e12),
        ("8 Mbit/s", quantities.BYTES_PER_SECOND, 1e6),
        ("2MB/s", quantities.BYTES_PER_SECOND, 2e6),
    ],
)
def test_units_are_exact(text: str, units: Units, number: float) -> None:
    assert parse_number(text, units) == number


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('"7"', "7"),
        ("\u201c7\u201d", "7"),
        (" '7' ", "7"),
        ('"a","b"', '"a","b"'),
        ('"', '"'),
        ("it's", "it's"),
    ],
)
def test_surrounding_quotes_are_stripped(text: str, expected: str) -> None:
    assert unquoted(text) == expected


def test_non_utf8_text_falls_back_to_latin1_or_is_rejected() -> None:
    data = b"a\n caf\xe9\n"

    assert decode_text(data, PATH, or_latin1=True) == "a\n caf\xe9\n"
    with pytest.raises(ConfigurationError, match=r"a\.txt, line 2: 'café' is not in UTF-8; save"):
        decode_text(data, PATH)
    # The line of a file with secrets is not quoted.
    with pytest.raises(ConfigurationError, match=r"a\.txt, line 2: it is not in UTF-8"):
        decode_text(data, PATH, secret=True)


def test_only_close_misspellings_get_suggestion() -> None:
    assert find_misspelt("SEED", ["speed", "seed"]) == "seed"
    assert find_misspelt("s", ["seed"]) is None
    assert find_misspelt("feed", ["seed"]) is None
    assert find_misspelt("seed", []) is None
    assert nearest("RUN", ["run", "rerun"]) == "run"
