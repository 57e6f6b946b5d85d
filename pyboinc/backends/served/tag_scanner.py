"""Reads values from the untrusted, XML-like text that BOINC clients send.

The text is not XML, because clients embed other texts in it without escaping them.  So instead of
parsing it, these functions scan for the few elements that matter, in linear time for any input.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence


def elements(text: str, names: Sequence[str], start: int = 0) -> Iterator[tuple[str, str]]:
    """Yield the name and the content of each element that has one of the *names*.

    Elements inside a yielded one are skipped, as are unclosed ones.  Once a name is found unclosed,
    its closing tag is not searched for again, which would take quadratic time.
    """
    tags = re.compile(f"<({'|'.join(names)})>")
    unclosed: set[str] = set()
    position = start
    while tag := tags.search(text, position):
        name = tag.group(1)
        closing = f"</{name}>"
        end = -1 if name in unclosed else text.find(closing, tag.end())
        if end < 0:
            unclosed.add(name)
            position = tag.end()
            continue
        yield name, text[tag.end() : end]
        position = end + len(closing)


def first_contents(text: str, names: Sequence[str]) -> dict[str, str]:
    """Return the content of the first element of each name in *names*."""
    contents: dict[str, str] = {}
    for name, content in elements(text, names):
        contents.setdefault(name, content)
    return contents


def clean_line(text: str | None, max_length: int = 256) -> str:
    """Return *text* as one printable line of at most *max_length* characters."""
    short = (text or "").strip()[:max_length]
    return short if short.isprintable() else "".join(filter(str.isprintable, short))


def to_number(text: str | None, default: float) -> float:
    """Parse *text* as a finite number; return *default* if that fails."""
    if text is None or len(text) > 64:
        return default
    try:
        value = float(text)
    except ValueError:
        return default
    return value if math.isfinite(value) else default


def to_integer(text: str | None, default: int = 0) -> int:
    """Parse *text* as an integer that a database can hold; return *default* if that fails."""
    value = to_number(text, default)
    return int(value) if abs(value) < 2**53 else default
