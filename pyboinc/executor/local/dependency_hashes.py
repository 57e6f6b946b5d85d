"""Records hashes of the variables and settings that a function may depend on.

A trial's local run and its sandbox each write these hashes to a file.  If their results differ, a
setting whose hashes differ too is shown to the user as the likely cause.  For a variable, only its
type is hashed, because a path in its value is meant to differ.  The entries have readable names::

    5f0c... the type of __main__.RATE
    9a41... the time zone
    c2d7... mpmath::dps
"""

from __future__ import annotations

import sys
import time
from collections.abc import Container, Iterable
from pathlib import Path
from typing import Any

from pyboinc.reuse.keys.hashing import digest, text_of
from pyboinc.reuse.keys.object_keys import Dependencies, is_users_module, key_of
from pyboinc.reuse.variables.process_settings import settings_of

_FILE_NAME = "dependency_hashes"

PACKAGE_SEPARATOR = "::"
"""Separates module and variable in the name of an installed package's variable."""

TYPE_OF = "the type of "


def find_dependencies(value: Any, name: str, names_read: Iterable[str] = ()) -> Dependencies:
    """Hash *value* and everything that it refers to; *name* labels the hash of *value* itself.

    If *value* is an argument of a call, *names_read* are the names that the called function's code
    uses.  Of the command-line options in *value*, only those with these names are hashed.
    """
    dependencies = Dependencies(names_read)
    dependencies.add(name, value)
    return dependencies


def is_same_value(imported: object, original: object) -> bool:
    """Whether a value that a worker has *imported* can be kept in place of the program's.

    The two must have the same hash, and the hash must cover all of the *original*.  It omits the
    state of a random generator, and which queue or lock a value holds.
    """
    if imported is original:
        return True
    expected = find_dependencies(original, "value")
    special = expected.special
    if special.generators or special.has_shared_memory or special.may_hold_file_data:
        return False
    return find_dependencies(imported, "value").key() == expected.key()


def write_dependency_hashes(function: Any, initializer: Any, directory: str) -> None:
    dependencies = find_dependencies((function, initializer), "the function")
    own_package = str(getattr(function, "__module__", "")).partition(".")[0]
    hashes = hash_process_settings()
    for (module, name), value in dependencies.variables.items():
        hashes[f"{TYPE_OF}{module}.{name}"] = digest(type(value).__name__.encode())
    for (module, name), value in package_variables({*dependencies.packages, own_package}).items():
        hashes[f"{module}{PACKAGE_SEPARATOR}{name}"] = digest(text_of(value))
    lines = [f"{value.hex()} {name}\n" for name, value in hashes.items()]
    Path(directory, _FILE_NAME).write_text("".join(lines), "utf-8")


def has_dependency_hashes(directory: str) -> bool:
    """Whether the job in *directory* has written its hashes, and so is about to make its calls."""
    return Path(directory, _FILE_NAME).exists()


def read_dependency_hashes(directory: str) -> dict[str, str]:
    """Return the hexadecimal hashes that a job wrote to *directory*, by name."""
    try:
        lines = Path(directory, _FILE_NAME).read_text("utf-8").splitlines()
    except FileNotFoundError:  # the job failed before writing them
        return {}
    return {name: value for value, _, name in (line.partition(" ") for line in lines)}


def hash_process_settings() -> dict[str, bytes]:
    values: dict[str, Any] = {
        "the time zone": time.tzname,
        "the recursion limit": sys.getrecursionlimit(),
        **settings_of(set(sys.modules)),
    }
    return {name: key_of(value) for name, value in values.items()}


def package_variables(packages: Container[str]) -> dict[tuple[str, str], Any]:
    """Return the public scalar variables of installed *packages*, which include their settings."""
    variables = {}
    for module_name, module in list(sys.modules.items()):
        if module_name.partition(".")[0] not in packages or is_users_module(module_name):
            continue
        for name, value in list(vars(module).items()):
            if not name.startswith("_") and type(value) in (bool, int, float, str):
                variables[module_name, name] = value
    return variables
