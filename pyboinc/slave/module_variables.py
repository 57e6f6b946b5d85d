"""Records the plain variables of the user's modules, to detect values that slaves do not get.

A *slave* (the process that computes a job) imports each module from its file, so it does not see
what the *master* (the submitting program) assigned at run time.  The first local slave records its
variables, and ``master/module_comparison.py`` compares them.  Volunteers' computers record nothing.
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

_short_repr = Repr()  # abbreviates large values
_short_repr.maxlist = _short_repr.maxtuple = _short_repr.maxdict = 100
_short_repr.maxstring = _short_repr.maxother = 200

_INITIAL_VALUES = ("0", "0.0", "''", "[]", "{}", "()")
"""Typical initial values of counters and caches, which are expected to differ in a slave."""


def plain_variables(module: ModuleType) -> dict[str, str]:
    """Return the reprs of the plain variables of *module*, its classes and instances, by name."""
    reprs = {
        name: _short_repr.repr(item)
        for name, item in _variables(module)
        if type(item) in _PLAIN_TYPES and "__" not in name
    }
    # Default reprs contain an address, which differs between processes.
    return {name: text for name, text in reprs.items() if " at 0x" not in text}


def _variables(module: ModuleType) -> Iterator[tuple[str, Any]]:
    for name, value in list(vars(module).items()):
        yield name, value
        try:
            cls = value if isinstance(value, type) else type(value)
            attributes = dict(vars(value)) if cls.__module__ == module.__name__ else {}
        except Exception:  # noqa: BLE001  # user code may raise anything; slots have no __dict__
            continue
        for attribute, item in attributes.items():
            yield f"{name}.{attribute}", item


def write_variables(descriptor: int, master_mark: str) -> None:
    """Write the module variables that the slave may read, as JSON, to the file *descriptor*.

    The master's own module is recognised by the attribute named *master_mark*.
    """
    main = sys.modules["__main__"]
    path = getattr(main, "__file__", None)
    if path is None:
        return  # a pool's job that was submitted from a notebook
    folder = os.path.join(os.path.dirname(path), "")
    variables_by_module = {}
    for module_name, module in list(sys.modules.items()):
        if module is main or not str(getattr(module, "__file__", "")).startswith(folder):
            continue
        used_names = set(vars(main)) | _names_read(main)
        if not hasattr(module, master_mark):  # of the master's, only what the slave uses counts
            used_names |= _names_read(module)
        variables_by_module[module_name] = {
            name: text
            for name, text in plain_variables(module).items()
            if name.rpartition(".")[2] in used_names and not _is_expected_to_differ(text, folder)
        }
    os.write(descriptor, json.dumps(variables_by_module).encode() + b"\n")


def _is_expected_to_differ(text: str, folder: str) -> bool:
    """Return whether the repr *text* is an initial value, or has a path in the slave's *folder*."""
    # A slash takes the place of the closing quote, so that the folder itself matches too.
    return text in _INITIAL_VALUES or folder in text[:-1] + "/"


def _names_read(namespace: Any) -> set[str]:
    """Return the names that the functions in the module or class *namespace* use."""
    names: set[str] = set()
    for value in list(vars(namespace).values()):
        if isinstance(value, FunctionType):
            names |= names_in(value.__code__)
        elif isinstance(value, type) and not isinstance(namespace, type):
            names |= _names_read(value)
    return names
