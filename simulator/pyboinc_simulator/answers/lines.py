"""Compares two texts as sets of rows, leaving out what varies between runs without any fault.

Lines with the same words form a *table*: ``start 3 takes 7 steps`` and ``start 4 takes 2 steps``
are two of its rows, with two *columns*.  Any word that has a digit is a value in a column.

A *repeat* is the expected text from another fault-free run.  A column whose values differ in a
repeat holds a time, a host's name or a random number, and is masked.  So is a whole table whose
number of rows differs in a repeat.
"""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple

MASK = "..."

LAST_DIGITS = 1e-12
"""Two floats whose relative difference is at most this are the same."""

LOST_DIGITS = 1e-6
"""Up to this relative difference, two floats differ by rounding."""

_SMALL = 0.1

_RESIDUAL_RANGE = 1e-18, 1e-9
"""What rounding leaves of a sum of ordinary numbers that should be 0."""

_WORD_PATTERN = re.compile(r"""[^\s,;|=:()\[\]{}<>"'/%]+""")
_VALUE_PATTERN = re.compile(r".*\d|[-+]?(nan|inf|infinity)$", re.IGNORECASE)
_ITEM_PATTERN = re.compile(r"(?:^|(?<=, )|(?<=\{))[^{},:]+: [^{}\[\],]+")
_INTEGER_PATTERN = re.compile(r"[-+]?\d{1,300}")
_SCALE_TOLERANCE = 0.02  # a duration may be rounded
FLOAT_PATTERN = re.compile(r"[-+]?(?:\d+\.\d+(?:e[-+]?\d+)?|\d+e[-+]?\d+)", re.IGNORECASE)

Shape = tuple[str | None, ...]
"""The words of a line, with None for each value."""

Values = tuple[str, ...]


class ChangeKind(IntEnum):
    """How two results differ, from harmless to certain."""

    NONE = 0
    POSITION = 1
    """The same values in other places, which matters if their place says what they belong to."""
    ROUNDING = 2
    """Floats differ by more than their last digits, as sums do after cancellation."""
    LAYOUT = 3
    """The bytes of a file differ, and its format does not tell whether the data does."""
    LEFTOVER = 4
    """A restarted program has left more files, such as a backup, and the expected ones too."""
    VALUE = 5


class Tolerance(NamedTuple):
    """By how much the user lets numbers differ.  Near zero, *relative* counts as absolute."""

    relative: float = 0.0
    absolute: float = 0.0

    def allows(self, one: float, other: float, is_near_zero: bool) -> bool:
        absolute = max(self.absolute, self.relative if is_near_zero else 0.0)
        return math.isclose(one, other, rel_tol=self.relative, abs_tol=absolute)


@dataclass
class LineDifference:
    """The result of :func:`compare_lines`: the lines that are ``missing`` and ``added``."""

    change: ChangeKind = ChangeKind.NONE
    missing: list[str] = field(default_factory=list)
    added: list[str] = field(default_factory=list)
    masked: list[str] = field(default_factory=list)
    """One line of each table in which a difference was ignored."""

    def note(self, change: ChangeKind, missing: Iterable[str], added: Iterable[str]) -> None:
        """Record lines that differ; only those of the most serious change are kept."""
        if change > self.change:
            self.change = change
            self.missing = []
            self.added = []
        if change == self.change != ChangeKind.NONE:
            self.missing += missing
            self.added += added


class _Row(NamedTuple):
    values: Values
    line: str


def shape_of(line: str) -> Shape:
    words = _WORD_PATTERN.findall(line)
    return tuple(None if _VALUE_PATTERN.match(word) else word for word in words)


def words_of(line: str) -> list[str]:
    return _WORD_PATTERN.findall(line)


def compare_lines(
    expected: Sequence[str],
    actual: Sequence[str],
    repeats: Sequence[Sequence[str]] = (),
    *,
    is_progress: bool = False,
    tolerance: Tolerance | None = None,
    allows_residuals: bool = True,
) -> LineDifference:
    """Compare two texts whose lines may come in any order.

    With *is_progress* they are reports on the way to the answer, such as the best result so far.
    These may differ, so the only change reported is that values were matched with other keys.
    Unless it *allows_residuals*, 0 and 7e-12 differ in value rather than by rounding.
    """
    difference = LineDifference()
    if expected == actual:
        return difference
    old = _tables(expected)
    new = _tables(actual)
    others = list(map(_tables, repeats))
    numbers = _NumberRule(tolerance, allows_residuals)
    # If words vary, as random names do, the actual text has lines that no other run has.
    words_vary = any(old.keys() - other.keys() and other.keys() - old.keys() for other in others)
    for shape in {**old, **new}:
        if old.get(shape) == new.get(shape):
            continue
        old_rows = old.get(shape, [])
        new_rows = new.get(shape, [])
        other_rows = [other.get(shape, []) for other in others]
        columns = _varying_columns(old_rows, other_rows)
        if columns is None or (words_vary and not old_rows):
            difference.masked.append((old_rows or new_rows)[0].line)
            continue
        if columns and tolerance is not None:
            columns = _beyond_tolerance(columns, old_rows, other_rows, numbers)
        if columns:
            old_rows = _masked(old_rows, columns)
            new_rows = _masked(new_rows, columns)
            difference.masked.append(old_rows[0].line)
        if is_progress:
            _compare_progress(old_rows, new_rows, difference)
        elif shape != (None,) or any(rows != old.get(shape) for rows in other_rows):
            _compare_rows(old_rows, new_rows, difference, numbers)
        else:
            _compare_bare_values(old_rows, new_rows, difference, numbers)
    if difference.change is ChangeKind.VALUE and _have_same_words(difference):
        difference.change = ChangeKind.POSITION
    return difference


