"""Computes keys (hashes) of everything that a function depends on.

Used for functions submitted to an executor, and for ``make_calls`` in a notebook.  The keys come
from the live objects in memory, not from the program's source.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Container
from types import MethodType
from typing import Any

from pyboinc.reuse.dependencies import Dependencies
from pyboinc.reuse.object_keys import Reached, key_of
from pyboinc.reuse.process_settings import settings_of
from pyboinc.slave.calls.random_streams import Streams


def reach(function: Callable[..., Any], initializer: object = None) -> Reached:
    """Return everything that the results of *function* may depend on, except its arguments."""
    reached = Reached(ignores_clock=True)
    called = function
    if isinstance(function, MethodType):
        reached.add_by_attribute("its object", function.__self__)
        called = function.__func__
    reached.add((called, initializer), function_name(function))
    reached.add_dynamic_lookups()
    settings = settings_of(reached.modules)
    reached.keys |= {name: key_of(value) for name, value in settings.items()}
    return reached


def function_name(function: Any) -> str:
    """Return the name of *function* for use in messages."""
    while hasattr(function, "func"):  # unwrap functools.partial
        function = function.func
    name = str(getattr(function, "__name__", type(function).__name__))
    if isinstance(function, MethodType):
        owner = function.__self__
        cls = owner if isinstance(owner, type) else type(owner)
        return f"{cls.__name__}.{name}"
    return name


def display_name(part: str) -> str:
    """Return a readable name for a *part* of the program, such as a function or a variable."""
    # Remove the hash after a function's name, and the prefix before a command-line option.
    name = re.sub(r" [0-9a-f]{8}\b.*|^arguments \d+\.", "", part)
    return name.removeprefix("__main__").lstrip(".:").replace(":", ".")


def keys_of_function(function: Callable[..., object]) -> tuple[dict[str, str], bool]:
    """Return a key for each thing that *function* depends on, by name.

    Also return whether an open file or a cache may hide further dependencies.  Unseeded random
    generators are ignored, because their numbers differ in every run.
    """
    reached = reach(function)
    reached.keys.pop("package pyboinc", None)  # upgrading PyBOINC must not invalidate results
    keys: dict[str, str] = defaultdict(str)
    for name, key in sorted(reached.keys.items()):  # several keys may share a display name
        keys[display_name(name)] += key.hex()
    for name, seed in Streams(reached.generators).seeds.items():
        keys[f"the seed of {name}"] = seed
    return dict(keys), reached.hides_files


def keys_of_variables(function: Callable[..., object], names: Container[str]) -> dict[str, str]:
    """Return a key for the value of each variable in *names* that *function* uses."""
    variables = Dependencies(function).variables
    return {name: key_of(item.value).hex() for name, item in variables.items() if name in names}
