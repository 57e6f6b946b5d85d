"""Encodes the arguments of a pool's calls so that they can be sent to hosts.

Each function has one :class:`CallEncoder`.  It is a *registry* of the codec: a table of the classes
and functions that may be encoded.

Three kinds of items are replaced by a name instead of being encoded with the call:

* paths of the user's files, which differ on each computer;
* *definitions* (functions and classes), because code is sent only in the function's signed archive;
* large values, because thousands of calls often share one data set.

As in ``pickle``, the codec passes every object to ``persistent_id``, which returns a name or None;
``persistent_load`` maps the name back to the object.
"""

from __future__ import annotations

import logging
import os
import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from types import MethodType, SimpleNamespace
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from pyboinc import codec
from pyboinc.codec.class_checks import PLAIN_TYPES, imported_attribute
from pyboinc.codec.inspection import COLLECTIONS, MAPPINGS
from pyboinc.codec.rebuilders import FunctionRebuilder, Rebuilder
from pyboinc.codec.registry import Registry, new_rebuilder
from pyboinc.errors import EncodeError
from pyboinc.executor import pickles
from pyboinc.executor.function_pickling import is_local_function
from pyboinc.executor.local.recording.native_use import looks_like_path
from pyboinc.executor.named_directories import NamedDirectories
from pyboinc.executor.paths_in_text import expand_home, home_files_in
from pyboinc.executor.program_calls import (
    FUNCTION_TYPES,
    PLAIN_VALUE_BYTES,
    WRAPPER_ATTRIBUTES,
    Arguments,
)
from pyboinc.executor.variable_pickler import encode_users_path
from pyboinc.introspection.sentinels import is_sentinel, variables_holding
from pyboinc.slave import portable_paths
from pyboinc.slave.call_format import CALLS_BUDGET
from pyboinc.slave.calls.call_runner import EncodedNamespace, replace_items
from pyboinc.slave.random_generators import generators_in

_LARGE_VALUE_BYTES = 1 << 12

_NAME_SUFFIX_LENGTH = 32
"""Names of large values and of anonymous definitions end in this many hexadecimal digits."""


@dataclass(eq=False)
class LargeValue:
    """A large argument that is encoded separately, and that calls refer to by ``name``.

    ``data`` is the encoded form of ``original``.  ``files`` are the existing files whose paths
    occur in the value.
    """

    name: str
    data: bytes
    original: Any
    files: set[str]


class EncodedCall(NamedTuple):
    """A call's bytes, with the large values and the files that it refers to."""

    data: bytes
    large_values: dict[str, LargeValue]
    files: set[str]


class LoadedClassRegistry(Registry):
    """A codec registry that accepts every class the program has loaded.

    A *rebuilder* is the codec's object for loading the instances of one class.  A registry keeps
    those that it has used in ``by_class``.
    """

    def find_rebuilder(self, module: str, name: str) -> Rebuilder | None:
        cls = imported_attribute(module, name)
        # Calls come with a signed archive, so they are trusted and `__setstate__` may run.
        return new_rebuilder(cls, trusted=True) if isinstance(cls, type) else None


class _PathRegistry(Registry):
    """A codec registry for plain data, which encodes paths in a form that works on any computer.

    It also collects in ``files`` the paths that refer to existing files.
    """

    def __init__(self, job_directory: str, named_directories: NamedDirectories) -> None:
        super().__init__({})
        self._job_directory = job_directory
        self._named_directories = named_directories
        self.files: set[str] = set()

    def persistent_id(self, item: Any) -> str | None:
        is_path = isinstance(item, Path) or (isinstance(item, str) and looks_like_path(item))
        self._named_directories.note(item)
        if is_path and os.path.isfile(path := expand_home(str(item))):
            self.files.add(os.path.abspath(path))
        elif type(item) is str and "/" in item:
            self.files.update(map(os.path.abspath, home_files_in(item, self._job_directory)))
        return encode_users_path(item, self._job_directory)

    def persistent_load(self, name: str) -> Any:
        return portable_paths.decode_path(name, self._job_directory)


