"""Pickles the program's variables for another process that imports the same script.

Functions and classes are pickled by name where possible.  Otherwise a function is pickled by the
location of its code in a file or notebook cell, and a class by its attributes.  NumPy and pandas
values go through :mod:`pyboinc.codec`.  ``by_value`` rebuilds all of these in the other process.
"""

from __future__ import annotations

import dataclasses
import functools
import io
import linecache
import marshal
import os
import pickle
import sys
import threading
from collections.abc import Mapping
from enum import EnumType
from types import CodeType, FunctionType, MemberDescriptorType, ModuleType
from typing import Any

from pyboinc import codec
from pyboinc.codec.class_checks import imported_attribute
from pyboinc.reuse.object_keys import AUTOMATIC_ATTRIBUTES, Reached, closure_of, is_importable
from pyboinc.slave.calls import by_value
from pyboinc.slave.calls.portable_paths import encode_path
from pyboinc.slave.calls.random_streams import (
    generator_class_names,
    is_generator,
    module_of_generator,
)
from pyboinc.users_files import is_users_file

_MAX_PATH_LENGTH = 1000
_SENTINELS = {
    id(value): name
    for name, value in vars(dataclasses).items()
    if name.strip("_").isupper() and not isinstance(value, str | type)
}
"""Objects that dataclasses compare by identity, such as ``MISSING``, by ``id``."""

_LOCK_FACTORIES: dict[type, Any] = {
    type(threading.Lock()): threading.Lock,
    type(threading.RLock()): threading.RLock,
}


def pickle_with_variables(
    value: Any, reached: Reached, folder: str = ""
) -> tuple[bytes, set[tuple[str, str]]]:
    """Pickle *value* together with the variables that it refers to, listed in *reached*.

    Also return the names of unpicklable variables, which keep the values that importing the script
    gives them.  If *folder* is given, paths are encoded relative to it.
    """

    def pickled(variables: Mapping[Any, Any]) -> bytes:
        file = io.BytesIO()
        _Pickler(file, reached.generators, folder).dump((value, variables))
        return file.getvalue()

    try:
        return pickled(reached.variables), set()
    except Exception:  # noqa: BLE001  # the user's classes may raise anything
        picklable = {}
        for name, variable in reached.variables.items():
            try:
                pickled({name: variable})
                picklable[name] = variable
            except Exception:  # noqa: BLE001  # skip this variable
                continue
    return pickled(picklable), reached.variables.keys() - picklable.keys()


def is_users_path(text: str) -> bool:
    """Whether *text* is the path of one of the user's files or folders, which may not exist yet."""
    folder = os.path.dirname(text)
    could_be_path = len(text) <= _MAX_PATH_LENGTH and "\0" not in text and text.strip("/")
    if not could_be_path or not is_users_file(text):
        return False
    return os.path.lexists(text) or (folder != "/" and os.path.isdir(folder))


class _Pickler(pickle.Pickler):
    """A pickler that also handles modules, paths, locks, code, and unnamed functions and classes.

    A random generator is pickled as its name in *generators*, without its state, because each call
    gets its own random stream.
    """

    def __init__(self, file: io.BytesIO, generators: Mapping[str, Any], folder: str) -> None:
        super().__init__(file, protocol=4)
        self._generators = {id(item): name for name, item in generators.items()}
        self._folder = folder

    def persistent_id(self, value: Any) -> Any:
        if isinstance(value, ModuleType):
            return (value.__name__,)
        if self._folder and (name := encode_path(value, self._folder, is_users_path)):
            return name
        if not is_generator(value):
            return None
        name = module_of_generator(value) or self._generators.get(id(value), "")
        return (name, *generator_class_names(value)) if name else None

    def reducer_override(self, value: Any) -> Any:
        if type(value).__module__.partition(".")[0] in ("numpy", "pandas"):
            try:
                data = codec.encode(value, "a variable", None, by_value.SIGNED_BUDGET)
            except codec.EncodeError:
                return NotImplemented
            return by_value.decode_array, (data,)
        if isinstance(value, CodeType):
            return _reduce_code(value)
        if isinstance(value, classmethod | staticmethod):
            return type(value), (value.__func__,)
        if isinstance(value, property):
            return property, (value.fget, value.fset, value.fdel, value.__doc__)
        if isinstance(value, functools.cached_property):
            return functools.cached_property, (value.func,)
        if type(value) in _LOCK_FACTORIES:
            return _LOCK_FACTORIES[type(value)], ()  # each process has its own
        if id(value) in _SENTINELS:
            return getattr, (dataclasses, _SENTINELS[id(value)])
        if type(value) is FunctionType:
            return _reduce_function(value)
        if isinstance(value, type) and not _can_import(value):
            return _reduce_class(value)
        return NotImplemented


