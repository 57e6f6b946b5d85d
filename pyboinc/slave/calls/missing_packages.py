"""Lets the user's script import packages that are missing on the host, if no call uses them.

The script gets a *stand-in*, a dummy module, for such a package (for example matplotlib).  While
the script is being imported, a stand-in tolerates what scripts do at their top level.  Using it
later raises ``ModuleNotFoundError``.

A package that a lab has sent although no call is known to need it gets a stand-in too if its import
fails, as that of ``cv2`` does on a host without libGL.

Only the user's own code gets stand-ins, and none is ever in ``sys.modules``.  A library that found
one would conclude that its optional dependency is available, and fail when it uses it.  An import
finder cannot avoid ``sys.modules``, so the import functions are wrapped instead.
"""

from __future__ import annotations

import builtins
import importlib
import os
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from types import MethodType, ModuleType
from typing import Any

from pyboinc.slave.calls.observers.unsent_packages import UnsentPackages

IS_HOOK_MODULE = True  # see `process_hooks.walk_stack`


class _MissingModule(ModuleType):
    """Stands in for a missing module, and for any attribute of it."""

    def __getattr__(self, name: str) -> Any:
        if name == "__version__":  # Python itself probes the other dunder names, but not this one
            self._raise_if_import_finished()
        if name.startswith("__") and name.endswith("__"):
            raise AttributeError(name)
        self._raise_if_import_finished()
        return _MissingModule(f"{self.__name__}.{name}")

    def __call__(self, *arguments: Any, **_: Any) -> Any:
        self._raise_if_import_finished()
        is_decorator = len(arguments) == 1 and callable(arguments[0])
        return arguments[0] if is_decorator else _MissingModule(self.__name__)

    def _operate(self, *_: object) -> Any:
        self._raise_if_import_finished()
        return self

    # A function whose annotations fail, such as `pd.DataFrame | None`, would not be defined.
    __getitem__ = __setitem__ = __or__ = __ror__ = _operate

    def _raise_if_import_finished(self) -> None:
        if _importer is None or _importer.is_script_imported:
            package = self.__name__.partition(".")[0]
            raise ModuleNotFoundError(f"No module named {package!r}", name=package)

    def __mro_entries__(self, _: object) -> tuple[type, ...]:
        return ()  # allows the script to subclass a class of the missing package

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def __iter__(self) -> Iterator[Any]:
        self._raise_if_import_finished()
        return iter(())


class _Importer:
    """Wraps Python's import functions; :func:`stand_ins_for` explains the arguments."""

    def __init__(
        self, packages: Collection[str], modules: Collection[str], root: str, unsent: UnsentPackages
    ) -> None:
        self._unsent = unsent
        self._packages = packages
        self._modules = {*modules, "__mp_main__", __name__}  # see `import_or_stand_in`
        self._root = os.path.join(root, "")
        self._stand_ins: dict[str, _MissingModule] = {}
        self._real_import = builtins.__import__
        self._real_import_module = importlib.import_module
        self.is_script_imported = False

    def install(self) -> None:
        vars(builtins)["__import__"] = self._import
        vars(importlib)["import_module"] = self._import_module

    def uninstall_if_unused(self) -> None:
        """Restore Python's import functions, unless a package was missing."""
        if self._stand_ins:
            return  # a call may repeat an import
        # A package may have added a wrapper of its own meanwhile.
        if builtins.__import__ == self._import:
            builtins.__import__ = self._real_import
        # Also restore the copies made by `from importlib import import_module`.  A job compares
        # the script's variables with the program's, and would take the wrapper for a difference.
        for module in sys.modules.keys() & {"importlib", *self._modules}:
            variables = getattr(sys.modules[module], "__dict__", {})
            for name, value in list(variables.items()):
                if type(value) is MethodType and value == self._import_module:
                    variables[name] = self._real_import_module

    def _import(
        self, name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0
    ) -> ModuleType:
        missed_before = {*self._unsent.missed}
        try:
            return self._real_import(name, globals, locals, fromlist, level)
        except (ImportError, OSError) as error:
            # C code such as pickle passes an empty list, and then looks into `sys.modules`.
            needs_real_module = fromlist == []
            caller = globals or sys._getframe(1).f_globals
            if level or needs_real_module or not self._may_replace(name, error, caller):
                raise
        self._unsent.missed &= missed_before  # the stand-in suffices, so do not report the package
        module = self._stand_in(name)
        return module if fromlist else self._stand_in(name.partition(".")[0])

    def _import_module(self, name: str, package: str | None = None) -> ModuleType:
        missed_before = {*self._unsent.missed}
        try:
            return self._real_import_module(name, package)
        except (ImportError, OSError) as error:
            if not self._may_replace(name, error, sys._getframe(1).f_globals):
                raise
        self._unsent.missed &= missed_before
        return self._stand_in(name)

    def _may_replace(self, name: str, error: Exception, caller: Mapping[str, Any]) -> bool:
        """Whether the module with the globals *caller* gets a stand-in instead of the *error*."""
        package = name.partition(".")[0]
        is_in_root = str(caller.get("__file__")).startswith(self._root)
        is_user_code = is_in_root or caller.get("__name__") in self._modules
        is_missing = isinstance(error, ModuleNotFoundError) and error.name == package
        is_broken = self._unsent.is_optional(package) and package not in sys.modules
        if not (is_user_code and (is_missing or is_broken)):
            return False
        if self.is_script_imported:
            # A new import inside a call may be in a `try` block, so it must fail as usual.
            return name in self._stand_ins
        return package in self._packages

    def _stand_in(self, name: str) -> _MissingModule:
        if name not in self._stand_ins:
            self._stand_ins[name] = _MissingModule(name)
            parent, _, child = name.rpartition(".")
            if parent:
                setattr(self._stand_in(parent), child, self._stand_ins[name])
        return self._stand_ins[name]


_importer: _Importer | None = None


@contextmanager
def stand_ins_for(
    packages: Collection[str], modules: Collection[str], root: str, unsent: UnsentPackages
) -> Iterator[None]:
    """Give the script, which is imported in this context, stand-ins for missing *packages*.

    The user's code consists of the named *modules*, and the files in the directory *root*.
    *unsent* records the user's packages that the job has missed.
    """
    global _importer
    _importer = _Importer(packages, modules, root, unsent)
    _importer.install()
    try:
        yield
    finally:
        _importer.is_script_imported = True
        _importer.uninstall_if_unused()


def import_or_stand_in(name: str) -> ModuleType:
    """Import the module *name* as the user's code would, with a stand-in if it is missing.

    This works because ``_Importer`` counts the present module as the user's code.
    """
    return importlib.import_module(name)
