"""Tells whether this process may have used a file without one of Python's audit events.

That matters on systems whose kernel does not report file accesses.  Python code cannot open a file
unobserved, but *native code* can: an extension module, a C function, or another program.
"""

from __future__ import annotations

import gc
import resource
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from typing import Any

from pyboinc import process_hooks
from pyboinc.process_events import PROCESS_EVENTS

_OBSERVED_PACKAGES = (sys.stdlib_module_names - {"_dbm", "_gdbm", "_tkinter"}) | {
    "numpy",
    "pandas",
    "coverage",
}
"""The packages whose extension modules leave opening the user's files to Python."""

_LIBRARY_EVENTS = frozenset({"ctypes.dlsym", "ctypes.dlsym/handle", "sqlite3.connect"})
"""SQLite counts, because a statement can attach any other database."""


class NativeCode:
    """What this process has loaded and started; call :meth:`watch` before the user's code runs."""

    def __init__(self) -> None:
        self._is_watching = False
        self._has_library = False
        self._has_process = False
        self._module_count = 0
        self._faults_of_children = 0

    def watch(self) -> None:
        self._faults_of_children = _faults_of_children()
        if not self._is_watching:
            self._is_watching = True
            self._has_library = _has_loaded_library()
            process_hooks.subscribe(self._on_audit_event, *_LIBRARY_EVENTS, *PROCESS_EVENTS)

    def _on_audit_event(self, event: str, _arguments: tuple[Any, ...]) -> None:
        # There is no caller in an exit handler that is itself built in.
        caller = next(process_hooks.walk_stack(sys._getframe(1)), None)
        if caller is None or not str(caller.f_globals.get("__name__")).startswith("pyboinc."):
            self._has_library |= event in _LIBRARY_EVENTS and not _is_ctypes_starting()
            self._has_process |= event in PROCESS_EVENTS

    def has_loaded_library(self) -> bool:
        """Whether this process has compiled code that may open files by itself."""
        if not self._has_library and len(sys.modules) != self._module_count:
            self._module_count = len(sys.modules)
            self._has_library = any(map(_is_unobserved_extension, list(sys.modules.values())))
        return self._has_library

    def has_started_process(self) -> bool:
        """Whether this process has ever started another, which may still be running."""
        if not self._has_process:
            # `multiprocessing` spawns its processes without an audit event.
            has_child = bool(getattr(sys.modules.get("multiprocessing.process"), "_children", ()))
            self._has_process = has_child or _faults_of_children() != self._faults_of_children
        return self._has_process


def _faults_of_children() -> int:
    """Return a number that grows with each child that has ended."""
    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_minflt


def _is_ctypes_starting() -> bool:
    """Whether ``ctypes`` is being imported, which looks up a few of Python's own functions."""
    spec = getattr(sys.modules.get("ctypes"), "__spec__", None)
    return bool(getattr(spec, "_initializing", False))


def _is_unobserved_extension(module: object) -> bool:
    # Read the attributes directly, because a lazy module would import itself on any other access.
    try:
        attributes = object.__getattribute__(module, "__dict__")
    except AttributeError:
        return False
    is_extension = str(attributes.get("__file__")).endswith(tuple(EXTENSION_SUFFIXES))
    name = getattr(attributes.get("__spec__"), "name", "")
    return is_extension and name.partition(".")[0] not in _OBSERVED_PACKAGES


def _has_loaded_library() -> bool:
    """Whether a library was loaded with ``ctypes`` before the audit hook could see it."""
    ctypes = sys.modules.get("ctypes")
    if ctypes is None:
        return False
    libraries = (item for item in gc.get_objects() if issubclass(type(item), ctypes.CDLL))
    return any(library is not ctypes.pythonapi for library in libraries)


NATIVE_CODE = NativeCode()