def _can_import(definition: FunctionType | type) -> bool:
    """Whether another process can find a function or class by its name."""
    module = definition.__module__
    found = imported_attribute(module, definition.__qualname__)
    return found is definition and is_importable(module)


def _reduce_code(code: CodeType) -> tuple[Any, ...]:
    source = _source_of(code.co_filename)
    if source:
        place = source, code.co_name, code.co_firstlineno
        codes = by_value.codes_in_line(*place)
        if code in codes:
            return by_value.code_from_source, (*place, codes.index(code))
    # The code was generated by a library, or its source was edited after the program started.
    return by_value.code_from_bytes, (marshal.dumps(code), list(sys.version_info[:2]))


def _source_of(file: str) -> str | bytes:
    """Return the path of a user's *file*, the source of a cell or ``-c`` command, or ``b""``."""
    if os.path.isfile(file):
        return os.path.abspath(file) if is_users_file(os.path.abspath(file)) else b""
    if file == "<string>" and "-c" in sys.orig_argv:
        return sys.orig_argv[sys.orig_argv.index("-c") + 1].encode()
    return "".join(linecache.getlines(file)).encode()


def _reduce_function(function: FunctionType) -> Any:
    """Reduce *function* for pickle; return ``NotImplemented`` if its name is enough."""
    if not _can_import(function):
        return _reduce_function_by_value(function)
    if function.__module__ != "__main__" or function.__closure__:
        return NotImplemented
    defaults = function.__defaults__, function.__kwdefaults__
    return by_value.function_of_script, (function.__qualname__, function.__code__, *defaults)


def _reduce_function_by_value(function: FunctionType) -> tuple[Any, ...]:
    module = sys.modules.get(function.__module__)
    is_in_module = function.__globals__ is getattr(module, "__dict__", None)
    variables: dict[str, Any] = {}
    if not is_in_module:
        names = function.__globals__.keys() & {*function.__code__.co_names}
        variables = {name: function.__globals__[name] for name in names}
    arguments = function.__code__, function.__module__, function.__qualname__, is_in_module
    defaults = function.__defaults__, function.__kwdefaults__
    state = *defaults, vars(function), variables, closure_of(function)
    return by_value.make_function, arguments, state, None, None, by_value.fill_function


def _reduce_class(cls: type) -> tuple[Any, ...]:
    initial_namespace = {"__module__": cls.__module__, "__qualname__": cls.__qualname__}
    if "__slots__" in vars(cls):
        initial_namespace["__slots__"] = vars(cls)["__slots__"]
    left_out = AUTOMATIC_ATTRIBUTES | initial_namespace.keys()
    if isinstance(cls, EnumType):
        members: Mapping[str, Any] = cls.__members__
        initial_namespace |= {name: member.value for name, member in members.items()}
        left_out |= {name for name in vars(cls) if name[0] == "_"} | initial_namespace.keys()
    attributes = {
        name: item
        for name, item in vars(cls).items()
        if name not in left_out and not isinstance(item, MemberDescriptorType)
    }
    arguments = type(cls), cls.__name__, cls.__bases__, initial_namespace
    return by_value.make_class, arguments, attributes, None, None, by_value.fill_class
