"""The source of a module with a decorator, a constant and a sentinel, for scripts to import."""

from __future__ import annotations

UNITS = """
import functools

SCALE = 1000
METRIC = object()

def in_millimetres(function):
    @functools.wraps(function)
    def wrapper(x):
        return SCALE * function(x)
    return wrapper
"""
