"""Finds the result classes of numpy, scipy and `statistics` for the pickle loader."""

from __future__ import annotations

import sys

from pyboinc.codec.class_checks import ascii_text
from pyboinc.codec.load_context import NotInstalled, Refusal
from pyboinc.codec.rebuilders import Rebuilder, RefusingRebuilder
from pyboinc.codec.registry import _RESULT_SUFFIXES, _result_package, is_result_class, rebuilder_for

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any

_RESULT_SHAPES: dict[tuple[str, str], Rebuilder] = {}
"""A cache of the shapes of result classes, by (module or package, class name)."""


def result_rebuilder(module: str, name: str) -> Rebuilder | None:
    """Return the shape of the result class *module*.*name*; None if it is not a result class.

    The name may come from a different version of the package than the installed one.
    """
    package = _result_package(module)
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
    rebuilder = _RESULT_SHAPES.get(cache_key) or _find_result_shape(package, module_to_search, name)
    if rebuilder is not None:
        _RESULT_SHAPES[cache_key] = rebuilder
    elif module_to_search == package and name.endswith(_RESULT_SUFFIXES):
        version = getattr(sys.modules[library], "__version__", "")
        raise Refusal(
            f"{ascii_text(module)}.{ascii_text(name)} is of another version of {library} "
            f"than {version}, which is here; send tuple(value)"
        )
    return rebuilder


def _find_result_shape(package: str, module: str, name: str) -> Rebuilder | None:
    """Search *module*, then the other loaded modules of *package*, for the result class *name*."""
    others = [other for other in list(sys.modules) if _result_package(other) == package]
    for candidate in (module, *others):
        cls = _names_in_module(candidate).get(name)
        if isinstance(cls, type) and is_result_class(cls):
            rebuilder = rebuilder_for(cls)
            if type(rebuilder) is not RefusingRebuilder:
                return rebuilder
    return None


def _names_in_module(module: str) -> dict[str, Any]:
    return getattr(sys.modules.get(module), "__dict__", {})
