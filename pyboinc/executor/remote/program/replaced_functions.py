"""Finds the functions that the program has replaced since their modules were imported.

A host imports the user's modules, and finds most functions by name.  If the program has given such
a name to another function, the host would silently run the original::

    if __name__ == "__main__":
        model = with_noise(model)
        physics.energy = fast_energy

To detect that, the trial imports the modules as a host would, and writes a *listing* with a short
description of each function, such as ``energy:12`` for its name and line.  A difference from the
running program is only a warning, because a wrapper such as a timer gives the same results.

Global numbers that only an argument's methods read are not sent, so they are compared in the same
way.

These changes are not noticed:

* Other values in a function's defaults or closure, and ``singledispatch`` registrations.
* Attributes of a wrapper, except numbers and strings on a wrapper that the user has written.
* A replaced property, static method, class method, method of a nested class, ``functools.cache`` or
  function of a package.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import FunctionType
from typing import Any

from pyboinc.codec.class_checks import imported_attribute
from pyboinc.reuse.keys.hashing import digest
from pyboinc.reuse.keys.object_keys import is_users_module
from pyboinc.reuse.keys.stand_ins import is_clock_reading
from pyboinc.utils.introspection.lazy_imports import is_lazy_import

_FILE_NAME = "imported_functions"
_NUMBER_PREFIX = "= "  # begins the description of a number, and never that of a function
_LAZY = "a lazy import"  # the description of a value that is not known yet

_MAX_WRAPPERS = 100
"""A limit that ends the search for wrapped functions if ``__wrapped__`` forms a cycle."""

DottedName = tuple[str, str]
"""The name of a module, and a name in it, such as ``fit`` or ``Model.scale``."""

ImportListing = dict[str, dict[str, str]]
"""For each of the user's modules and top-level classes, a description of each attribute."""


def write_import_listing(directory: str) -> ImportListing:
    """Write a listing of what the user's modules define to *directory*, and return it."""
    listing: ImportListing = {}
    for module_name, module in list(sys.modules.items()):
        if is_users_module(module_name):
            listing[module_name] = _describe_attributes(module)
            for name, value in list(vars(module).items()):
                if issubclass(type(value), type):
                    listing[f"{module_name}:{name}"] = _describe_attributes(value)
    Path(directory, _FILE_NAME).write_text(json.dumps(listing), "ascii")
    return listing


def add_lazy_imports(listing: ImportListing, directory: str) -> None:
    """Update the *listing* in *directory* with the lazy imports that have been resolved since.

    Resolving them all in advance would import modules that the calls never use.
    """
    for module_name, attributes in listing.items():
        names = [name for name, description in attributes.items() if description == _LAZY]
        if names and module_name in sys.modules:  # the others are classes
            current = _describe_attributes(sys.modules[module_name])
            attributes.update({name: current[name] for name in names if name in current})
            Path(directory, _FILE_NAME).write_text(json.dumps(listing), "ascii")


def read_import_listing(directory: str) -> ImportListing:
    """Return the listing that a trial wrote to *directory*; empty if it wrote none."""
    try:
        listing: ImportListing = json.loads(Path(directory, _FILE_NAME).read_text("ascii"))
    except FileNotFoundError:
        return {}
    return listing


def describe_functions(functions: Mapping[DottedName, FunctionType]) -> dict[DottedName, str]:
    """Describe the program's *functions* as they are now, for :func:`find_replaced`.

    PyBOINC's public names are left out: ``pyboinc run`` adds them to a script that has no import.
    """
    public = vars(sys.modules["pyboinc"])
    return {
        (module, name): _describe(function)
        for (module, name), function in functions.items()
        if public.get(name) is not function
    }


def describe_numbers(variables: Iterable[DottedName]) -> dict[DottedName, str]:
    values = {name: imported_attribute(*name) for name in variables}
    return {name: _describe(value) for name, value in values.items() if _is_number(value)}


def find_replaced(descriptions: Mapping[DottedName, str], listing: ImportListing) -> list[str]:
    """Return the names whose *descriptions* differ from the *listing*, as ``fit()`` or ``RATE``."""
    replaced = []
    for (module, dotted_name), description in descriptions.items():
        class_name, _, name = dotted_name.rpartition(".")
        imported = listing.get(f"{module}:{class_name}" if class_name else module)
        is_number = description.startswith(_NUMBER_PREFIX)
        # A missing variable needs no warning, because a call that reads it fails.
        if imported is None or (is_number and name not in imported):
            continue
        # An unresolved lazy import cannot be compared.
        if imported.get(name) not in (description, _LAZY):
            full_name = f"{module}.{dotted_name}".removeprefix("__main__.")
            replaced.append(full_name if is_number else f"{full_name}()")
    return replaced


def _describe_attributes(owner: Any) -> dict[str, str]:
    """Describe the attributes of a module, or those of a class including the inherited ones."""
    owners = reversed(owner.__mro__) if issubclass(type(owner), type) else [owner]
    attributes = {name: value for base in owners for name, value in list(vars(base).items())}
    return {str(name): _describe_attribute(value) for name, value in attributes.items()}


def _describe_attribute(value: Any) -> str:
    if type(value) is FunctionType or _is_number(value):
        return _describe(value)
    return _LAZY if is_lazy_import(value) else "other"


def _is_number(value: Any) -> bool:
    """Whether *value* is a number, but not a time, which differs in each import."""
    return issubclass(type(value), int | float | complex) and not is_clock_reading(value)


def _describe_number(value: complex) -> str:
    """Describe *value* without ``repr``, which is slow for huge integers and can be overridden."""
    if isinstance(value, int):
        return digest(hex(value).encode()).hex()
    return float.hex(value) if isinstance(value, float) else complex.__repr__(value)


def _describe(value: Any) -> str:
    """Describe a number, or a function and those that it wraps, as a text that is only compared."""
    if _is_number(value):
        return _NUMBER_PREFIX + _describe_number(value)
    function = value
    layers: list[str] = []
    while function is not None and len(layers) < _MAX_WRAPPERS:
        is_function = type(function) is FunctionType
        layers.append(_describe_layer(function) if is_function else "an object")
        function = getattr(function, "__dict__", {}).get("__wrapped__")
    return "; ".join(layers)


def _describe_layer(function: FunctionType) -> str:
    """Return the name and first line of the code of *function*.

    The bytecode is left out, because tools such as pytest change it during an import.  So are
    defaults and closures, whose values may rightly differ, as paths and times do.
    """
    return f"{function.__code__.co_name}:{function.__code__.co_firstlineno}"
