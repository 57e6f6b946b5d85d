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
_original_hooks: list[object] = []


def explain_shadowing_errors() -> None:
    """Let errors that come from such a file end the program with a message that names the file."""
    if _original_hooks:
        return
    show = sys.excepthook
    _original_hooks.append(show)
    sys.meta_path.insert(0, _StandardModuleFinder())

    def show_cause(
        kind: type[BaseException], error: BaseException, trace: TracebackType | None
    ) -> None:
        name, file = _find_namesake(error, trace)
        if not name:
            show(kind, error, trace)
            return
        sys.stderr.write(
            f"pyboinc: {file} has the name of the standard library's module"
            f" {name!r}, which PyBOINC needs and did not get; rename the file\n"
        )
        if not (hasattr(sys, "ps1") or sys.flags.inspect):  # a prompt would end, too
            sys.exit(2)

    sys.excepthook = show_cause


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


def _find_namesake(error: BaseException, trace: TracebackType | None) -> tuple[str, str]:
    """Return the name and the file of the module that has caused *error* in our code or Python's.

    Return empty texts if the error has another cause.
    """
    standard, file_name, is_ours = sys.stdlib_module_names, "", False
    while trace is not None:
        module = trace.tb_frame.f_globals.get("__name__", "")
        code, came_from_us = trace.tb_frame.f_code, is_ours
        file_name = code.co_filename
        is_ours = file_name.startswith((_PYBOINC_FOLDER, _STANDARD_LIBRARY, "<frozen "))
        if came_from_us and not is_ours and module in standard and code.co_name == "<module>":
            return module, file_name  # the error was raised while we imported this file
        trace = trace.tb_next
    if not is_ours or not isinstance(error, (ImportError, AttributeError)):
        return "", ""  # the error is in the user's own code, where its traceback is enough
    names_in_message = [name for name in standard if f"'{name}'" in str(error)]
    files = [
        (name, getattr(sys.modules.get(name), "__file__", None) or "") for name in names_in_message
    ]
    return next((found for found in files if found[1] and _is_users_file(found[1])), ("", ""))


def _is_users_file(file: str) -> bool:
    return not file.startswith(_STANDARD_LIBRARY) and "-packages" not in file
