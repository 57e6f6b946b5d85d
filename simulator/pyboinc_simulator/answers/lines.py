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

_WORD_PATTERN = re.compile(r"""[^\s,;|=:()\[\]{}<>"'/%]+""")
_VALUE_PATTERN = re.compile(r".*\d|[-+]?(nan|inf|infinity)$", re.IGNORECASE)
_ITEM_PATTERN = re.compile(r"(?:^|(?<=, )|(?<=\{))[^{},:]+: [^{}\[\],]+")
_FLOAT_PATTERN = re.compile(r"[-+]?(?:\d+\.\d+(?:e[-+]?\d+)?|\d+e[-+]?\d+)", re.IGNORECASE)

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


@dataclass
class LineDifference:
    """The result of :func:`compare_lines`: the lines that are ``missing`` and ``added``."""

    change: ChangeKind = ChangeKind.NONE
    missing: list[str] = field(default_factory=list)
    added: list[str] = field(default_factory=list)
    masked: str | None = None
    """An example of a line in which a difference was ignored, if there is one."""

    def note(self, change: ChangeKind, missing: Iterable[str], added: Iterable[str]) -> None:
        """Record lines that differ; only those of the most serious change are kept."""
        if change > self.change:
            self.change, self.missing, self.added = change, [], []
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
) -> LineDifference:
    """Compare two texts whose lines may come in any order.

    With *is_progress* they are reports on the way to the answer, such as the best result so far.
    These may differ, so the only change reported is that values were matched with other keys.
    """
    difference = LineDifference()
    if expected == actual:
        return difference
    old, new, others = _tables(expected), _tables(actual), list(map(_tables, repeats))
    # If words vary, as random names do, the actual text has lines that no other run has.
    words_vary = any(old.keys() - other.keys() and other.keys() - old.keys() for other in others)
    for shape in {**old, **new}:
        if old.get(shape) == new.get(shape):
            continue
        old_rows, new_rows = old.get(shape, []), new.get(shape, [])
        other_rows = [other.get(shape, []) for other in others]
        columns = _varying_columns(old_rows, other_rows)
        if columns is None or (words_vary and not old_rows):
            difference.masked = difference.masked or (old_rows or new_rows)[0].line
            continue
        if columns:
            old_rows, new_rows = _masked(old_rows, columns), _masked(new_rows, columns)
            difference.masked = difference.masked or old_rows[0].line
        if is_progress:
            _compare_progress(old_rows, new_rows, difference)
        elif shape != (None,) or any(rows != old.get(shape) for rows in other_rows):
            _compare_rows(old_rows, new_rows, difference)
        else:
            _compare_bare_values(old_rows, new_rows, difference)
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
    available, unmatched = _count(others), []
    for row in rows:
        available[row.values] -= 1
        if available[row.values] < 0:
            unmatched.append(row)
    return unmatched


def _lines(rows: Iterable[_Row]) -> list[str]:
    return [row.line for row in rows]


def _compare_rows(old: list[_Row], new: list[_Row], difference: LineDifference) -> None:
    missing, added = _unmatched(old, new), _unmatched(new, old)
    if not missing and not added:
        return
    change = _change_of_floats(missing, added)
    if change is ChangeKind.VALUE and (moved := _moved_columns(old, new)):
        # Numbered rows that each carry their own key, as in a table that pandas has saved.
        change = ChangeKind.POSITION if moved.are_numbered and moved.columns > 1 else change
    difference.note(change, _lines(missing), _lines(added))


def _compare_bare_values(old: list[_Row], new: list[_Row], difference: LineDifference) -> None:
    """Compare lines that have one value and no key, so that only their position identifies them."""
    if _count(old) != _count(new):
        _compare_rows(old, new, difference)
    elif moved := [(one, other) for one, other in zip(old, new, strict=True) if one != other]:
        difference.note(ChangeKind.POSITION, *map(_lines, zip(*moved, strict=True)))


def _compare_progress(old: list[_Row], new: list[_Row], difference: LineDifference) -> None:
    missing, added = _unmatched(old, new), _unmatched(new, old)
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


def _change_of_floats(missing: list[_Row], added: list[_Row]) -> ChangeKind:
    """Return how much the rows differ, if each missing one is paired with the nearest added one."""
    if len(missing) != len(added):
        return ChangeKind.VALUE
    pairs = zip(*(sorted(rows, key=_numeric_order) for rows in (missing, added)), strict=True)
    return max(
        _change_of_value(one, other)
        for old, new in pairs
        for one, other in zip(old.values, new.values, strict=True)
    )


def _numeric_order(row: _Row) -> list[tuple[str, float]]:
    return [_split_float(value) or (value, 0.0) for value in row.values]


def _split_float(word: str) -> tuple[str, float] | None:
    """Return the text around the float in *word*, such as a unit, and the float itself."""
    match = _FLOAT_PATTERN.search(word)
    return (word.replace(match[0], "#", 1), float(match[0])) if match else None


def _change_of_value(old: str, new: str) -> ChangeKind:
    if old == new:
        return ChangeKind.NONE
    one, other = _split_float(old), _split_float(new)
    if one is None or other is None or one[0] != other[0]:
        return ChangeKind.VALUE
    if math.isclose(one[1], other[1], rel_tol=LAST_DIGITS):
        return ChangeKind.NONE
    # A sum that should be 0 consists of nothing but rounding errors, so it has no relative error.
    are_residues = max(abs(one[1]), abs(other[1])) < LAST_DIGITS and max(map(len, (old, new))) > 17
    is_close = math.isclose(one[1], other[1], rel_tol=LOST_DIGITS)
    return ChangeKind.ROUNDING if is_close or are_residues else ChangeKind.VALUE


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
