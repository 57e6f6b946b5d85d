"""Records a function's *surroundings*: hashes of the variables and settings it may depend on.

A trial job writes them to its *slot* (its working directory).  If a local trial and a simulated
volunteer's trial disagree, ``trials.py`` compares their surroundings to name the likely cause.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any

from pyboinc.reuse.object_keys import Reached, digest, is_users, key_of, text_of
from pyboinc.reuse.process_settings import settings_of

_FILE_NAME = "surroundings"
"""The file in the slot, with one ``HASH NAME`` line per variable or setting."""

_PLAIN_TYPES = (bool, int, float, str)

PACKAGE_SEPARATOR = "::"
"""Separates module and variable in the recorded name of an installed package's variable."""


def write(function: Any, initializer: Any, slot: str) -> None:
    """Write the surroundings of *function* and *initializer* to *slot*."""
    reached = Reached()
    reached.add((function, initializer), "the function")
    packages = {*reached.packages, str(getattr(function, "__module__", "")).partition(".")[0]}
    keys = reached.keys | settings() | _package_variables(packages)
    del keys["the function"]  # derived from the other hashes, so it names no cause
    lines = [f"{key.hex()} {name}\n" for name, key in keys.items()]
    Path(slot, _FILE_NAME).write_text("".join(lines), "utf-8")


def _package_variables(packages: set[str]) -> dict[str, bytes]:
    """Hash the public scalar variables of installed *packages*, which include their settings."""
    keys = {}
    for module_name, module in list(sys.modules.items()):
        if module_name.partition(".")[0] not in packages or is_users(module_name):
            continue
        for name, value in list(vars(module).items()):
            if not name.startswith("_") and type(value) in _PLAIN_TYPES:
                keys[f"{module_name}{PACKAGE_SEPARATOR}{name}"] = digest(text_of(value))
    return keys


def settings() -> dict[str, bytes]:
    """Return the hashes of process-wide settings, by name."""
    values: dict[str, Any] = {
        "the time zone": time.tzname,
        "the recursion limit": sys.getrecursionlimit(),
        **settings_of(set(sys.modules)),
    }
    return {name: key_of(value) for name, value in values.items()}


def read(slot: str) -> dict[str, str]:
    """Return the hashes that a job wrote to its *slot*, by name."""
    try:
        lines = Path(slot, _FILE_NAME).read_text("utf-8").splitlines()
    except FileNotFoundError:  # the job failed before writing them
        return {}
    return {name: key for key, _, name in (line.partition(" ") for line in lines)}
