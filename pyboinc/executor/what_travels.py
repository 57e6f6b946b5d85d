"""Formats the summary that shows the user what is sent to volunteers for a function."""

from __future__ import annotations

import textwrap
from collections.abc import Collection, Iterable, Mapping, Sequence
from types import ModuleType
from typing import Any

from pyboinc.config.limit_message import size_text

_LINE_WIDTH = 110
_INDENT = 16
_NO_BREAK = "\0"
"""Temporarily replaces spaces at which a line must not be wrapped."""

_MAX_CHARACTERS_SHOWN = 30
"""The longest value that is shown in full."""


def summary(what: str, parts: Mapping[str, Iterable[str]]) -> str:
    """Return the headline *what*, followed by the items of *parts* under their headings."""
    lines = [f"{what}, where others can read it:"]
    for kind, items in parts.items():
        # A line may only end between two items.
        if text := ", ".join(item.replace(" ", _NO_BREAK) for item in items):
            heading, indent = f"  {kind}".ljust(_INDENT), " " * _INDENT
            lines += textwrap.wrap(
                text, _LINE_WIDTH, initial_indent=heading, subsequent_indent=indent
            )
    return "\n".join(lines).replace(_NO_BREAK, " ")


def files(contents: Mapping[str, bytes]) -> list[str]:
    """Return each file's name with its size."""
    return [f"{name} ({size_text(len(contents[name]))})" for name in sorted(contents)]


def variables(values: Mapping[tuple[str, str], Any]) -> list[str]:
    """Return each variable's name, with its value or a short description."""
    return [
        f"{name if module == '__main__' else f'{module}.{name}'}{_describe_value(value)}"
        for (module, name), value in sorted(values.items(), key=lambda item: item[0])
        if not isinstance(value, ModuleType) and getattr(value, "__name__", "") != name
    ]


def _describe_value(value: Any) -> str:
    """Return the text after a variable's name: the value if small, otherwise its type and size."""
    if value is None or isinstance(value, bool | int | float | complex):
        return f" = {value!r:.{_MAX_CHARACTERS_SHOWN}}"
    if isinstance(value, str):
        is_short = len(value) <= _MAX_CHARACTERS_SHOWN
        return f" = {value!r}" if is_short else f" (text, {len(value):,} letters)"
    if hasattr(value, "columns") and hasattr(value, "index"):  # a table
        return f" ({len(value):,} rows: {_shorten(value.columns)})"
    if isinstance(shape := getattr(value, "shape", None), tuple) and hasattr(value, "dtype"):
        return f" ({' x '.join(map(str, shape)) or 1} {value.dtype})"
    if isinstance(value, Mapping):
        return f" ({_shorten(value)})"
    if isinstance(value, Sequence | Collection):
        return f" ({type(value).__name__}, {len(value):,} items)"
    if callable(value) or not getattr(value, "__dict__", None):
        return ""
    return f" ({type(value).__name__}: {_shorten(vars(value))})"


def _shorten(names: Iterable[Any]) -> str:
    """Join *names* with commas, truncated to fit on a line."""
    return textwrap.shorten(", ".join(map(str, names)), 60, placeholder=" ...") or "empty"
