"""Imports a user's module to get at its classes, even if the import fails partway through.

The module may need packages that only hosts have, read a job's input, or be a master program that
submits jobs.  The classes defined before the failure are still usable.  A call to
``pyboinc_master`` aborts the import instead of submitting jobs.
"""

from __future__ import annotations

import ast
import os
import sys
from importlib.machinery import ModuleSpec
from importlib.util import find_spec, module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

from pyboinc.app.syntax import module_level_nodes, names_bound
from pyboinc.errors import NoMasterHere
from pyboinc.in_slave import IN_SLOT, master_only_stub

_MAX_ERROR_CHARACTERS = 200

_modules_being_imported: list[str] = []
"""The stack of modules that :func:`import_for_class` is currently importing."""


def check_master_may_start() -> None:
    """Raise :class:`NoMasterHere` in a slave process, or during :func:`import_for_class`."""
    if IN_SLOT in os.environ or _modules_being_imported:
        master_only_stub("pyboinc_master")()


def import_for_class(
    name: str, spec: ModuleSpec | None = None
) -> tuple[ModuleType | None, str | None]:
    """Import the module *name*; return the possibly incomplete module and the error, if any.

    *spec* is needed if Python can't find the module by its name.
    """
    package = name.rpartition(".")[0]
    if package and package not in sys.modules:
        parent, _ = import_for_class(package)
        # If the package fails to import, the module may still work inside an empty stand-in.
        stand_in = ModuleSpec(package, None, is_package=True)
        sys.modules[package] = parent or module_from_spec(stand_in)
    _modules_being_imported.append(name)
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
        _modules_being_imported.pop()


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
        module, _ = import_for_class(package, spec)
        if module is not None:
            sys.modules[package] = module


class PossibleClass(NamedTuple):
    """A name in a module that may refer to a class."""

    #: ``*`` for a star import
    name: str
    #: the module that the name is imported from; None if it is defined in place
    imported_from: str | None


def possible_classes(directory: Path, module: str) -> set[PossibleClass] | None:
    """Return the names in *module* that may be classes, without executing the module.

    Return None if the file is missing or can't be parsed.
    """
    path = directory.joinpath(*module.split("."))
    for file in (path / "__init__.py", path.with_suffix(".py")):
        try:
            tree = ast.parse(file.read_bytes())
        except (OSError, SyntaxError, ValueError):
            continue
        classes: set[PossibleClass] = set()
        for node in module_level_nodes(tree):
            if isinstance(node, ast.ImportFrom):
                source = node.module or "."
                classes.update(PossibleClass(name, source) for name in names_bound(node))
            elif isinstance(node, ast.ClassDef | ast.Name):  # as in Point = namedtuple(...)
                classes.update(PossibleClass(name, None) for name in names_bound(node))
        return classes
    return None
