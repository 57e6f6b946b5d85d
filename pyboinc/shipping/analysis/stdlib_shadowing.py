"""Explains the errors that occur when a user's file shadows a standard library module.

With a ``random.py`` next to the program, every ``import random`` loads that file, even inside the
standard library, and the resulting error is cryptic.  We replace it with a message that names the
file.  If the shadowing file is the main program itself, imports get the standard module instead.

This module imports as little as possible, because any import could be shadowed.
"""

from __future__ import annotations

import os
import sys
from _thread import get_ident
from importlib.machinery import PathFinder

TYPE_CHECKING = False  # type checkers treat it as true; this avoids importing typing
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType, TracebackType

_STANDARD_LIBRARY = os.path.dirname(os.__file__)
_PYBOINC = os.path.abspath(f"{__file__}/../../..")
_LIBRARY_PREFIXES = (_PYBOINC, _STANDARD_LIBRARY, "<frozen ")

_ORIGINAL_SEARCH_PATH = list(sys.path)
_importing_threads: list[int] = []  # once for each `unshadowed_imports` that a thread is in


def install_shadowing_hooks() -> None:
    """Install the import hook and the exception hook that deal with shadowed modules."""
    if any(isinstance(finder, _StandardModuleFinder) for finder in sys.meta_path):
        return
    sys.meta_path.insert(0, _StandardModuleFinder())
    previous_hook = sys.excepthook

    def excepthook(
        kind: type[BaseException], error: BaseException, trace: TracebackType | None
    ) -> None:
        shadowing_module = _shadowing_module(error, trace)
        if shadowing_module is None:
            previous_hook(kind, error, trace)
            return
        name, file = shadowing_module
        sys.stderr.write(
            f"pyboinc: {file} has the name of the standard library's module"
            f" {name!r}, which PyBOINC needs; rename the file\n"
        )
        if not (hasattr(sys, "ps1") or sys.flags.inspect):  # don't close an interactive prompt
            sys.exit(2)

    sys.excepthook = excepthook


class unshadowed_imports:  # it is used like `contextlib.suppress`
    """A context for PyBOINC's late imports, in which standard modules are found as at the start.

    By then the program may have put a directory on ``sys.path`` that has a ``csv.py`` or the like.
    """

    def __enter__(self) -> None:
        _importing_threads.append(get_ident())

    def __exit__(self, *_: object) -> None:
        _importing_threads.remove(get_ident())


class _StandardModuleFinder:
    """An import hook for :class:`unshadowed_imports`, and for a main program such as random.py.

    It makes ``import random`` load the standard module, rather than run the program a second time.
    """

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in sys.stdlib_module_names:
            return None
        is_late = get_ident() in _importing_threads
        entries = _ORIGINAL_SEARCH_PATH if is_late else sys.path
        program = getattr(sys.modules.get("__main__"), "__file__", None) or ""
        if os.path.basename(program) != f"{name}.py":
            is_searched = is_late and name not in sys.builtin_module_names
            return PathFinder.find_spec(name, entries, target) if is_searched else None
        directory = os.path.dirname(os.path.realpath(program))
        other_entries = [entry for entry in entries if os.path.realpath(entry) != directory]
        return PathFinder.find_spec(name, other_entries, target)


def _shadowing_module(error: BaseException, trace: TracebackType | None) -> tuple[str, str] | None:
    """Return the name and file of the shadowing module that caused *error*, or None."""
    is_in_library = False  # whether the frame belongs to PyBOINC or the standard library
    while trace is not None:
        code = trace.tb_frame.f_code
        name = trace.tb_frame.f_globals.get("__name__", "")
        is_imported_by_library = is_in_library and code.co_name == "<module>"
        is_in_library = code.co_filename.startswith(_LIBRARY_PREFIXES)
        if is_imported_by_library and not is_in_library and name in sys.stdlib_module_names:
            return name, code.co_filename  # the user's file failed while it was being imported
        trace = trace.tb_next
    # If the error is in the user's own code, its traceback is enough.
    return _shadowing_module_named_in(error) if is_in_library else None


def _shadowing_module_named_in(error: BaseException) -> tuple[str, str] | None:
    """Find the module in a message such as "module 'random' has no attribute 'Random'"."""
    if not isinstance(error, (ImportError, AttributeError)):
        return None
    for name in sys.stdlib_module_names:
        if f"'{name}'" in str(error) and (file := getattr(sys.modules.get(name), "__file__", None)):
            is_installed = "-packages" in file  # site-packages, or Debian's dist-packages
            if not is_installed and not file.startswith(_STANDARD_LIBRARY):
                return name, file
    return None
