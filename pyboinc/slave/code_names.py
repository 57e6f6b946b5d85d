"""Finds the names in compiled code."""

from __future__ import annotations

from types import CodeType


def names_in(code: CodeType) -> set[str]:
    """Return the global, attribute and import names used by *code* and its nested functions."""
    names = set(code.co_names)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names |= names_in(constant)
    return names