def _tables(lines: Iterable[str]) -> dict[Shape, list[_Row]]:
    tables: dict[Shape, list[_Row]] = defaultdict(list)
    for line in lines:
        if words := words_of(line):
            shape = tuple(None if _VALUE_PATTERN.match(word) else word for word in words)
            values = tuple(word for word, fixed in zip(words, shape, strict=True) if fixed is None)
            tables[shape].append(_Row(values, line))
    return dict(tables)


def _columns(rows: Sequence[_Row]) -> list[Values]:
    return list(zip(*(row.values for row in rows), strict=True))


def _count(rows: Iterable[_Row]) -> Counter[Values]:
    return Counter(row.values for row in rows)


def _varying_columns(rows: list[_Row], repeats: Sequence[list[_Row]]) -> set[int] | None:
    """Return the columns that differ in a repeat; None if the table varies as a whole."""
    varying: set[int] = set()
    for repeat in repeats:
        if len(repeat) != len(rows):
            return None
        pairs = enumerate(zip(_columns(rows), _columns(repeat), strict=True))
        varying |= {index for index, (old, new) in pairs if Counter(old) != Counter(new)}
    expected = _count(_masked(rows, varying))
    return varying if all(_count(_masked(one, varying)) == expected for one in repeats) else None


def _beyond_tolerance(
    columns: set[int], rows: list[_Row], repeats: Sequence[list[_Row]], numbers: _NumberRule
) -> set[int]:
    """Return those varying *columns* whose variation the tolerance does not cover."""
    for column in sorted(columns):
        others = columns - {column}
        expected = _masked(rows, others)
        if not any(numbers.change(expected, _masked(one, others)) for one in repeats):
            columns = others
    return columns


def _masked(rows: list[_Row], columns: set[int]) -> list[_Row]:
    return [_masked_row(row, columns) for row in rows] if columns else rows


def _masked_row(row: _Row, columns: set[int]) -> _Row:
    values = tuple(MASK if index in columns else value for index, value in enumerate(row.values))
    remaining = iter(values)

    def mask(word: re.Match[str]) -> str:
        return next(remaining) if _VALUE_PATTERN.match(word[0]) else word[0]

    return _Row(values, _WORD_PATTERN.sub(mask, row.line))


def _unmatched(rows: Sequence[_Row], others: Sequence[_Row]) -> list[_Row]:
    """Return those *rows* for which *others* have no equal row left."""
    available = _count(others)
    unmatched = []
    for row in rows:
        available[row.values] -= 1
        if available[row.values] < 0:
            unmatched.append(row)
    return unmatched


def _lines(rows: Iterable[_Row]) -> list[str]:
    return [row.line for row in rows]


def _compare_rows(
    old: list[_Row], new: list[_Row], difference: LineDifference, numbers: _NumberRule
) -> None:
    missing = _unmatched(old, new)
    added = _unmatched(new, old)
    if not missing and not added:
        return
    change = numbers.change(missing, added)
    if change is ChangeKind.VALUE and (moved := _moved_columns(old, new)):
        # Numbered rows that each carry their own key, as in a table that pandas has saved.
        change = ChangeKind.POSITION if moved.are_numbered and moved.columns > 1 else change
    difference.note(change, _lines(missing), _lines(added))


def _compare_bare_values(
    old: list[_Row], new: list[_Row], difference: LineDifference, numbers: _NumberRule
) -> None:
    """Compare lines that have one value and no key, so that only their position identifies them."""
    if _count(old) != _count(new):
        _compare_rows(old, new, difference, numbers)
    elif moved := [(one, other) for one, other in zip(old, new, strict=True) if one != other]:
        difference.note(ChangeKind.POSITION, *map(_lines, zip(*moved, strict=True)))


def _compare_progress(old: list[_Row], new: list[_Row], difference: LineDifference) -> None:
    missing = _unmatched(old, new)
    added = _unmatched(new, old)
    if missing and (moved := _moved_columns(old, new)) and not moved.are_numbered:
        difference.note(ChangeKind.POSITION, _lines(missing), _lines(added))


class _Moved(NamedTuple):
    columns: int
    are_numbered: bool
    """Whether one of the columns that stayed counts the rows, from 0 or 1."""


