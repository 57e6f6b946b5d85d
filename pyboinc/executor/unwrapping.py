"""Finds the function itself in a partial object, a method or an object that is called."""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

_FUNCTIONS = FunctionType | BuiltinFunctionType | type | functools._lru_cache_wrapper  # type: ignore[type-arg]


def unwrap(
    function: Callable[..., Any],
) -> tuple[Callable[..., Any] | None, tuple[Any, ...], dict[str, Any]]:
    """Return the function itself, and the arguments and keywords that it always gets.

    For a ``functools.partial`` that is the function inside.  For a method such as ``line.at`` it is
    that of the class, and ``line`` is the first argument.  Packages such as scipy wrap an object
    around a function: then the function is None, and the object is the first argument.
    """
    arguments: tuple[Any, ...] = ()
    keywords: dict[str, Any] = {}
    while type(function) is functools.partial:
        arguments = (*function.args, *arguments)
        keywords = {**function.keywords, **keywords}
        function = function.func
    owner = getattr(function, "__self__", None)
    if isinstance(function, MethodType):
        return function.__func__, (owner, *arguments), keywords
    is_of_object = not isinstance(owner, ModuleType | type | None)
    if isinstance(function, BuiltinFunctionType) and is_of_object:
        return getattr(type(owner), function.__name__), (owner, *arguments), keywords
    if isinstance(function, _FUNCTIONS):
        return function, arguments, keywords
    return None, (_without_wrapper_attributes(function), *arguments), keywords


def _without_wrapper_attributes(function: Any) -> Any:
    """Return an object that wraps a function without the attributes of ``update_wrapper``.

    They would make it look like the function.
    """
    attributes = {*functools.WRAPPER_ASSIGNMENTS, "__wrapped__"}
    if attributes.isdisjoint(getattr(function, "__dict__", ())):
        return function
    function = copy.copy(function)
    for name in attributes:
        vars(function).pop(name, None)
    return function
