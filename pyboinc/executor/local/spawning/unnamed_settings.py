"""Finds the user's settings that a call may read through ``eval`` or a late import.

A *setting* here is a module's variable with a simple value, and a *late import* is one inside a
function.  The search for a function's dependencies cannot follow such code.  That does not matter
for a fork, which has all variables.  But a spawned worker has only the values that its own import
creates, so it compares these settings with the program's, and warns if they differ.
"""

from __future__ import annotations

import builtins
import os
import sys
from importlib.machinery import PathFinder
from pathlib import PurePath
from typing import Any

from pyboinc.codec.class_checks import PLAIN_TYPES
from pyboinc.executor.variable_pickler import VariableName
from pyboinc.reuse.keys.object_keys import Dependencies
from pyboinc.reuse.keys.stand_ins import is_clock_reading
from pyboinc.utils.introspection.user_code import is_users_file, users_file

_LOOKUPS_BY_STRING = {"globals", "eval", "exec", "import_module", "__import__"}
_MAX_ITEMS = 100
_MAX_DEPTH = 3


def unnamed_settings(dependencies: Dependencies) -> dict[VariableName, Any]:
    """Return the settings in the user's modules that code with these *dependencies* may reach."""
    has_lookups = not dependencies.names_read.isdisjoint(_LOOKUPS_BY_STRING)
    if not has_lookups and not any(map(_is_users_module_file, dependencies.unbound_names)):
        return {}
    settings = {}
    for module_name, module in list(sys.modules.items()):
        if module_name == "__mp_main__" or not users_file(module):
            continue
        # The script's containers are mostly results, which differ from the import's in any case.
        depth = 0 if module_name == "__main__" else _MAX_DEPTH
        for name, value in list(vars(module).items()):
            is_named = (module_name, name) in dependencies.variables
            if not is_named and not name.startswith("_") and _is_setting(value, depth):
                settings[module_name, name] = value
    return settings


def _is_users_module_file(name: str) -> bool:
    """Whether importing the module *name* would load a file of the user's."""
    spec = None if name in vars(builtins) else PathFinder.find_spec(name.partition(".")[0])
    return bool(spec and spec.origin and is_users_file(os.path.abspath(spec.origin)))


def _is_setting(value: Any, depth: int) -> bool:
    """Whether *value* is a number, a string or a path, or a small container of such values."""
    if type(value) not in (dict, list, tuple):
        is_single = type(value) in PLAIN_TYPES or issubclass(type(value), PurePath)
        return is_single and not is_clock_reading(value)
    if depth == 0 or len(value) > _MAX_ITEMS:
        return False
    items = [*value, *value.values()] if type(value) is dict else value
    return all(_is_setting(item, depth - 1) for item in items)
