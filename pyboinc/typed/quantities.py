"""Parses numbers as people type them: 64e6, 4GB, 3 days, 20%, 0,3 or 1 000.

The decimal separator is a point or a comma.  Spaces, apostrophes and the other separator may group
thousands.  ``1,000`` means a thousand to some people and one to others, so it is rejected as
ambiguous.  ``1.000`` is also rejected where a whole number is expected; elsewhere it means 1.0.
"""

from __future__ import annotations

import math
import re
import sys
from collections.abc import Mapping
from numbers import Integral, Real
from typing import NamedTuple

from pyboinc.typed.characters import plain_characters, unquoted

Units = Mapping[str, tuple[int, int]]
"""Maps each lower-case unit name to its conversion factor, as (numerator, denominator)."""

_PREFIXES = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4, "p": 5}
"""Each prefix of a unit, and the power of 1000 or 1024 that it means."""

_UNITS_OF_TIME = {
    (1, 1_000_000): "us \u00b5s \u03bcs",
    (1, 1_000): "ms",
    (1, 1): "s sec secs second seconds",
    (60, 1): "m min mins minute minutes",
    (3_600, 1): "h hr hrs hour hours",
    (86_400, 1): "d day days",
    (604_800, 1): "w week weeks",
}


def _with_prefixes(*names: str) -> dict[str, tuple[int, int]]:
    return {
        prefix + name: (1000**power, 1)
        for prefix, power in _PREFIXES.items()
        for name in names
        if prefix + name
    }


def _time_units(base: int) -> Units:
    """Return the units of time for a value that is counted in units of *base* seconds."""
    return {
        name: (numerator, denominator * base)
        for (numerator, denominator), names in _UNITS_OF_TIME.items()
        for name in names.split()
    }


COUNT: Units = _with_prefixes("")
OPERATIONS: Units = _with_prefixes("", "flop", "flops")
BYTES: Units = {
    **_with_prefixes("", "b", "byte", "bytes", "o"),  # o: octets, in French
    **{
        f"{prefix}i{ending}": (1024**power, 1)
        for prefix, power in _PREFIXES.items()
        for ending in ("", "b")
        if prefix
    },
}
BYTES_PER_SECOND: Units = {
    **{f"{name}/s": factor for name, factor in BYTES.items()},
    **{name: (factor, 8) for name, (factor, _) in _with_prefixes("bit/s", "bits/s", "bps").items()},
}
SECONDS, MINUTES, HOURS, DAYS = map(_time_units, (1, 60, 3_600, 86_400))
SHARE: Units = {"%": (1, 100), "percent": (1, 100)}

_QUANTITY_PATTERN = re.compile(
    r"\s*(?P<digits>\d[\d _'.,]*|[.,]\d[\d_]*)"
    r"(?:e(?P<exponent>[+-]?\d{1,4}))?\s*(?P<unit>[^\W\d_]+(?:/s)?|%|)\s*",
    re.IGNORECASE,
)
_PLAIN_DIGITS_PATTERN = re.compile(r"\d*|\d+(?:_\d+)+")  # 1000, 1_000
_GROUPED_DIGITS_PATTERN = re.compile(r"\d{1,3}(?:([ '.,])\d{3})(?:\1\d{3})*")  # 1 000 000, 1'000
_INFINITY_PATTERN = re.compile(r"[+-]?inf(?:inity)?", re.IGNORECASE)
_MAX_CHARACTERS = 1_000
"""Longer input is rejected without being parsed."""


class WrittenFloat(float):
    """A float from a TOML file that keeps its original spelling in ``text``."""

    def __new__(cls, text: str) -> WrittenFloat:
        """Parse *text* as a float."""
        number = super().__new__(cls, text)
        number.text = text
        return number

    text: str


class _Decimal(NamedTuple):
    """An exact decimal number, whose value is ``digits / 10**decimals``."""

    digits: int
    decimals: int


def parse_number(value: object, units: Units = COUNT, *, whole: bool = False) -> float | None:
    """Parse *value*, a number or a string, and return None if it is not a valid number.

    Whole numbers are returned as exact ints.  True, False and NaN are not valid.  Set *whole* where
    fractions make no sense, so that ``1.000`` counts as ambiguous.  Ambiguous input raises
    ``ValueError`` with the second half of a sentence, which the caller completes.
    """
    if isinstance(value, str):
        return _parse_text(value, units, whole)
    if whole and isinstance(value, WrittenFloat):
        return _parse_text(value.text, units, whole)
    if isinstance(value, bool) or not isinstance(value, Real):
        return None
    if isinstance(value, Integral):
        return int(value)
    number = float(value)
    if math.isnan(number):
        return None
    return int(number) if number.is_integer() else number


def _parse_text(value: str, units: Units, whole: bool) -> float | None:
    """Parse a string as the sum of its parts; ``1h30m`` has two parts."""
    text = plain_characters(unquoted(value))
    if len(text) > _MAX_CHARACTERS:
        return None
    if _INFINITY_PATTERN.fullmatch(text):
        return float(text)
    sign = -1 if text.startswith("-") else 1
    if text.startswith(("+", "-")):
        text = text[1:]
    total: float = 0
    position = 0
    while True:
        part = _QUANTITY_PATTERN.match(text, position)
        if part is None or (position > 0 and not part["unit"]):
            return None
        number = _parse_part(part, units, whole)
        if number is None:
            return None
        total += number
        position = part.end()
        if position == len(text):
            return sign * total
        if not part["unit"]:  # a number without a unit must stand alone
            return None


def _parse_part(part: re.Match[str], units: Units, whole: bool) -> float | None:
    """Return the number that a match of ``_QUANTITY_PATTERN`` means; None for an unknown unit."""
    unit = part["unit"].lower()
    if unit and unit not in units:
        return None
    decimal = _parse_decimal(part["digits"].strip(), whole and not part["exponent"])
    if decimal is None:
        return None
    numerator, denominator = units[unit] if unit else (1, 1)
    power = int(part["exponent"] or 0) - decimal.decimals
    numerator *= decimal.digits * int(10 ** max(power, 0))
    denominator *= int(10 ** max(-power, 0))
    quotient, remainder = divmod(numerator, denominator)
    if quotient > sys.float_info.max:
        return None
    return numerator / denominator if remainder else quotient


def _parse_decimal(text: str, whole: bool) -> _Decimal | None:
    """Parse the decimal number in *text*, which has no sign, exponent or unit."""
    marks = [letter for letter in text if letter in ".,"]
    before, mark, after = text, "", ""
    if marks and marks.count(marks[-1]) == 1:  # a mark that repeats can only group thousands
        before, mark, after = text.rpartition(marks[-1])
    if not _PLAIN_DIGITS_PATTERN.fullmatch(after) or (mark == "," and not after):
        return None
    if _PLAIN_DIGITS_PATTERN.fullmatch(before):
        may_group_thousands = len(after) == 3 and len(before) <= 3 and before and int(before)
        if may_group_thousands and (whole or mark == ","):
            as_fraction = f"{int(before)}.{int(after):03}".rstrip("0").rstrip(".")
            raise ValueError(
                f"can be {as_fraction} or {int(before + after)}; write the one that is meant, "
                "without a mark between thousands"
            )
    elif not _GROUPED_DIGITS_PATTERN.fullmatch(before):
        return None
    decimals = re.sub(r"\D", "", after)
    return _Decimal(int(re.sub(r"\D", "", before) + decimals), len(decimals))
