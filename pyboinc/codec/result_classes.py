"""Finds the *result classes* of numpy, scipy and `statistics` for the pickle loader.

These are the plain record types that library functions return, such as scipy's ``OptimizeResult``.
A job may return one without registering it.  Volunteers may have another version of the library,
in which the class is defined in another module, so a class is searched for in its whole package.
"""

from __future__ import annotations

import sys

from pyboinc.codec.class_checks import RESULT_SUFFIXES, is_result_class, result_package
from pyboinc.codec.load_context import NotInstalled, Refusal, safe_text
from pyboinc.codec.rebuilders import Rebuilder, RefusingRebuilder
from pyboinc.codec.registry import rebuilder_for

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any

_rebuilders: dict[tuple[str, str], Rebuilder] = {}
"""A cache of the rebuilders of result classes, by (module or package, class name)."""


def result_rebuilder(module: str, name: str) -> Rebuilder | None:
    """Return the rebuilder for *module*.*name*; None if that is not a result class."""
    package = result_package(module)
    if package is None:
        return None
    library = package.partition(".")[0]
    try:
        __import__(package)
    except ImportError:
        value_text = f"a result of {library}"
        raise NotInstalled(library, value_text, "tuple(value) or dict(value)") from None
    # Classes move between modules from version to version.  A module that lacks the class is not
    # used as a cache key, because an attacker could invent any number of module names.
    module_to_search = module if name in _names_in_module(module) else package
    cache_key = module_to_search, name
    rebuilder = _rebuilders.get(cache_key) or _search_package(package, module_to_search, name)
    if rebuilder is not None:
        _rebuilders[cache_key] = rebuilder
    elif module_to_search == package and name.endswith(RESULT_SUFFIXES):
        version = getattr(sys.modules[library], "__version__", "")
        raise Refusal(
            f"{safe_text(module)}.{safe_text(name)} does not exist in {library} {version}, "
            "which is installed here; send tuple(value)"
        )
    return rebuilder


def _search_package(package: str, module: str, name: str) -> Rebuilder | None:
    """Search *module*, then the other loaded modules of *package*, for the result class *name*."""
    others = [other for other in list(sys.modules) if result_package(other) == package]
    for candidate in (module, *others):
        cls = _names_in_module(candidate).get(name)
        if isinstance(cls, type) and is_result_class(cls):
            rebuilder = rebuilder_for(cls)
            if type(rebuilder) is not RefusingRebuilder:
                return rebuilder
    return None


def _names_in_module(module: str) -> dict[str, Any]:
    return getattr(sys.modules.get(module), "__dict__", {})
