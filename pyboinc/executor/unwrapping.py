"""Splits a partial, a bound method or a callable object into a function and fixed arguments."""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

_CACHED_FUNCTION_TYPE = type(functools.cache(print))
_FUNCTION_TYPES = FunctionType, BuiltinFunctionType, type, _CACHED_FUNCTION_TYPE

SplitCallable = tuple[Callable[..., Any] | None, tuple[Any, ...], dict[str, Any]]


def split_callable(function: Callable[..., Any]) -> SplitCallable:
    """Return the underlying function, and the arguments and keywords bound to it.

    A ``functools.partial`` yields the function inside.  A bound method such as ``line.at`` yields
    the class's function, with ``line`` as the first argument.  A callable object, such as SciPy's
    wrappers, yields None, with the object as the first argument.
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
    is_bound_to_instance = not isinstance(owner, ModuleType | type | None)
    if isinstance(function, BuiltinFunctionType) and is_bound_to_instance:
        return getattr(type(owner), function.__name__), (owner, *arguments), keywords
    if isinstance(function, _FUNCTION_TYPES):
        return function, arguments, keywords
    return None, (_without_wrapper_attributes(function), *arguments), keywords


def _without_wrapper_attributes(function: Any) -> Any:
    """Strip the attributes set by ``functools.update_wrapper`` from a copy of a callable object.

    With them, the wrapper would be sent under the name of the function that it wraps.
    """
    attributes = {*functools.WRAPPER_ASSIGNMENTS, "__wrapped__"}
    if attributes.isdisjoint(getattr(function, "__dict__", ())):
        return function
    function = copy.copy(function)
    for name in attributes:
        vars(function).pop(name, None)
    return function
