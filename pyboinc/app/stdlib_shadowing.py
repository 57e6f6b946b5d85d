"""Explains errors that come from a user's file with the name of a standard module.

If there is a ``random.py`` beside the program, each ``import random`` gets that file, even in
Python's own modules, and the error does not tell why.  We replace its message by one that names the
file.  If the file is the program itself, nobody wants to import it, so imports get Python's module.

This module itself imports next to nothing, because each import may get such a file.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import PathFinder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType, TracebackType

_STANDARD_LIBRARY = os.path.dirname(os.__file__)
_PYBOINC_FOLDER = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))


def explain_shadowing_errors() -> None:
    """Install hooks so that errors from such a file end the program with a line that names it."""
    if any(isinstance(finder, _StandardModuleFinder) for finder in sys.meta_path):
        return
    sys.meta_path.insert(0, _StandardModuleFinder())
    previous_hook = sys.excepthook

    def excepthook(
        kind: type[BaseException], error: BaseException, trace: TracebackType | None
    ) -> None:
        culprit = _find_shadowing_module(error, trace)
        if culprit is None:
            previous_hook(kind, error, trace)
            return
        name, file = culprit
        sys.stderr.write(
            f"pyboinc: {file} has the name of the standard library's module"
            f" {name!r}, which PyBOINC needs and did not get; rename the file\n"
        )
        if not (hasattr(sys, "ps1") or sys.flags.inspect):  # a prompt would end, too
            sys.exit(2)

    sys.excepthook = excepthook


class _StandardModuleFinder:
    """Finds Python's module if an import has the name of the program's file.

    Otherwise the import would run the program a second time.
    """

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the spec of Python's module *name*, if the program's file has this name."""
        program = getattr(sys.modules.get("__main__"), "__file__", None) or ""
        if name not in sys.stdlib_module_names or os.path.basename(program) != f"{name}.py":
            return None
        program_folder = os.path.dirname(os.path.realpath(program))
        other_folders = [
            folder for folder in sys.path if os.path.realpath(folder) != program_folder
        ]
        return PathFinder.find_spec(name, other_folders, target)


def _find_shadowing_module(
    error: BaseException, trace: TracebackType | None
) -> tuple[str, str] | None:
    """Return name and file of the user's module that has caused *error* in our code or Python's."""
    in_library = False
    while trace is not None:
        name, code = trace.tb_frame.f_globals.get("__name__", ""), trace.tb_frame.f_code
        called_by_library = in_library
        in_library = code.co_filename.startswith((_PYBOINC_FOLDER, _STANDARD_LIBRARY, "<frozen "))
        is_imported = called_by_library and not in_library and code.co_name == "<module>"
        if is_imported and name in sys.stdlib_module_names:
            return name, code.co_filename
        trace = trace.tb_next
    if not in_library or not isinstance(error, (ImportError, AttributeError)):
        return None  # the error is in the user's own code, where its traceback is enough
    for name in sys.stdlib_module_names:
        if f"'{name}'" in str(error):
            file = getattr(sys.modules.get(name), "__file__", None)
            if file and not file.startswith(_STANDARD_LIBRARY) and "-packages" not in file:
                return name, file
    return None
