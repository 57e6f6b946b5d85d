"""Finds the plain arguments that all calls of a function share, such as a temporary folder's name.

A *plain* argument is a number, a string or the like.  If a constant one differs from run to run, no
cached result is ever reused, so the user is told which argument it is.  An argument that varies
from call to call is not reported, because a new value there is simply a new call.
"""

from __future__ import annotations

from typing import Any

from pyboinc.executor.program_calls import is_plain
from pyboinc.reuse.keys.hashing import digest, text_of

_MAX_TEXT_LENGTH = 4096
"""Longer texts are ignored, so that they are neither kept in memory nor compared in each call."""


def by_name(arguments: tuple[Any, ...], keywords: dict[str, Any]) -> dict[int | str, Any]:
    """Return a call's arguments by their positions, which count from 1, and their keywords."""
    return dict([*enumerate(arguments, 1), *keywords.items()])


def argument_label(name: int | str) -> str:
    return f"its argument {name}"


class ConstantArguments:
    """Tracks which plain arguments have been equal in all calls of one function so far.

    The program's thread updates it, and the master's thread may read it.
    """

    def __init__(self) -> None:
        self.first_hashes: dict[str, str] = {}
        """The hashes of the first call's plain arguments, by label; empty if it had only one."""
        self._values: dict[int | str, Any] = {}  # the constant ones, by position or keyword
        self._call_count = 0

    def observe(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> None:
        """Take note of one call, and forget the arguments in which it differs from the first."""
        if not self._call_count and len(arguments) + len(keywords) > 1:
            self._begin(by_name(arguments, keywords))
        for name, first in self._values.items():
            if isinstance(name, str):
                value = keywords.get(name)
            else:
                value = arguments[name - 1] if name <= len(arguments) else None
            if type(value) is not type(first) or value != first:
                # Make a new dictionary, since this loop is reading the old one.
                self._values = {key: kept for key, kept in self._values.items() if key != name}
        self._call_count += 1

    def _begin(self, arguments: dict[int | str, Any]) -> None:
        self._values = {name: value for name, value in arguments.items() if _is_small(value)}
        self.first_hashes = {
            argument_label(name): digest(text_of(value)).hex()
            for name, value in self._values.items()
        }

    def changed_since(self, earlier_hashes: dict[str, str]) -> list[str]:
        """Return the labels of the constant arguments whose hash differs from *earlier_hashes*."""
        labels = map(argument_label, self._values) if self._call_count > 1 else ()
        return [
            label
            for label in labels
            if label in earlier_hashes and earlier_hashes[label] != self.first_hashes[label]
        ]


def _is_small(value: Any) -> bool:
    is_long = isinstance(value, str | bytes) and len(value) > _MAX_TEXT_LENGTH
    return is_plain(value) and not is_long
