"""Finds out who has asked for a file, a folder or a variable, from the functions on the stack.

The rule: go outward from the question.  The modules of Python's library that come first are the
*way* of the question, and their names tell what it is for.  The first other module is its *caller*:
the program, or a package that the program has called.  It is nobody's question if PyBOINC comes
first, or if an import comes before the program.
"""

from __future__ import annotations

import os
import sys
from enum import Enum, auto
from types import FrameType
from typing import NamedTuple

from pyboinc.users_files import is_of_python, is_users_file

_IMPORT_MODULES = ("importlib._bootstrap", "_frozen_importlib")

_INTERMEDIATE_MODULES = frozenset(
    ["os", "posixpath", "genericpath", "pathlib", "collections", "string", "configparser"]
)
"""Modules of Python that ask on behalf of their caller."""

_EXISTENCE_TESTS = frozenset(
    ["exists", "isfile", "isdir", "is_file", "is_dir", "makedirs", "mkdir"]
)


class Requester(Enum):
    """Who asks for something."""

    PROGRAM = auto()
    PACKAGE = auto()
    NOBODY = auto()


class Request(NamedTuple):
    """Who asks, and by which *way*: modules and functions of Python, the innermost first."""

    caller: Requester
    way: list[tuple[str, str]]

    @property
    def requester(self) -> Requester:
        """The caller, unless Python asks for itself: for a proxy, or a temporary folder."""
        is_passed_on = all(module in _INTERMEDIATE_MODULES for module, _ in self.way)
        return self.caller if is_passed_on else Requester.NOBODY

    @property
    def is_existence_test(self) -> bool:
        """Whether it is asked by ``exists``, ``is_dir`` or the like, and not for a file's size."""
        return any(function in _EXISTENCE_TESTS for _, function in self.way)

    @property
    def is_search(self) -> bool:
        """Whether a folder is listed only to find a module, or what fits a pattern."""
        module, function = self.way[0] if self.way else ("", "")
        return self.is_import or (module in ("glob", "pathlib") and function != "iterdir")

    @property
    def is_import(self) -> bool:
        """Whether Python's import itself asks, and not a module that is being imported."""
        return bool(self.way) and self.way[0][0] == "import"


def current_request() -> Request:
    """Return who asks what is being heard now."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and _module_of(frame).startswith("pyboinc.reuse."):
        frame = frame.f_back
    caller = Requester.PROGRAM
    way: list[tuple[str, str]] = []
    while frame is not None:
        module, file = _module_of(frame), frame.f_code.co_filename
        is_direct = caller == Requester.PROGRAM
        if module.startswith(_IMPORT_MODULES):
            return Request(Requester.NOBODY, [*way, ("import", "")] if is_direct else way)
        if is_direct and module.partition(".")[0] == "pyboinc":
            return Request(Requester.NOBODY, way)
        if is_of_python(file):  # by its file, as a module of the user may have the same name
            if is_direct:
                way.append((module.partition(".")[0], frame.f_code.co_name))
        elif file.startswith("<") or is_users_file(os.path.abspath(file)):
            break
        else:
            caller = Requester.PACKAGE
        frame = frame.f_back
    return Request(caller, way)


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))
