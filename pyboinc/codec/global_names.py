"""Resolves the ``module.name`` references in a pickle for the loader.

A class resolves to a *stand-in*, a `Constructor` or `Rebuilder` that validates its arguments, never
to the class.  A name may import one of `_PROVIDERS`, which build numpy and pandas values.
"""

from __future__ import annotations

import sys

from pyboinc.codec.class_checks import METHOD, VALUE_TYPES, ascii_text
from pyboinc.codec.load_context import LoadContext, Refusal
from pyboinc.codec.rebuilders import METHOD_REBUILDER, RefusingRebuilder

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any

KNOWN_GLOBALS: dict[tuple[str, str], Any] = {}
"""Names that resolve alike for every job.  A library's names are added on first use."""

_PROVIDERS = ("pyboinc.codec.arrays", "pyboinc.codec.tables", "pyboinc.codec.generators")


def find_global(context: LoadContext, module: Any, name: Any) -> Any:
    """Return the stand-in, registered function or constant for *module*.*name*."""
    if type(module) is not str or type(name) is not str:
        raise Refusal("a name that is not text")
    provider = None if (module, name) in KNOWN_GLOBALS else _find_provider(module)
    if provider is not None:
        __import__(provider)
        KNOWN_GLOBALS.update(sys.modules[provider].CONSTRUCTORS)
    known = KNOWN_GLOBALS.get((module, name))
    if known is not None:
        return known
    function = find_function(context, module, name)
    if function is not None:
        return function
    rebuilder = context.registry.rebuilder(module, name)
    if rebuilder is None:
        if module.partition(".")[0] == "pandas":
            raise Refusal(
                "what pickle writes of pandas is not read here: return it with "
                "pyboinc_return_output, or write the bytes of pyboinc.codec.encode"
            )
        raise Refusal(f"{ascii_text(module)}.{ascii_text(name)} is not a class of this job")
    if type(rebuilder) is not RefusingRebuilder:
        context.rebuilders[rebuilder.cls] = rebuilder
    return rebuilder


def _find_provider(module: str) -> str | None:
    """Return the codec module whose ``CONSTRUCTORS`` cover *module*, or None."""
    if module.partition(".")[0] == "numpy":
        return "pyboinc.codec.arrays"
    return module if module in _PROVIDERS else None


def find_function(context: LoadContext, module: str, name: str) -> Any:
    """Return the function registered as *module*.*name*, or None; allow its type in the value."""
    function = context.registry.functions.get((module, name))
    if function is not None:
        context.rebuilders[type(function)] = context.registry.by_class[type(function)]
    return function


def find_method(context: LoadContext, instance: Any, name: str) -> Any:
    """Return the bound method *name* of *instance*; `Refusal` unless its function is registered."""
    method = context.registry.bound_method(instance, name)
    if type(method) is METHOD:
        context.rebuilders[METHOD] = context.registry.by_class.get(METHOD, METHOD_REBUILDER)
        find_function(context, method.__module__, method.__qualname__)
    return method


def persistent_load(context: LoadContext, persistent_id: Any) -> Any:
    """Return the separately stored part of the value that *persistent_id* refers to."""
    if type(persistent_id) is not str:
        raise Refusal("a part whose name is not text")
    if persistent_id not in context.named_parts:
        context.named_parts[persistent_id] = part = context.registry.persistent_load(persistent_id)
        if type(part) not in VALUE_TYPES:
            context.remember_contents(part, ())  # its contents were checked when it was loaded
    return context.named_parts[persistent_id]
