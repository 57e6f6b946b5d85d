"""An import hook that lets a simulated program import modules from outside its own directory.

The program runs in a copy of its directory.  Without this hook, ``sys.path.append("..")`` would
point to the parent of the copy, which contains none of the user's modules.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType


class ModulesAbove:
    """A last-resort finder that maps a copy's ancestor and sibling folders to the originals.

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
                if path is None and not self._contains_own_package(folder):
                    sys.path.append(folder)  # executors search sys.path for their imports
                return spec
        return None

    def _contains_own_package(self, folder: str) -> bool:
        """Return whether *folder* contains a package that is, or encloses, the user's directory.

        With such a folder on ``sys.path``, Python would import the original instead of the copy.
        PyBOINC would then treat it as an installed package and not send it along with jobs.
        """
        first_folder = os.path.relpath(self._original, folder).partition(os.sep)[0]
        return os.path.isfile(os.path.join(folder, first_folder, "__init__.py"))

    def _original_of(self, folder: object) -> str | None:
        """Map an ancestor or sibling *folder* of the copy to its original; otherwise None."""
        if not isinstance(folder, str):
            return None
        real_path = os.path.realpath(folder)
        is_above = _is_below(self._directory, real_path) and real_path != os.sep
        is_beside = _is_below(real_path, os.path.dirname(self._directory))
        if is_above or (is_beside and not _is_below(real_path, self._directory)):
            relative = os.path.relpath(real_path, self._directory)
            return os.path.normpath(os.path.join(self._original, relative))
        return None


def _is_below(path: str, directory: str) -> bool:
    return path.startswith(os.path.join(directory, ""))
