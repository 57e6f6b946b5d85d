"""Formats the summary that shows the user what is sent to volunteers for a function."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from textwrap import TextWrapper, shorten
from types import ModuleType
from typing import Any

from pyboinc.config.limits import format_size

_MAX_CHARACTERS_SHOWN = 30
_LINE_WIDTH = 110
_INDENT = 16

_NO_BREAK = "\0"
"""Temporarily replaces spaces at which a line must not be wrapped."""


def format_summary(headline: str, sections: Mapping[str, Iterable[str]]) -> str:
    """Return the *headline*, followed by the items of *sections* under their headings."""
    lines = [f"{headline}, where others can read it:"]
    wrapper = TextWrapper(_LINE_WIDTH, subsequent_indent=" " * _INDENT, break_on_hyphens=False)
    for title, items in sections.items():
        # A line may only end between two items.
        if text := ", ".join(item.replace(" ", _NO_BREAK) for item in items):
            wrapper.initial_indent = f"  {title}".ljust(_INDENT)
            lines += wrapper.wrap(text)
    return "\n".join(lines).replace(_NO_BREAK, " ")


def describe_files(contents: Mapping[str, bytes]) -> list[str]:
    """Return each file's name with its size."""
    return [f"{name} ({format_size(len(contents[name]))})" for name in sorted(contents)]


def describe_variables(values: Mapping[tuple[str, str], Any]) -> list[str]:
    """Return each variable's name, with its value or a short description."""
    descriptions = []
    for module, name in sorted(values):
        value = values[module, name]
        if isinstance(value, ModuleType) or getattr(value, "__name__", "") == name:
            continue  # code is listed with the files
        full_name = name if module == "__main__" else f"{module}.{name}"
        descriptions.append(full_name + _describe_value(value))
    return descriptions


def _describe_value(value: Any) -> str:
    """Return the text after a variable's name: the value if small, otherwise its type and size."""
    if isinstance(value, int) and abs(value) >= 10**_MAX_CHARACTERS_SHOWN:
        return f" (int, {value.bit_length():,} bits)"
    if value is None or isinstance(value, int | float | complex):
        return f" = {value!r}"
    if isinstance(value, str):
        is_short = len(value) <= _MAX_CHARACTERS_SHOWN
        return f" = {value!r}" if is_short else f" (text, {len(value):,} characters)"
    if hasattr(value, "columns") and hasattr(value, "index"):  # a table
        return f" ({len(value):,} rows: {_shorten(value.columns)})"
    shape = getattr(value, "shape", None)
    if isinstance(shape, tuple) and hasattr(value, "dtype"):  # an array
        dimensions = " x ".join(map(str, shape)) or "1"
        return f" ({dimensions} {value.dtype})"
    if isinstance(value, Mapping):
        return f" ({_shorten(value)})"
    if isinstance(value, Collection):
        return f" ({type(value).__name__}, {len(value):,} items)"
    if callable(value) or not getattr(value, "__dict__", None):
        return ""
    return f" ({type(value).__name__}: {_shorten(vars(value))})"


def _shorten(names: Iterable[Any]) -> str:
    return shorten(", ".join(map(str, names)), 60, placeholder=" ...") or "empty"
