"""Finds the variables that a function can read or change.

The search follows the functions, classes and modules that it uses, as long as they belong to the
user.  The master uses this to record and restore what ``make_calls`` sets.
"""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from pyboinc.codec.class_checks import slots_of
from pyboinc.slave.program import names_in
from pyboinc.users_files import is_users_file, users_file

_FUNCTION_WRAPPERS: dict[type, tuple[str, ...]] = {
    MethodType: ("__func__",),
    partial: ("func",),
    staticmethod: ("__func__",),
    classmethod: ("__func__",),
    property: ("fget", "fset", "fdel"),
    functools.cached_property: ("func",),
    functools._lru_cache_wrapper: ("__wrapped__",),
}
"""Maps each type that wraps a function to the attributes that hold that function."""

CALLABLE_TYPES = (FunctionType, type, ModuleType, *_FUNCTION_WRAPPERS)
"""The types whose instances lead to more code: callables and modules."""

_CONTAINER_TYPES = frozenset({dict, list, tuple, set, frozenset})
_PLAIN_TYPES = frozenset({int, float, complex, bool, str, bytes, type(None)})

_MAX_ATTRIBUTE_DEPTH = 3
"""How many levels of attributes are followed, as in ``study.settings.grid.size``."""


class Unset:
    """A placeholder for the value of an unbound name."""


class Variable(NamedTuple):
    """A variable that outlives a function call: its value, and a way to assign to it."""

    value: Any
    bind: Callable[[Any], object]
    """Assigns a new value to the variable, or deletes it if given ``Unset()``."""
    has_parts: bool = False
    """Whether the value's attributes are tracked as separate variables."""


class Dependencies:
    """Collects by name the ``variables`` that *function* and its callees can read or change.

    Attributes of the user's objects count as separate variables, such as ``study.calls``.
    """

    def __init__(self, function: Callable[..., object]) -> None:
        self.variables: dict[str, Variable] = {}
        self._pending: list[Any] = [function]
        self._seen: dict[int, Any] = {}  # holds the objects, so that their ids are not reused
        while self._pending:
            item = self._pending.pop()
            if id(item) not in self._seen and belongs_to_user(item):
                self._seen[id(item)] = item
                self._pending += _callees_of(item)
                for name, variable in _variables_of(item):
                    self._add(name, variable)

    def _add(self, name: str, variable: Variable, depth: int = 0) -> None:
        value = variable.value
        self._pending += _callables_in(value)
        if type(value) is ModuleType:
            return
        has_parts = (
            depth < _MAX_ATTRIBUTE_DEPTH and id(value) not in self._seen and has_attributes(value)
        )
        self.variables[name] = variable._replace(has_parts=has_parts)
        if has_parts:
            self._seen[id(value)] = value
            for attribute, part in attributes_of(value).items():
                self._add(f"{name}.{attribute}", part, depth + 1)


def belongs_to_user(value: Any) -> bool:
    """Return whether a function, class, object or module is the user's rather than a package's.

    No method of *value* is called, because it could have side effects.
    """
    cls = type(value)
    if cls in _FUNCTION_WRAPPERS:
        return any(belongs_to_user(getattr(value, name)) for name in _FUNCTION_WRAPPERS[cls])
    if cls is FunctionType:
        path = value.__code__.co_filename  # "<...>" for a notebook cell
        return path.startswith("<") or is_users_file(os.path.abspath(path))
    if cls is ModuleType:
        name = value.__name__
    else:
        name = value.__module__ if issubclass(cls, type) else cls.__module__
    return name == "__main__" or users_file(sys.modules.get(name)) != ""


def has_attributes(value: Any) -> bool:
    """Whether *value* is an instance of a user's class whose only state is its attributes."""
    new: Any = type(value).__new__  # subclasses of dict or list have a different __new__
    if new is not object.__new__ or not belongs_to_user(value):
        return False
    return type(getattr(value, "__dict__", None)) is dict or bool(slots_of(type(value)))


def attributes_of(owner: Any) -> dict[str, Variable]:
    """Return an object's attributes by name, from both its ``__dict__`` and its slots."""
    namespace = getattr(owner, "__dict__", None)
    attributes = {}
    if type(namespace) is dict:
        for name, value in namespace.items():
            attributes[name] = Variable(value, partial(_bind_key, namespace, name))
    for name, slot in slots_of(type(owner)).items():
        try:
            value = slot.__get__(owner)
        except AttributeError:
            value = Unset()
        attributes[name] = Variable(value, partial(_bind_slot, slot, owner))
    return attributes


