"""Finds words that differ between runs even without faults, such as times and random numbers.

Such words are masked before texts are compared, and are located by comparing two fault-free runs.
In standard output, a word is identified by its line number and position.  The lines of a file may
come in any order, so there a position applies to all lines of the same shape: if "took 3 s" becomes
"took 4 s", then "took 17 s" is masked to "took ... s" too, but "sum 17" is not.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Sequence
from itertools import count, zip_longest

MASK = "..."

Lines = Sequence[str]

_WORD_PATTERN = re.compile(r"[^\s,;|]+")


class VaryingWords:
    """The positions of the words that differ between two texts from fault-free runs.

    If *ordered*, a position applies to one line number; otherwise to all lines of the same pattern.
    """

    def __init__(self, fault_free: Lines, repeated: Lines, *, ordered: bool) -> None:
        self._ordered = ordered
        self._positions: set[tuple[Hashable, int]] = set()
        for number, (line, other) in enumerate(zip_longest(fault_free, repeated, fillvalue="")):
            pairs = zip_longest(_WORD_PATTERN.findall(line), _WORD_PATTERN.findall(other))
            varying = [index for index, (first, second) in enumerate(pairs) if first != second]
            if varying:
                for line_key in (self._line_key(number, line), self._line_key(number, other)):
                    self._positions.update((line_key, position) for position in varying)

    def _line_key(self, number: int, line: str) -> Hashable:
        return number if self._ordered else _row_pattern(line)

    def mask(self, lines: Lines) -> list[str]:
        """Return *lines* with the word at each varying position replaced by :data:`MASK`."""
        if not self._positions:
            return list(lines)
        return [
            self._mask_line(self._line_key(number, line), line) for number, line in enumerate(lines)
        ]

    def _mask_line(self, line_key: Hashable, line: str) -> str:
        positions = count()

        def mask_if_varying(word: re.Match[str]) -> str:
            is_varying = (line_key, next(positions)) in self._positions
            return MASK if is_varying else word.group()

        return _WORD_PATTERN.sub(mask_if_varying, line)


def _row_pattern(line: str) -> Hashable:
    """Return a key shared by the rows of a table: the line's words, with numbers replaced by 0."""
    words = _WORD_PATTERN.findall(line)
    return tuple(0 if any(map(str.isdigit, word)) else word for word in words)


def is_fully_masked(line: str) -> bool:
    return all(word == MASK for word in _WORD_PATTERN.findall(line))