class CallEncoder(LoadedClassRegistry):
    """Encodes calls, and collects what the archive must contain for them."""

    def __init__(self, job_directory: str) -> None:
        super().__init__({})
        self.definitions: dict[str, Any] = {}
        """The definitions that calls refer to, by the names that stand for them."""
        # A *local* function is one that can't be imported by name, such as a lambda or a closure.
        # This is the pickle of each such definition, made when a call first referred to it.
        self._original_pickles: dict[str, bytes] = {}
        # The local functions that need not be compared with that pickle until `forget_objects`.
        self._checked_names: set[str] = set()
        self.packages: set[str] = set()
        """The packages that define the types of the arguments."""
        self.method_names: set[str] = set()
        """The names of the bound methods among the arguments."""
        self.use_counts: Counter[str] = Counter()
        """How many calls refer to each large value and each file."""
        self.functions = _OnDemandFunctions(self)
        self._job_directory = job_directory
        # Each large object is encoded once, and only one copy of equal encodings is kept.
        self._large_by_name: WeakValueDictionary[str, LargeValue] = WeakValueDictionary()
        # The object is stored too, so that its id cannot be reused by another object.
        self._large_by_id: dict[int, tuple[Any, LargeValue | None]] = {}
        # Likewise, each callable object that was tested, and whether the codec has refused it.
        self._unencodable_by_id: dict[int, tuple[Any, bool]] = {}
        self.named_directories = NamedDirectories(job_directory)
        # The files and the large values that the call being encoded refers to.
        self._paths = _PathRegistry(job_directory, self.named_directories)
        self._values_of_call: dict[str, LargeValue] = {}

    def encode(
        self,
        arguments: Arguments,
        name: str,
        function: Any = None,
        generator_states: Sequence[str] = (),
    ) -> EncodedCall:
        """Encode one call with these *arguments*; *name* is the function's name for error messages.

        *function* is None if the host is to call the function in the archive.  Otherwise it is the
        object to call instead, such as another closure with the same code.
        *generator_states* has a digest for each random generator in *arguments* that the host must
        reseed.
        """
        states = list(generator_states)
        with suppress(EncodeError):
            return self._encode_value((function, False, states, *arguments), name)
        # Retry in a slower mode, which also handles classes, wrapper objects, built-in methods and
        # `SimpleNamespace` objects.  Setting `class_id` turns that mode on in the codec.
        replaced = replace_items(arguments, _stand_in_for)
        has_placeholders = replaced is not arguments
        self.class_id = self._add_definition
        try:
            return self._encode_value((function, has_placeholders, states, *replaced), name)
        except EncodeError:
            self._raise_for_bad_argument(replaced, name)
            raise
        finally:
            self.class_id = None

    def forget_objects(self) -> None:
        """Forget what is known about large objects and closures, which the program may mutate.

        Call this each time that the program submits calls.
        """
        self._large_by_id.clear()
        self._unencodable_by_id.clear()
        self._checked_names.clear()

    def freeze_changed_functions(self) -> None:
        """Restore each local function in ``definitions`` to its state when calls referred to it.

        Call this before the archive is built, since the program may have changed a closure.
        """
        for name in [*self._original_pickles]:
            self._freeze_if_changed(name)

    def _freeze_if_changed(self, name: str) -> None:
        """Replace a local function with a copy of the original, if its closure has changed."""
        if name in self._original_pickles and name not in self._checked_names:
            self._checked_names.add(name)
            if _try_pickle(self.definitions[name]) != self._original_pickles[name]:
                self.definitions[name] = pickles.loads(self._original_pickles.pop(name))

    def definition_count(self) -> int:
        """Count the functions, methods and classes that calls have referred to so far."""
        return len(self.by_class) + len(self.definitions) + len(self.method_names)

    def classes(self) -> list[type]:
        """Return the classes of the objects that the calls so far have contained."""
        rebuilders = self.by_class.copy()  # another thread may be adding to it
        return [cls for cls in rebuilders if type(rebuilders[cls]) is not FunctionRebuilder]

    def _encode_value(self, value: Any, description: str) -> EncodedCall:
        self._values_of_call = {}
        self._paths.files = set()
        data = codec.encode(value, description, self, CALLS_BUDGET)
        files = self._paths.files.union(*(large.files for large in self._values_of_call.values()))
        self.use_counts.update([*self._values_of_call, *files])
        return EncodedCall(data, self._values_of_call, files)

    def _raise_for_bad_argument(self, arguments: Arguments, function_name: str) -> None:
        """Encode each argument on its own, so that the ``EncodeError`` names the one at fault."""
        for place, value in arguments_by_place(arguments, function_name).items():
            self._encode_value(value, place)

    def _add_definition(self, definition: Any) -> str:
        """Register an object to be sent in the archive; return the name that calls use for it."""
        module = getattr(definition, "__module__", "")
        qualname = getattr(definition, "__qualname__", "")
        has_name = qualname and imported_attribute(module, qualname) is definition
        if has_name and not _is_wrapper_object(definition):
            name = f"{module}:{qualname}"
        else:
            name = self._name_of_local(definition)
        self.definitions[name] = definition
        return name

    def _name_of_local(self, definition: Any) -> str:
        """Name an object that cannot be imported.  A function gets a new name when it changes."""
        known_names = [name for name, other in self.definitions.items() if other is definition]
        for name in known_names:
            self._freeze_if_changed(name)
            if self.definitions[name] is definition:
                return name
        name = f"{type(definition).__name__}-{len(self.definitions):0{_NAME_SUFFIX_LENGTH}}"
        may_change = is_local_function(definition) or _is_wrapper_object(definition)
        if may_change and (state := _try_pickle(definition)):
            self._original_pickles[name] = state
            self._checked_names.add(name)
        return name

    def _is_unencodable_wrapper(self, item: Any) -> bool:
        """Whether *item* is a wrapper object that the codec rejects, so it must be a definition."""
        # A definition loses the state of its random generators, so such an object stays an error.
        if not _is_wrapper_object(item) or generators_in(item):
            return False
        if id(item) not in self._unencodable_by_id:
            self._unencodable_by_id[id(item)] = item, False  # stops the recursion
            try:
                codec.encode(item, "a callable object", self, CALLS_BUDGET)
            except EncodeError:
                self._unencodable_by_id[id(item)] = item, True
        return self._unencodable_by_id[id(item)][1]

    def _add_large_value(self, item: Any) -> str | None:
        """Attach *item* to the current call; return its name, or None if it must be inline."""
        if id(item) not in self._large_by_id:
            self._large_by_id[id(item)] = item, self._encode_large_value(item)
        _, large = self._large_by_id[id(item)]
        if large is None:
            return None
        name = large.name
        # Equal but distinct objects get distinct names, because the call may mutate one of them.
        if name in self._values_of_call:
            name = f"{len(self._values_of_call)}-{name}"
        self._values_of_call[name] = large
        return name

    def _encode_large_value(self, item: Any) -> LargeValue | None:
        paths = _PathRegistry(self._job_directory, self.named_directories)
        try:
            data = codec.encode(item, "a part of the call", paths, CALLS_BUDGET)
        except EncodeError:  # the value contains instances of classes
            return None
        digest = blake2b(data, digest_size=_NAME_SUFFIX_LENGTH // 2).hexdigest()
        name = f"{type(item).__name__}-{digest}"
        return self._large_by_name.setdefault(name, LargeValue(name, data, item, paths.files))

    def _is_definition(self, item: Any) -> bool:
        """Whether *item* must be sent in the archive, rather than with the call."""
        if is_sentinel(item) and variables_holding(item):
            return True
        if isinstance(item, re.Pattern | logging.Logger) or is_local_function(item):
            return True
        is_slow_mode = self.class_id is not None
        return is_slow_mode and self._is_unencodable_wrapper(item)

    # The codec calls the next two methods for each object.

    def persistent_id(self, item: Any) -> str | None:
        if type(item) in PLAIN_TYPES and type(item) not in (str, bytes):
            return None
        if self._is_definition(item):
            return self._add_definition(item)
        if type(item) is MethodType:
            self.method_names.add(getattr(item, "__name__", ""))
        self.packages.add(type(item).__module__.partition(".")[0])
        if path := self._paths.persistent_id(item):
            return path
        return self._add_large_value(item) if _is_large_plain_data(item) else None

    def persistent_load(self, name: str) -> Any:
        if name in self._values_of_call:
            return self._values_of_call[name].original
        if name in self.definitions:
            return self.definitions[name]
        return self._paths.persistent_load(name)


class _OnDemandFunctions(dict[tuple[str, str], Any]):
    """A registry's table of allowed functions, which allows every function that is looked up.

    Each of these functions is added to the *encoder*'s definitions, so that the archive has it.
    """

    def __init__(self, encoder: CallEncoder) -> None:
        self._encoder = encoder
        self._class_methods: dict[Any, Any] = {}

    def __bool__(self) -> bool:
        # An empty table would make the codec's error messages say that no functions are allowed.
        return True

    def get(self, module_and_name: tuple[str, str], default: Any = None, /) -> Any:
        function = imported_attribute(*module_and_name)
        if isinstance(function, type) or not callable(function):
            return default
        # Each access to a class method creates a new object.  Keep the first, so that its id is
        # stable.
        if isinstance(function, MethodType):
            function = self._class_methods.setdefault(function, function)
        cls = type(function)
        rebuilder = self._encoder.by_class.setdefault(cls, FunctionRebuilder(cls))
        if type(rebuilder) is not FunctionRebuilder:
            return default
        rebuilder.names[id(function)] = module_and_name
        self._encoder.definitions[":".join(module_and_name)] = function
        return function


def arguments_by_place(arguments: Arguments, function_name: str) -> dict[str, Any]:
    """Return the *arguments* keyed by labels for messages, such as "argument 1 of fit()"."""
    positional, keywords = arguments
    numbered = {f"argument {number}": value for number, value in enumerate(positional, 1)}
    return {f"{name} of {function_name}()": value for name, value in (numbered | keywords).items()}


def _stand_in_for(value: Any) -> Any:
    """Return an encodable stand-in for a ``SimpleNamespace``; else *value*."""
    if type(value) is SimpleNamespace:
        return EncodedNamespace(replace_items(vars(value), _stand_in_for))
    return value


def _is_wrapper_object(item: Any) -> bool:
    """Whether *item* is a callable object with a function's name, like a class-based decorator."""
    is_object = callable(item) and not isinstance(item, (*FUNCTION_TYPES, MethodType))
    return is_object and not WRAPPER_ATTRIBUTES.isdisjoint(getattr(item, "__dict__", ()))


def _try_pickle(function: Any) -> bytes:
    """Pickle a local *function* with its closure; return b"" if that is impossible."""
    try:
        return pickles.dumps(function)
    except Exception:  # noqa: BLE001  # pickling the archive's definitions reports this
        return b""


def _is_large_plain_data(item: Any) -> bool:
    cls = type(item)
    if cls in (str, bytes, bytearray):
        return len(item) >= _LARGE_VALUE_BYTES
    if cls in COLLECTIONS or cls in MAPPINGS:
        items = [*item, *item.values()] if cls in MAPPINGS else item
        is_large = PLAIN_VALUE_BYTES * len(items) >= _LARGE_VALUE_BYTES
        return is_large and PLAIN_TYPES.issuperset(map(type, items))
    if cls.__module__.partition(".")[0] not in ("numpy", "pandas"):
        return False
    if hasattr(cls, "nbytes"):
        return int(item.nbytes) >= _LARGE_VALUE_BYTES
    return hasattr(cls, "memory_usage") and int(item.memory_usage().sum()) >= _LARGE_VALUE_BYTES
