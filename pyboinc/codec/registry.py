"""The allowlist of classes and functions that a job's pickles may refer to.

The loader asks a `Registry` for a class's `Rebuilder`, which rebuilds instances without running the
class's code.  A *result class* is a plain record type returned by numpy, scipy or `statistics`.
"""

from __future__ import annotations

import os
import sys

from pyboinc.codec.class_checks import (
    FUNCTION,
    METHOD,
    SCALARS,
    ascii_text,
    class_attribute,
    find_objection,
    full_name,
    imported_attribute,
    is_enum,
)
from pyboinc.codec.load_context import Refusal
from pyboinc.codec.rebuilders import (
    Container,
    EnumRebuilder,
    FunctionRebuilder,
    GetterRebuilder,
    InstanceRebuilder,
    PartialRebuilder,
    Rebuilder,
    RefusingRebuilder,
    ScalarRebuilder,
    SparseMatrix,
    TupleRebuilder,
)

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from types import ModuleType
    from typing import Any, Callable, Iterable, Iterator, Mapping

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep

_RESULT_PACKAGES = (
    "numpy.lib",
    "numpy.linalg",
    "scipy._lib._util",
    "scipy.integrate",
    "scipy.optimize",
    "scipy.sparse",
    "scipy.stats",
    "statistics",
)
"""Packages that define result classes.  Each is imported when a pickle refers to it."""

_RESULT_SUFFIXES = ("Result", "Results", "Solution", "DenseOutput", "InvHessProduct")
"""Name suffixes that identify result classes other than named tuples."""


class Registry:
    """The classes and functions that a value may contain, by module and qualified name.

    The classes may be the user's own or come from an installed package; their instances are rebuilt
    by value.  *functions* are pickled by name.  The loader returns them but never calls them.

    ``part_name(item)``, if set, returns a name for an item that is stored separately from the value
    that contains it, and None for every other item.
    """

    persistent_id: Callable[[Any], str | None] | None = None

    def __init__(
        self,
        classes: Mapping[tuple[str, str], type],
        trusted: Iterable[type] = (),
        functions: Mapping[tuple[str, str], Callable[..., Any]] | None = None,
    ) -> None:
        self._classes = dict(classes)
        self._trusted = tuple(trusted)
        self._aliases: dict[tuple[str, str], tuple[str, str]] = {}
        self.functions: dict[tuple[str, str], Callable[..., Any]] = {}
        self._rebuilders: dict[tuple[str, str], Rebuilder] = {}  # filled on demand
        self.by_class: dict[type, Rebuilder] = {}
        for (module, name), function in (functions or {}).items():
            self.add_function(module, name, function)

    @classmethod
    def from_modules(cls, modules: Iterable[ModuleType]) -> Registry:
        """Return a registry of the classes *defined* in *modules*, including nested classes.

        If a class was moved or renamed and one of the modules keeps the old name as an alias, older
        pickles still load.  With ``trusted_setstate = (C,)``, a module allows the ``__setstate__``
        and ``__del__`` of class C to run.
        """
        modules = list(modules)
        classes: dict[tuple[str, str], type] = {}
        trusted: list[type] = []
        for module in modules:
            trusted += getattr(module, "trusted_setstate", ())
            for defined in _classes_defined_in(module.__name__, "", vars(module)):
                classes[defined.__module__, defined.__qualname__] = defined
        registry = cls(classes, trusted)
        for module in modules:
            registry._add_aliases(module)
        return registry

    def _add_aliases(self, module: ModuleType) -> None:
        """Record the other names under which *module* holds registered classes."""
        for name, value in list(vars(module).items()):
            defined_name = _name_of_class(value)
            if defined_name is None or defined_name == (module.__name__, name):
                continue
            if self._classes.get(defined_name) is value:
                self._aliases[module.__name__, name] = defined_name

    def add_function(self, module: str, name: str, function: Callable[..., Any]) -> None:
        """Allow *function* in values, under the name *module*.*name*."""
        self.functions[module, name] = function
        rebuilder = self.by_class.setdefault(type(function), FunctionRebuilder(type(function)))
        assert isinstance(rebuilder, FunctionRebuilder)
        rebuilder.names[id(function)] = module, name

    def rebuilder(self, module: str, name: str) -> Rebuilder | None:
        """Return how to rebuild instances of *module*'s class *name*; None if it is unknown."""
        rebuilder = self._rebuilders.get((module, name))
        if rebuilder is None:
            rebuilder = self.find_rebuilder(module, name)
            if type(rebuilder) is RefusingRebuilder:
                self._rebuilders[module, name] = rebuilder
            elif rebuilder is not None and self.by_class.get(rebuilder.cls) is not rebuilder:
                # Aliases are not cached, because an attacker could invent thousands of them.
                self._rebuilders[module, name] = self.by_class[rebuilder.cls] = rebuilder
        return rebuilder

    def find_rebuilder(self, module: str, name: str) -> Rebuilder | None:
        """Look up a name that `shape` has not cached.  Subclasses override this."""
        cls = self._classes.get((module, name))
        if cls is not None:
            return rebuilder_for(cls, _is_among(cls, self._trusted))
        outer, dot, inner = name.partition(".")
        defined_name = self._aliases.get((module, outer))
        if defined_name is None:
            return None
        real_module, real_outer = defined_name
        return self.rebuilder(real_module, real_outer + dot + inner)

    def bound_method(self, instance: Any, name: str) -> Any:
        """Return the method *name* of *instance*; `Refusal` unless its function is known."""
        function = class_attribute(type(instance), name)
        if type(function) in (FUNCTION, imported_attribute("functools", "_lru_cache_wrapper")):
            # Use get(), not `in`: the executor's mapping looks some functions up lazily in get().
            registered = self.functions.get((function.__module__, function.__qualname__))
            if registered is function:
                return METHOD(function, instance)
        raise Refusal(f"a method cannot be sent ({ascii_text(name)})")

    def persistent_load(self, name: str) -> Any:
        """Return the separately stored part of a value that has this *name*.

        The base class has no parts.  A subclass that provides parts must have validated them.
        """
        raise Refusal("the opcode BINPERSID (0x51) is not allowed")


