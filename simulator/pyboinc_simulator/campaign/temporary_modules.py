"""Lets the simulator import a program's modules for a while, and forget them afterwards.

The modules are needed to decode the program's outputs.  They must not stay loaded, because another
program or test in this process may use the same module names.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Set
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType


@contextmanager
def temporary_modules(directory: Path) -> Iterator[None]:
    """Hide loaded modules that are named like those in *directory*, and restore them on exit."""
    names = {path.stem for path in directory.iterdir() if path.suffix == ".py" or path.is_dir()}
    names -= {"pyboinc", "pyboinc_simulator", *sys.stdlib_module_names}
    original_path = list(sys.path)
    original_modules = _remove_modules(names)
    try:
        yield
    finally:
        _remove_modules(names)
        sys.modules.update(original_modules)
        sys.path[:] = original_path


def _remove_modules(names: Set[str]) -> dict[str, ModuleType]:
    """Remove and return these modules from ``sys.modules``, except for installed packages."""
    removed = {}
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in names and not _is_installed(module):
            removed[name] = sys.modules.pop(name)
    return removed


def _is_installed(module: ModuleType) -> bool:
    spec = module.__spec__
    location = spec and (spec.origin or spec.submodule_search_locations)  # of a namespace package
    return any(name in str(location) for name in ("site-packages", "dist-packages"))