def _moved_columns(old: list[_Row], new: list[_Row]) -> _Moved | None:
    """Describe the difference if some columns stayed, and the others changed rows together."""
    if len(old) != len(new):
        return None
    pairs = list(zip(_columns(old), _columns(new), strict=True))
    moved = [pair for pair in pairs if pair[0] != pair[1]]
    if not moved:
        return None
    old_part, new_part = (Counter(zip(*part, strict=True)) for part in zip(*moved, strict=True))
    if old_part != new_part:
        return None
    counts = [tuple(map(str, range(first, first + len(old)))) for first in (0, 1)]
    return _Moved(len(moved), any(one == other and one in counts for one, other in pairs))


class _NumberRule(NamedTuple):
    """Decides how much numbers differ."""

    tolerance: Tolerance | None
    allows_residuals: bool

    def change(self, missing: list[_Row], added: list[_Row]) -> ChangeKind:
        """Return how much the rows differ, if each missing one is paired with the nearest added."""
        if len(missing) != len(added):
            return ChangeKind.VALUE
        pairs = zip(*(sorted(rows, key=_numeric_order) for rows in (missing, added)), strict=True)
        return max(
            self._change_of_value(one, other)
            for old, new in pairs
            for one, other in zip(old.values, new.values, strict=True)
        )

    def _change_of_value(self, old: str, new: str) -> ChangeKind:
        if old == new:
            return ChangeKind.NONE
        first = _split_number(old)
        second = _split_number(new)
        if first is None or second is None or first[0] != second[0]:
            return ChangeKind.VALUE
        one = first[1]
        other = second[1]
        are_residuals = self.allows_residuals and _are_residuals(one, other)
        is_near_zero = are_residuals or min(one, other) <= 0 <= max(one, other)
        if self.tolerance and self.tolerance.allows(one, other, is_near_zero):
            return ChangeKind.NONE
        if all(_INTEGER_PATTERN.fullmatch(word.removesuffix(".")) for word in (old, new)):
            return ChangeKind.VALUE
        if math.isclose(one, other, rel_tol=LAST_DIGITS):
            return ChangeKind.NONE
        # A sum that should be 0 consists of nothing but rounding errors, so it has no relative one.
        is_noise = max(abs(one), abs(other)) < LAST_DIGITS and max(len(old), len(new)) > 17
        is_close = math.isclose(one, other, rel_tol=LOST_DIGITS)
        return ChangeKind.ROUNDING if is_close or is_noise or are_residuals else ChangeKind.VALUE


def _are_residuals(one: float, other: float) -> bool:
    """Whether both may be a sum that should be 0: that is 0, or a few units of a last bit."""

    def is_few_bits(number: float) -> bool:
        units = math.frexp(abs(number))[0] * 16
        return math.isclose(units, round(units), rel_tol=0.005)

    smallest, largest = _RESIDUAL_RANGE
    is_tiny = smallest < max(abs(one), abs(other)) <= largest
    return is_tiny and (0 in (one, other) or (is_few_bits(one) and is_few_bits(other)))


def _numeric_order(row: _Row) -> list[tuple[str, float]]:
    return [_split_number(value) or (value, 0.0) for value in row.values]


def _split_number(word: str) -> tuple[str, float] | None:
    """Return the text around the number in *word*, such as a unit, and the number itself."""
    match = FLOAT_PATTERN.search(word) or _INTEGER_PATTERN.fullmatch(word.removesuffix("."))
    return (word.replace(match[0], "#", 1), float(match[0])) if match else None


def is_scaled(old: str, new: str, factor: float) -> bool:
    """Whether *new* differs from *old* only in numbers that are about *factor* times as large."""
    old_words = words_of(old)
    new_words = words_of(new)
    if len(old_words) != len(new_words):
        return False
    for one, other in zip(old_words, new_words, strict=True):
        if one == other:
            continue
        first = _split_number(one)
        second = _split_number(other)
        if first is None or second is None:
            return False
        if not math.isclose(first[1] * factor, second[1], rel_tol=_SCALE_TOLERANCE):
            return False
    return True


def is_small(difference: LineDifference) -> bool:
    """Whether floats differ so little that the user may want to tolerate it."""
    missing = difference.missing
    added = difference.added
    if difference.change is not ChangeKind.VALUE:
        return difference.change is ChangeKind.ROUNDING
    old, new = (sorted(FLOAT_PATTERN.findall("\n".join(lines))) for lines in (missing, added))
    return old != new and not compare_lines(missing, added, tolerance=Tolerance(_SMALL)).change


def _have_same_words(difference: LineDifference) -> bool:
    """Whether the lines differ only in the order of their words, as an unsorted list does."""
    missing, added = (
        Counter(map(_unordered, lines)) for lines in (difference.missing, difference.added)
    )
    return missing == added


def _unordered(line: str) -> tuple[str, ...]:
    """Return the sorted words of *line*.  A value in a dictionary stays with its key."""
    items = _ITEM_PATTERN.findall(line.partition("{")[2].rpartition("}")[0])
    return tuple(sorted([*words_of(line), *items]))