class OwnClasses(Registry):
    """A registry of every class in the running program that another program could import by name.

    Only `encode` may use it, because the values to encode come from this program and are trusted.
    """

    def __init__(self) -> None:
        super().__init__({})

    def rebuilder(self, module: str, name: str) -> Rebuilder | None:
        """Return how to rebuild instances of *module*'s class *name*, if the program has it."""
        rebuilder = self._rebuilders.get((module, name))
        if rebuilder is not None and rebuilder.cls is not imported_attribute(module, name):
            del self._rebuilders[module, name]  # the module was reloaded
        return super().rebuilder(module, name)

    def find_rebuilder(self, module: str, name: str) -> Rebuilder | None:
        """Look up a name that `shape` has not cached, among the loaded modules."""
        cls = imported_attribute(module, name)
        if not isinstance(cls, type) or (cls.__module__, cls.__qualname__) != (module, name):
            return None
        reason = None if is_result_class(cls) else why_not_users_class(cls)
        return RefusingRebuilder(cls, reason) if reason else rebuilder_for(cls, is_trusted(cls))


def is_trusted(cls: type) -> bool:
    """Return whether the module of *cls* lists it in ``trusted_setstate``."""
    return _is_among(cls, getattr(sys.modules[cls.__module__], "trusted_setstate", ()))


def is_result_class(cls: Any) -> bool:
    """Return whether *cls* is a plain record type returned by numpy, scipy or `statistics`.

    Other classes of these libraries are not rebuilt, because compiled code trusts their contents.
    """
    if _result_package(cls.__module__) is None:
        return False
    is_named_tuple = issubclass(cls, tuple) and class_attribute(cls, "_fields") is not None
    return is_named_tuple or cls.__name__.endswith((*_RESULT_SUFFIXES, *SparseMatrix.NAMES))


def why_not_users_class(cls: type) -> str | None:
    """Return why *cls* is not one of the user's importable classes, or None."""
    if cls.__module__ == "__main__":
        return (
            f"class {cls.__qualname__} is defined in the program itself (__main__); "
            "move it to app_types.py"
        )
    package = sys.modules.get(cls.__module__.partition(".")[0])
    path = getattr(package, "__file__", None) or _STANDARD_LIBRARY
    if "site-packages" in path or "dist-packages" in path or path.startswith(_STANDARD_LIBRARY):
        return f"{full_name(cls)} is not a class of yours"
    return None


def _result_package(module: str) -> str | None:
    """Return the entry of `_RESULT_PACKAGES` that contains *module*, or None."""
    for package in _RESULT_PACKAGES:
        if f"{module}.".startswith(f"{package}."):
            return package
    return None


def _is_among(cls: object, classes: Iterable[type]) -> bool:
    """Return whether *cls* is one of *classes*, without calling a metaclass's __eq__."""
    return any(cls is other for other in classes)


def _name_of_class(value: Any) -> tuple[str, str] | None:
    """Return the module and the qualified name of a class; None for all other values."""
    # isinstance() would consult value.__class__, which an object can override.
    return (value.__module__, value.__qualname__) if issubclass(type(value), type) else None


def _classes_defined_in(module: str, prefix: str, names: Mapping[str, Any]) -> Iterator[type]:
    """Yield the classes in the namespace *names* that *module* defines rather than imports."""
    for name, value in list(names.items()):
        if _name_of_class(value) == (module, prefix + name):
            yield value
            yield from _classes_defined_in(module, value.__qualname__ + ".", vars(value))


_GETTERS = "itemgetter", "attrgetter", "methodcaller"


def rebuilder_for(cls: type, trusted: bool = False) -> Rebuilder:
    """Return the shape of *cls*; a `Refused` one if it can not be rebuilt by value."""
    if cls is imported_attribute("functools", "partial"):
        return PartialRebuilder(cls, False)
    if cls.__module__ == "operator" and any(
        cls is imported_attribute("operator", name) for name in _GETTERS
    ):
        return GetterRebuilder(cls, False)
    reason = find_objection(cls, trusted)
    if reason is not None:
        return RefusingRebuilder(cls, reason)
    if cls.__module__.startswith("scipy.sparse.") and cls.__name__ in SparseMatrix.NAMES:
        return SparseMatrix(cls, False)
    if is_enum(cls):
        return EnumRebuilder(cls, trusted)
    if issubclass(cls, tuple):
        return TupleRebuilder(cls, trusted)
    for base in (list, dict):
        if issubclass(cls, base):
            return Container(cls, trusted, base)
    for scalar in SCALARS:
        if issubclass(cls, scalar):
            return ScalarRebuilder(cls, trusted, scalar)
    return InstanceRebuilder(cls, trusted)
