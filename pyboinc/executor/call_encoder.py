"""Encodes function calls that are sent to volunteers' computers.

Thousands of calls often share one data set: as an argument, in a ``functools.partial``, or in a
library's wrapper around the function.  Large values are therefore encoded once, and calls refer to
them by name; the codec calls such a reference a *part*.  Functions and classes (*definitions*) are
also referred to by name, because code is sent only in the function's signed archive.
"""

from __future__ import annotations

import logging
import os
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from types import MethodType, SimpleNamespace
from typing import Any
from weakref import WeakValueDictionary

from pyboinc import codec
from pyboinc.codec.class_checks import imported_attribute
from pyboinc.codec.inspection import COLLECTIONS, MAPPINGS
from pyboinc.codec.rebuilders import FunctionRebuilder, Rebuilder
from pyboinc.codec.registry import Registry, rebuilder_for
from pyboinc.errors import EncodeError
from pyboinc.executor.pickles import is_unnamed_function
from pyboinc.executor.program_calls import PLAIN_VALUE_BYTES, Arguments
from pyboinc.executor.program_state import is_users_path
from pyboinc.reuse.call_recorder import looks_like_path
from pyboinc.slave.calls import PLAIN_TYPES, portable_paths
from pyboinc.slave.calls.call_runner import (
    CALLS_BUDGET,
    EncodedNamespace,
    NamedClass,
    replace_items,
)

LARGE_VALUE_BYTES = 1 << 12
"""Values of at least this size are encoded separately from their calls."""


@dataclass(eq=False)
class LargeValue:
    """A large value that is encoded once; calls refer to it by ``name``."""

    name: str
    data: bytes
    item: Any
    """The original object."""
    files: set[str]
    """The files whose paths the value contains."""


class _PathEncoder(Registry):
    """A codec registry that encodes paths of the user's files relative to *job_directory*.

    ``files`` collects every file that the encoded values refer to, by absolute or relative path.
    """

    def __init__(self, job_directory: str) -> None:
        super().__init__({})
        self._job_directory = job_directory
        self.files: set[str] = set()

    def persistent_id(self, item: Any) -> str | None:
        """Return the portable name of *item* if it is a path, else None; record it in ``files``."""
        if isinstance(item, str | Path) and looks_like_path(str(item)) and os.path.isfile(item):
            self.files.add(os.path.abspath(item))
        return portable_paths.encode_path(item, self._job_directory, is_users_path)

    def persistent_load(self, name: str) -> Any:
        """Return the path that a portable *name* stands for."""
        return portable_paths.decode_path(name, self._job_directory)


class AllClasses(Registry):
    """A codec registry that accepts every class the program has loaded."""

    def find_rebuilder(self, module: str, name: str) -> Rebuilder | None:
        """Return how to rebuild objects of the class with this name."""
        cls = imported_attribute(module, name)
        # Trusted: calls come with a signed archive, so `__setstate__` may run.
        return rebuilder_for(cls, trusted=True) if isinstance(cls, type) else None


