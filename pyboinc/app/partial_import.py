"""Imports a user's module to get at its classes, even if the import fails partway through.

The module may need packages that only hosts have, read a job's input, or be a master program that
submits jobs.  The classes defined before the failure are still usable.  A call to
``pyboinc_master`` aborts the import instead of submitting jobs.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec
from importlib.util import find_spec, module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

from pyboinc.errors import NoMasterHere
from pyboinc.in_slave import IN_SLOT, master_only_stub

_MAX_ERROR_CHARACTERS = 200

_imports_in_progress = 0


def check_master_may_start() -> None:
    """Raise ``NoMasterHere`` in a process that computes a job, or during a tolerant import."""
    if IN_SLOT in os.environ or _imports_in_progress:
        refuse = master_only_stub("pyboinc_master")  # what such a process gets for that name
        refuse()


def import_tolerantly(
    name: str, spec: ModuleSpec | None = None
) -> tuple[ModuleType | None, str | None]:
    """Import *name*; return the module as far as it was executed, and what went wrong.

    A module that fails is not left in ``sys.modules``, so that the program's own import of it still
    raises.  Its parent package stays there in any case, because submodules need it.
    """
    global _imports_in_progress
    package = name.rpartition(".")[0]
    if package and package not in sys.modules:
        stand_in = module_from_spec(ModuleSpec(package, None, is_package=True))
        parent, _error = import_tolerantly(package)
        sys.modules[package] = parent or stand_in
    _imports_in_progress += 1
    module = None
    try:
        spec = spec or find_spec(name)
        if spec is None:
            return None, f"there is no module {name} here"
        module = sys.modules[name] = module_from_spec(spec)
        if spec.loader is not None:
            spec.loader.exec_module(module)
        return sys.modules.get(name, module), None
    except (Exception, SystemExit, NoMasterHere) as error:  # noqa: BLE001  # from the user's code
        sys.modules.pop(name, None)
        return module, f"{type(error).__name__}: {first_line(error)}"
    finally:
        _imports_in_progress -= 1


def first_line(error: BaseException) -> str:
    """Return the first line of the message of *error*, truncated if it is long."""
    lines = str(error).splitlines()
    return lines[0][:_MAX_ERROR_CHARACTERS] if lines else ""


def import_as_package(directory: Path, package: str) -> None:
    """Import *directory* under the name *package*, regardless of its name on disk."""
    if package not in sys.modules:
        init_file = directory / "__init__.py"
        spec = spec_from_file_location(package, init_file) if init_file.exists() else None
        spec = spec or ModuleSpec(package, None, is_package=True)
        spec.submodule_search_locations = [str(directory)]
        module, _error = import_tolerantly(package, spec)
        if module:
            sys.modules[package] = module
