"""Finds what a function uses: variables, and the functions, classes and modules that it calls.

If these are the user's, what they use is found as well.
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
from pyboinc.slave.code_names import names_in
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
"""Types of objects that call a function, and their attributes with that function."""

CALLABLE_TYPES = (FunctionType, type, ModuleType, *_FUNCTION_WRAPPERS)
"""Types of what a function calls, and of modules, in which it finds other functions."""

_CONTAINER_TYPES = frozenset({dict, list, tuple, set, frozenset})
_PLAIN_TYPES = frozenset({int, float, complex, bool, str, bytes, type(None)})

_MAX_ATTRIBUTE_DEPTH = 3
"""How deep the attributes of objects are followed, as in ``study.settings.grid.size``."""


class Unset:
    """The value of a name that has no value."""


class Variable(NamedTuple):
    """A variable outside of a function."""

    value: Any
    bind: Callable[[Any], object]
    """Gives the variable another value, or removes it if that is ``Unset()``."""
    has_parts: bool = False
    """Whether the attributes of its value are variables of their own."""


class Dependencies:
    """The ``variables`` that *function*, and what it calls, can read and change, by their names.

    The attributes of the user's objects are variables of their own, as in ``study.calls``.
    """

    def __init__(self, function: Callable[..., object]) -> None:
        self.variables: dict[str, Variable] = {}
        self._pending: list[Any] = [function]
        self._seen: dict[int, Any] = {}  # has the objects, so that no other gets the id of one
        while self._pending:
            item = self._pending.pop()
            if id(item) not in self._seen and is_users(item):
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


def is_users(value: Any) -> bool:
    """Return whether a function, class, object or module is the user's, and not of a package.

    This calls no method of *value*, because that could do anything.
    """
    cls = type(value)
    if cls in _FUNCTION_WRAPPERS:
        return any(is_users(getattr(value, name)) for name in _FUNCTION_WRAPPERS[cls])
    if cls is FunctionType:
        path = value.__code__.co_filename  # for a notebook's cell a name in angle brackets
        return path.startswith("<") or is_users_file(os.path.abspath(path))
    if cls is ModuleType:
        name = value.__name__
    else:
        name = value.__module__ if issubclass(cls, type) else cls.__module__
    return name == "__main__" or users_file(sys.modules.get(name)) != ""


def has_attributes(value: Any) -> bool:
    """Whether *value* is an object of the user's that holds nothing but its attributes."""
    new: Any = type(value).__new__  # a class that is derived from dict or list has another one
    return (
        new is object.__new__
        and is_users(value)
        and (type(getattr(value, "__dict__", None)) is dict or bool(slots_of(type(value))))
    )


def attributes_of(owner: Any) -> dict[str, Variable]:
    """Return the attributes of an object, in its dictionary and in its slots, by name."""
    names = getattr(owner, "__dict__", None)
    attributes = {}
    if type(names) is dict:
        for name, value in names.items():
            attributes[name] = Variable(value, partial(_bind_key, names, name))
    for name, slot in slots_of(type(owner)).items():
        try:
            value = slot.__get__(owner)
        except AttributeError:
            value = Unset()
        attributes[name] = Variable(value, partial(_bind_slot, slot, owner))
    return attributes


def _callables_in(value: Any) -> list[Any]:
    """Return *value* if a function may call it, otherwise its class; for a container, of each item.

    So functions in a dictionary are found, and the methods of objects in a list.
    """
    seen_objects: dict[int, Any] = {}
    pending = [value]
    while pending:
        item = pending.pop()
        cls = type(item)
        code = item if cls in _CONTAINER_TYPES or _may_be_called(item) else cls
        if id(code) not in seen_objects:
            seen_objects[id(code)] = code
            items = item.values() if cls is dict else item if cls in _CONTAINER_TYPES else ()
            if not _PLAIN_TYPES.issuperset(map(type, items)):
                pending += items
    return [code for code in seen_objects.values() if type(code) not in _CONTAINER_TYPES]


def _may_be_called(value: Any) -> bool:
    return issubclass(type(value), CALLABLE_TYPES)


def _callees_of(item: Any) -> Iterator[Any]:
    """Yield what a function, class or object calls, except for what is in variables."""
    cls = type(item)
    if cls in _FUNCTION_WRAPPERS:
        yield from (getattr(item, name) for name in _FUNCTION_WRAPPERS[cls])
    if cls is MethodType:
        owner = item.__self__  # the class itself if this is a class method
        yield owner if issubclass(type(owner), type) else type(owner)
    elif issubclass(cls, type):
        yield from [
            *item.__bases__,
            *(member for member in vars(item).values() if _may_be_called(member)),
        ]
    elif cls not in CALLABLE_TYPES and callable(item):
        yield item.__call__


def _variables_of(item: Any) -> Iterator[tuple[str, Variable]]:
    """Yield the variables that a function, a class or a module has, by name."""
    cls = type(item)
    if cls is partial:
        for number, value in enumerate([*item.args, *item.keywords.values()]):
            yield f"argument {number}", Variable(value, _bind_nothing)
    elif cls is MethodType:
        for name, variable in _attributes_for(item).items():
            yield f"{item.__qualname__}.{name}", variable
    elif issubclass(cls, type):
        for name, value in vars(item).items():
            if not name.startswith("__") and not _may_be_called(value):
                yield (
                    f"{item.__qualname__}.{name}",
                    Variable(value, partial(_bind_attribute, item, name)),
                )
    elif cls is FunctionType:
        for name, cell in zip(item.__code__.co_freevars, item.__closure__ or (), strict=True):
            try:
                variable = Variable(cell.cell_contents, partial(setattr, cell, "cell_contents"))
            except ValueError:
                continue  # it has no value yet
            yield f"{item.__qualname__}.{name}", variable
        defaults = [*(item.__defaults__ or ()), *(item.__kwdefaults__ or {}).values()]
        for number, value in enumerate(defaults):
            yield f"{item.__qualname__}'s default {number}", Variable(value, _bind_nothing)
        for name, value in vars(item).items():
            yield (
                f"{item.__qualname__}.{name}",
                Variable(value, partial(_bind_attribute, item, name)),
            )
        yield from _global_variables(item.__globals__, sorted(names_in(item.__code__)))
    elif cls is ModuleType:
        yield from _global_variables(
            vars(item), [name for name in vars(item) if not name.startswith("__")]
        )


def _attributes_for(method: MethodType) -> dict[str, Variable]:
    """Return the attributes of the object that *method* belongs to, and those that it can add."""
    owner, code = method.__self__, getattr(method.__func__, "__code__", None)
    names = names_in(code) if code is not None and hasattr(owner, "__dict__") else set()
    names -= {name for cls in type(owner).__mro__ for name in vars(cls)}
    added = {name: Variable(Unset(), partial(_bind_attribute, owner, name)) for name in names}
    return {**added, **attributes_of(owner)}


def _global_variables(
    namespace: dict[str, Any], names: Iterable[str]
) -> Iterator[tuple[str, Variable]]:
    """Yield those of a module's variables that have these *names*."""
    module = "" if namespace.get("__name__") == "__main__" else f"{namespace.get('__name__')}."
    for name in names:
        value = namespace.get(name, Unset())  # a function can set a global that nobody else has
        yield f"{module}{name}", Variable(value, partial(_bind_key, namespace, name))


def _bind_key(names: dict[str, Any], name: str, value: object) -> None:
    if isinstance(value, Unset):
        names.pop(name, None)
    else:
        names[name] = value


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
    """Do nothing, because a default or an argument can't be replaced by another object."""
