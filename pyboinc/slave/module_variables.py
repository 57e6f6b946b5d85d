"""Lists the plain variables that the user's modules have in this process.

A slave reads a module from its file, so it does not see what the program has set there.  The first
slave on this computer writes down what it has, and the master compares that with its own variables
(``master/module_comparison.py``).  Volunteers' computers write nothing.
"""

from __future__ import annotations

import json
import os
import sys
from reprlib import Repr
from types import FunctionType

from pyboinc.slave.code_names import names_in

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from types import ModuleType
    from typing import Any, Iterator

_PLAIN_TYPES = (bool, int, float, str, list, tuple, dict)

_writer = Repr()
"""Writes only the beginning of what is large."""

_writer.maxlist = _writer.maxtuple = _writer.maxdict = 100
_writer.maxstring = _writer.maxother = 200
_BEGINNINGS = ("0", "0.0", "''", "[]", "{}", "()")
"""Counters and caches begin like this, and slaves have their own."""


def plain_variables(module: ModuleType) -> dict[str, str]:
    """Return plain variables of *module*, and of its classes and objects, as texts by name."""
    texts = {
        name: _writer.repr(item)
        for name, item in _variables(module)
        if type(item) in _PLAIN_TYPES and "__" not in name
    }
    # Objects without a text of their own have their address.
    return {name: text for name, text in texts.items() if " at 0x" not in text}


def _variables(module: ModuleType) -> Iterator[tuple[str, Any]]:
    for name, value in list(vars(module).items()):
        yield name, value
        try:
            cls = value if isinstance(value, type) else type(value)
            attributes = dict(vars(value)) if cls.__module__ == module.__name__ else {}
        except Exception:  # noqa: BLE001  # of the user's class; or it has slots
            continue
        for attribute, item in attributes.items():
            yield f"{name}.{attribute}", item


def write_variables(notes: int, master_mark: str) -> None:
    """Write the variables that the slave may read in its modules into the open file *notes*.

    A master's module has the attribute *master_mark*.
    """
    main = sys.modules["__main__"]
    path = getattr(main, "__file__", None)
    if path is None:
        return  # a call of a pool, in a notebook
    folder = os.path.join(os.path.dirname(path), "")
    found = {}
    for module_name, module in list(sys.modules.items()):
        if module is not main and str(getattr(module, "__file__", "")).startswith(folder):
            # Of a master a slave uses only what it imports from there.
            holders = [main] if hasattr(module, master_mark) else [main, module]
            names = set(vars(main)).union(*map(_names_read, holders))
            found[module_name] = {
                name: text
                for name, text in plain_variables(module).items()
                if name.rpartition(".")[2] in names
                and text not in _BEGINNINGS
                and folder not in f"{text[:-1]}/"  # a path, which is another one in each place
            }
    os.write(notes, json.dumps(found).encode() + b"\n")


def _names_read(holder: Any) -> set[str]:
    """Return the names that the functions in the module or class *holder* use."""
    names: set[str] = set()
    for value in list(vars(holder).values()):
        if isinstance(value, FunctionType):
            names |= names_in(value.__code__)
        elif isinstance(value, type) and not isinstance(holder, type):
            names |= _names_read(value)
    return names