class CallEncoder(_PathEncoder, AllClasses):
    """Encodes calls, and collects the values and definitions that they refer to.

    ``uses`` counts the calls that refer to each large value and each file.  ``definitions`` holds
    the functions, classes and other objects that must be sent in the archive.
    """

    def __init__(self, job_directory: str) -> None:
        super().__init__(job_directory)
        self.uses: Counter[str] = Counter()
        self.definitions: dict[str, Any] = {}
        #: the packages that define the types of the arguments
        self.packages: set[str] = set()
        self.functions = _FunctionsByName(self)  # type: ignore[assignment]  # only `get` is used
        self._by_digest: WeakValueDictionary[bytes, LargeValue] = WeakValueDictionary()
        self._call_values: dict[str, LargeValue] = {}
        #: cache by ``id``; None marks a value that contains objects and is encoded with its call
        self._values_by_id: dict[int, LargeValue | None] = {}

    def begin_calls(self) -> None:
        """Start a group of calls submitted together; a shared object is encoded once per group."""
        self._values_by_id.clear()

    def encode(
        self, own_function: Any, arguments: Arguments, generator_states: list[str], name: str
    ) -> tuple[bytes, dict[str, LargeValue]]:
        """Return the encoded call and the large values that it refers to.

        *own_function* is the function to call, or None for the archive's function.  *name* is used
        in error messages.  *generator_states* belong to the random generators in *arguments*.
        """
        try:
            return self._encode_value((own_function, False, generator_states, *arguments), name)
        except EncodeError:
            replaced = replace_items(arguments, self._stand_in_for)
            if replaced is arguments:
                self._raise_for_bad_argument(arguments, name)
                raise
            return self._encode_value((own_function, True, generator_states, *replaced), name)

    def _raise_for_bad_argument(self, arguments: Arguments, function: str) -> None:
        """Raise an ``EncodeError`` naming the first argument that can't be encoded, if any."""
        positional, keywords = arguments
        numbered = {f"argument {number}": value for number, value in enumerate(positional, 1)}
        for name, value in {**numbered, **keywords}.items():
            self._encode_value(value, f"{name} of {function}()")

    def _encode_value(self, value: Any, description: str) -> tuple[bytes, dict[str, LargeValue]]:
        self._call_values, self.files = {}, set()
        data = codec.encode(value, description, self, CALLS_BUDGET)
        self.files |= {path for large in self._call_values.values() for path in large.files}
        self.uses.update([*self._call_values, *self.files])
        return data, self._call_values

    def _stand_in_for(self, value: Any) -> Any:
        """Return an encodable stand-in for a class or ``SimpleNamespace``; else *value* itself."""
        if type(value) is SimpleNamespace:
            return EncodedNamespace(replace_items(vars(value), self._stand_in_for))
        return NamedClass(self.add_definition(value)) if isinstance(value, type) else value

    def add_definition(self, definition: Any) -> str:
        """Register an object to be sent in the archive; return the name that calls use for it."""
        module = getattr(definition, "__module__", "")
        qualname = getattr(definition, "__qualname__", "")
        if qualname and imported_attribute(module, qualname) is definition:
            name = f"{module}:{qualname}"
        else:
            name = self._invent_name(definition)
        self.definitions[name] = definition
        return name

    def _invent_name(self, definition: Any) -> str:
        """Return a name for an object that can't be imported; the same name each time."""
        for name, known in self.definitions.items():
            if known is definition:
                return name
        return f"{type(definition).__name__}-{len(self.definitions):032}"

    def name_count(self) -> int:
        """Count the classes and definitions seen so far; an increase requires a new archive."""
        return len(self.by_class) + len(self.definitions)

    def classes(self) -> list[type]:
        """Return the classes that have instances in the encoded calls."""
        return [
            cls
            for cls, rebuilder in [*self.by_class.items()]
            if type(rebuilder) is not FunctionRebuilder
        ]

    def persistent_load(self, name: str) -> Any:
        """Return the original object that *name* refers to."""
        if name in self._call_values:
            return self._call_values[name].item
        return self.definitions[name] if name in self.definitions else super().persistent_load(name)

    def persistent_id(self, item: Any) -> str | None:
        """Return the name by which calls refer to *item*, or None to encode it inline."""
        if type(item) in PLAIN_TYPES and type(item) not in (str, bytes):
            return None
        if isinstance(item, re.Pattern | logging.Logger) or is_unnamed_function(item):
            return self.add_definition(item)
        self.packages.add(type(item).__module__.partition(".")[0])
        if path := super().persistent_id(item):
            return path
        if _plain_data_size(item) < LARGE_VALUE_BYTES:
            return None
        if id(item) not in self._values_by_id:
            self._values_by_id[id(item)] = self._encode_large_value(item)
        large = self._values_by_id[id(item)]
        if large is None:
            return None
        name = large.name
        if name in self._call_values:  # equal but distinct objects: the call may mutate one
            name = f"{len(self._call_values)}-{name}"
        self._call_values[name] = large
        return name

    def _encode_large_value(self, item: Any) -> LargeValue | None:
        encoder = _PathEncoder(self._job_directory)
        try:
            data = codec.encode(item, "a part of the call", encoder, CALLS_BUDGET)
        except EncodeError:  # it contains instances of classes
            return None
        digest = blake2b(data, digest_size=16).digest()
        large = self._by_digest.get(digest)
        if large is None:
            large = LargeValue(f"{type(item).__name__}-{digest.hex()}", data, item, encoder.files)
            self._by_digest[digest] = large
        return large


class _FunctionsByName:
    """Finds functions by name, and adds them to the encoder's definitions."""

    def __init__(self, encoder: CallEncoder) -> None:
        self._encoder = encoder
        #: keeps ids stable for the codec: each access to a class method creates a new object
        self._class_methods: dict[Any, Any] = {}

    def get(self, key: tuple[str, str]) -> Callable[..., Any] | None:
        """Return the function for a ``(module, name)`` *key*, or None if there is none."""
        function = imported_attribute(*key)
        if function is None or isinstance(function, type) or not callable(function):
            return None
        if isinstance(function, MethodType):
            function = self._class_methods.setdefault(function, function)
        cls = type(function)
        rebuilder = self._encoder.by_class.setdefault(cls, FunctionRebuilder(cls))
        if type(rebuilder) is not FunctionRebuilder:
            return None
        rebuilder.names[id(function)] = key
        self._encoder.definitions[":".join(key)] = function
        return function  # type: ignore[no-any-return]  # checked by callable()


def _plain_data_size(item: Any) -> int:
    """Estimate the size of *item* in bytes; 0 for small collections and for non-plain data."""
    cls = type(item)
    if cls in (str, bytes, bytearray):
        return len(item)
    if cls in COLLECTIONS or cls in MAPPINGS:
        items = [*item, *item.values()] if cls in MAPPINGS else item
        size = PLAIN_VALUE_BYTES * len(items)
        is_large = size >= LARGE_VALUE_BYTES
        return size if is_large and PLAIN_TYPES.issuperset(map(type, items)) else 0
    if cls.__module__.partition(".")[0] not in ("numpy", "pandas"):
        return 0
    if hasattr(cls, "nbytes"):
        return int(item.nbytes)
    return int(item.memory_usage().sum()) if hasattr(cls, "memory_usage") else 0
