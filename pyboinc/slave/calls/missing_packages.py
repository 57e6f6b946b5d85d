"""Lets a script be imported even if it imports missing packages that its function does not use.

For example, a script imports matplotlib to plot results, but volunteers do not have matplotlib.
The script then gets a stand-in module that tolerates attribute access, calls, subclassing and
iteration during the import.  Using it later raises ``ModuleNotFoundError``.
"""

from __future__ import annotations

import sys
from contextlib import contextmanager
from importlib.machinery import ModuleSpec
from types import ModuleType

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Collection, Iterator, Sequence
    from typing import Any


class _StandIn(ModuleType):
    """Stands in for a missing module, and for any attribute of it."""

    __path__: list[str] = []  # noqa: RUF012  # it may be a package
    _is_script_imported = False
    """True once the script's import has finished; any later use of a stand-in is an error."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") and name.endswith("__"):
            raise AttributeError(name)
        self._raise_if_import_finished()
        return _StandIn(f"{self.__name__}.{name}")

    def __call__(self, *arguments: Any, **_: Any) -> Any:
        self._raise_if_import_finished()
        is_decorator = len(arguments) == 1 and callable(arguments[0])
        return arguments[0] if is_decorator else _StandIn(self.__name__)

    def _raise_if_import_finished(self) -> None:
        if _StandIn._is_script_imported:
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


class _Finder:
    """A last-resort import finder and loader that supplies stand-ins for *packages*."""

    def __init__(self, packages: Collection[str]) -> None:
        self._packages = packages

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name.partition(".")[0] not in self._packages:
            return None
        return ModuleSpec(name, self)  # type: ignore[arg-type]  # it has a loader's methods

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return _StandIn(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        pass


@contextmanager
def stand_in_for(packages: Collection[str]) -> Iterator[None]:
    """Within this context, importing a missing package among *packages* yields a stand-in."""
    finder: Any = _Finder(packages)
    sys.meta_path.append(finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)
        _StandIn._is_script_imported = True
