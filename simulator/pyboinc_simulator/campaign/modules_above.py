"""Lets a simulated master import the modules beside and above its directory.

The master runs in a copy of its directory.  A program that imports from the folder above, by
``sys.path.append("..")``, would look above the copy, where none of the user's modules are.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType


class ModulesAbove:
    """Finds modules in the original folders beside and above a copy, if there are no others.

    *directory* is the copy, *original* the user's directory.
    """

    def __init__(self, directory: str, original: str) -> None:
        self._directory = os.path.realpath(directory)
        self._original = os.path.realpath(original)

    def find_spec(
        self, name: str, path: Iterable[str] | None = None, _: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find the module *name*, which the other finders have not found."""
        for folder in map(self._original_of, list(sys.path if path is None else path)):
            if folder is not None and (spec := PathFinder.find_spec(name, [folder])):
                if path is None and not self._has_package(folder):
                    sys.path.append(folder)  # an executor looks there for its functions' imports
                return spec
        return None

    def _has_package(self, folder: str) -> bool:
        """Whether the user's directory is in a package, or is one, that lies in *folder*.

        With *folder* on ``sys.path``, Python would import the original and not the copy.  It would
        take that for an installed package, which does not travel with slaves.
        """
        first_folder = os.path.relpath(self._original, folder).partition(os.sep)[0]
        return os.path.isfile(os.path.join(folder, first_folder, "__init__.py"))

    def _original_of(self, folder: object) -> str | None:
        """Return the user's folder in the place of *folder*; None unless it is beside or above."""
        if not isinstance(folder, str):
            return None
        real_path = os.path.realpath(folder)
        is_above = _is_in(self._directory, real_path) and real_path != os.sep
        is_beside = _is_in(real_path, os.path.dirname(self._directory))
        if is_above or (is_beside and not _is_in(real_path, self._directory)):
            relative = os.path.relpath(real_path, self._directory)
            return os.path.normpath(os.path.join(self._original, relative))
        return None


def _is_in(path: str, directory: str) -> bool:
    """Whether *path* is below *directory*."""
    return path.startswith(os.path.join(directory, ""))
