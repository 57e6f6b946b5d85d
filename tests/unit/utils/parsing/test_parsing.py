"""Tests of parsing hand-typed input: numbers, units, encodings and misspelt names.

Input must be read as the user meant it, or else rejected.  It must never become a different number.
"""

from __future__ import annotations

import math
from pathlib import Path

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.utils.parsing import quantities
from pyboinc.utils.parsing.quantities import Units, parse_number
from pyboinc.utils.parsing.spelling import find_misspelt, nearest
from pyboinc.utils.parsing.text_files import read_text


@pytest.mark.parametrize(
    ("text", "number"),
    [
        (" 5 ", 5),
        ("1e3", 1000),
        ("64e6", 64_000_000),
        ("1_000", 1000),
        ("1 000", 1000),
        ("1'000", 1000),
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
        ("-5", -5),
        ("+5", 5),
        ("\uff11\uff10", 10),
        ("9223372036854775807", 2**63 - 1),
        ("2.000e3", 2000),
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
        "\u22125",
        '"7"',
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


def test_byte_order_mark_and_line_ends_do_not_change_text(tmp_path: Path) -> None:
    (tmp_path / "a.txt").write_bytes("a\r\ncaf\xe9\rb\n".encode("utf-8-sig"))

    assert read_text(tmp_path / "a.txt") == "a\ncaf\xe9\nb\n"


@pytest.mark.parametrize(("encoding", "line"), [("cp1252", 2), ("utf-16", 1)])
def test_text_in_another_encoding_is_rejected(tmp_path: Path, encoding: str, line: int) -> None:
    (tmp_path / "a.txt").write_text("a\ncaf\xe9\n", encoding)

    with pytest.raises(ConfigurationError, match=f"a.txt, line {line}: it is not in UTF-8; save"):
        read_text(tmp_path / "a.txt")


def test_only_close_misspellings_get_suggestion() -> None:
    assert find_misspelt("SEED", ["speed", "seed"]) == "seed"
    assert find_misspelt("s", ["seed"]) is None
    assert find_misspelt("feed", ["seed"]) is None
    assert find_misspelt("seed", []) is None
    assert nearest("RUN", ["run", "rerun"]) == "run"