def _callables_in(value: Any) -> list[Any]:
    """Return the callables that *value* leads to: itself, its class, or those of its items.

    This finds the functions in a dictionary, and the methods of the objects in a list.
    """
    callables: dict[int, Any] = {}
    seen_containers: set[int] = set()
    pending = [value]
    while pending:
        item = pending.pop()
        if type(item) not in _CONTAINER_TYPES:
            code = item if _may_be_called(item) else type(item)
            callables[id(code)] = code
        elif id(item) not in seen_containers:
            seen_containers.add(id(item))
            members = item.values() if type(item) is dict else item
            if not _PLAIN_TYPES.issuperset(map(type, members)):
                pending += members
    return list(callables.values())


def _may_be_called(value: Any) -> bool:
    return issubclass(type(value), CALLABLE_TYPES)


def _callees_of(item: Any) -> Iterator[Any]:
    """Yield the code that a function, class or object leads to other than through variables."""
    cls = type(item)
    if cls in _FUNCTION_WRAPPERS:
        yield from (getattr(item, name) for name in _FUNCTION_WRAPPERS[cls])
    if cls is MethodType:
        owner = item.__self__  # the class itself, for a class method
        yield owner if issubclass(type(owner), type) else type(owner)
    elif issubclass(cls, type):
        yield from item.__bases__
        yield from filter(_may_be_called, vars(item).values())
    elif cls not in CALLABLE_TYPES and callable(item):
        yield item.__call__


def _variables_of(item: Any) -> Iterator[tuple[str, Variable]]:
    """Yield the name and the variable for each variable of a function, class or module."""
    cls = type(item)
    if cls is partial:
        for number, value in enumerate([*item.args, *item.keywords.values()]):
            yield f"argument {number}", Variable(value, _bind_nothing)
    elif cls is MethodType:
        for name, variable in _variables_of_method(item).items():
            yield f"{item.__qualname__}.{name}", variable
    elif issubclass(cls, type):
        for name, value in vars(item).items():
            if not name.startswith("__") and not _may_be_called(value):
                yield f"{item.__qualname__}.{name}", _attribute_variable(item, name, value)
    elif cls is FunctionType:
        yield from _variables_of_function(item)
    elif cls is ModuleType:
        names = [name for name in vars(item) if not name.startswith("__")]
        yield from _global_variables(vars(item), names)


def _variables_of_function(function: FunctionType) -> Iterator[tuple[str, Variable]]:
    """Yield a function's closure variables, defaults, attributes, and the globals that it uses."""
    prefix, code = function.__qualname__, function.__code__
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        try:
            variable = Variable(cell.cell_contents, partial(setattr, cell, "cell_contents"))
        except ValueError:
            continue  # the cell is still empty
        yield f"{prefix}.{name}", variable
    defaults = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    for number, value in enumerate(defaults):
        yield f"{prefix}'s default {number}", Variable(value, _bind_nothing)
    for name, value in vars(function).items():
        yield f"{prefix}.{name}", _attribute_variable(function, name, value)
    yield from _global_variables(function.__globals__, sorted(names_in(code)))


def _attribute_variable(owner: Any, name: str, value: Any) -> Variable:
    return Variable(value, partial(_bind_attribute, owner, name))


def _variables_of_method(method: MethodType) -> dict[str, Variable]:
    """Return the attributes of the object bound to *method*, and those the method may add."""
    owner, code = method.__self__, getattr(method.__func__, "__code__", None)
    names = names_in(code) if code is not None and hasattr(owner, "__dict__") else set()
    names -= {name for cls in type(owner).__mro__ for name in vars(cls)}
    added = {name: _attribute_variable(owner, name, Unset()) for name in names}
    return {**added, **attributes_of(owner)}


def _global_variables(
    namespace: dict[str, Any], names: Iterable[str]
) -> Iterator[tuple[str, Variable]]:
    """Yield the variables with these *names* from a module's *namespace*."""
    prefix = "" if namespace.get("__name__") == "__main__" else f"{namespace.get('__name__')}."
    for name in names:
        value = namespace.get(name, Unset())  # a function may create a new global
        yield f"{prefix}{name}", Variable(value, partial(_bind_key, namespace, name))


def _bind_key(namespace: dict[str, Any], name: str, value: object) -> None:
    if isinstance(value, Unset):
        namespace.pop(name, None)
    else:
        namespace[name] = value


def _bind_slot(slot: Any, owner: Any, value: object) -> None:
    if not isinstance(value, Unset):
        slot.__set__(owner, value)
    elif hasattr(owner, slot.__name__):
        slot.__delete__(owner)


def _bind_attribute(owner: Any, name: str, value: object) -> None:
    if isinstance(value, Unset):
        delattr(owner, name)
    else:
        setattr(owner, name, value)


def _bind_nothing(value: object) -> None:
    """Do nothing: defaults and the arguments of a partial cannot be rebound."""
