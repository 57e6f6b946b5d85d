"""Computes keys (hashes) of objects in memory: equal keys mean that a function behaves the same.

A function's key covers everything that it can reach by name: the functions, classes and values of
the script and the user's modules, and the versions of the packages that they use.  Line numbers,
comments and docstrings are ignored.  So is the state of random generators, because each call gets
its own random streams (:mod:`pyboinc.slave.calls.random_streams`).
"""

from __future__ import annotations

import copyreg
import dis
import functools
import os
import pickle
import re
import sys
import threading
import time
import types
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from enum import Enum
from hashlib import blake2b, sha256
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc.codec.class_checks import imported_attribute
from pyboinc.slave.calls import PLAIN_TYPES
from pyboinc.slave.calls.random_generators import is_generator
from pyboinc.users_files import users_file

_KEY_BYTES = 16
_CO_NEWLOCALS = 0x2  # the code flag that distinguishes functions from modules and classes
_STAT_START_TIME = 19  # the index of starttime in /proc/self/stat, counted after the command

AUTOMATIC_ATTRIBUTES = frozenset({"__dict__", "__weakref__", "__doc__", "__module__", "_abc_impl"})
_IGNORED_CLASS_ATTRIBUTES = AUTOMATIC_ATTRIBUTES | {
    "__annotations__",
    "__annotations_cache__",
    "__firstlineno__",
    "__static_attributes__",
    "__slotnames__",  # Python sets it when an instance is first copied
}
_GENERATOR_STAND_IN = b"random numbers"
_LOCK_TYPES = ("_thread.lock", "_thread.RLock")
_DYNAMIC_LOOKUPS = {"vars", "getattr", "globals", "eval", "exec", "import_module", "__import__"}
"""Functions that let code look up objects by computed names."""

_GLOBAL_OPERATIONS = {"LOAD_GLOBAL", "LOAD_NAME", "STORE_GLOBAL", "IMPORT_NAME"}

_DEFINITION_TYPES = types.FunctionType | types.ModuleType | type
_DESCRIPTOR_TYPES = (property, classmethod, staticmethod, functools.cached_property)

_VIEW_TYPES: dict[type, Callable[[Any], Any]] = {
    types.MappingProxyType: dict,
    memoryview: bytes,
    type({}.keys()): list,
    type({}.values()): list,
    type({}.items()): list,
}
"""Maps each type that is only a view of another object to a function that copies its content."""


def digest(*data: bytes) -> bytes:
    """Return the key of *data*."""
    return blake2b(b"\0".join(data), digest_size=_KEY_BYTES).digest()


def text_of(value: Any) -> bytes:
    """Serialise a plain value, or a tuple of plain values, for hashing."""
    try:
        return repr(value).encode("utf-8", "surrogatepass")
    except ValueError:  # repr refuses integers of more than 4300 digits
        return pickle.dumps(value, 5)


def key_of(value: Any) -> bytes:
    """Return the key of *value* and everything reachable from it."""
    reached = Reached()
    reached.add(value, "value")
    return reached.key()


class Reached:
    """Collects the keys of everything that is reachable from a function or an argument.

    When hashing a function's arguments, pass the function's *names_read*.  With *ignores_clock*,
    all values that were read from a clock get the same key.
    """

    def __init__(self, names_read: Iterable[str] = (), *, ignores_clock: bool = False) -> None:
        self.keys: dict[str, bytes] = {}
        """The key of each function, class, variable and package, by its name."""
        self.variables: dict[tuple[str, str], Any] = {}
        """The user's variables, by module and name."""
        self.names_read = set(names_read)
        """The names of the variables and attributes that the reached functions read."""
        self.packages: set[str] = set()
        """The third-party packages reached."""
        self.modules: set[str] = set()
        """The third-party packages and standard library modules reached."""

        # Objects whose state the keys leave out.
        self.generators: dict[str, Any] = {}
        """The random generators, by the name of the variable that holds each."""
        self.locks: dict[int, Any] = {}
        self.clock_readings: list[float | datetime] = []
        self.argparse_objects: list[Any] = []
        self.has_shared_memory = False
        """Whether shared memory was reached, in which a call might leave its result."""
        self.hides_files = False
        """Whether a cache or an open file may hold something that the program has read."""

        # The state of the search.
        self._ignores_clock = ignores_clock
        self._pending: list[types.FunctionType | type] = []
        #: holds each object next to its name, so that its ``id`` is not reused
        self._names_by_id: dict[int, tuple[Any, str]] = {}
        self._name_counts: Counter[str] = Counter()
        self._current_name = ""
        self._generators_by_name: dict[str, dict[int, Any]] = defaultdict(dict)

    def key(self) -> bytes:
        """Return the combined key of everything reached."""
        return digest(*(f"{name} ".encode() + key for name, key in sorted(self.keys.items())))

    def add(self, value: Any, name: str) -> None:
        """Add *value* under *name*, along with everything reachable from it."""
        self._add_value(name, value)
        self._add_pending()
        name_count = -1
        while name_count < len(self.names_read):  # an option may be a function that reads others
            name_count = len(self.names_read)
            self._add_command_line_options()
            self._add_pending()

    def _add_command_line_options(self) -> None:
        """Add only the options that are read, so that a new ``--output`` changes no key."""
        reads_all = "vars" in self.names_read or "__dict__" in self.names_read
        for number, options in enumerate(self.argparse_objects):
            for option, value in vars(options).items():
                if reads_all or option in self.names_read:
                    self._add_value(f"arguments {number}.{option}", value)

    def add_dynamic_lookups(self) -> None:
        """If the code looks up computed names, also add the definitions that no code mentions."""
        script = _code_of_script()
        if script is None or self.names_read.isdisjoint(_DYNAMIC_LOOKUPS):
            return
        modules = [module for module in list(sys.modules.values()) if users_file(module)]
        mentioned = _names_mentioned(script, modules)
        for module in modules:
            candidates = {name for name in vars(module) if not name.startswith("__")}
            if module.__name__ == "__main__" or module.__name__.rpartition(".")[2] in mentioned:
                candidates -= mentioned
            self._add_globals(frozenset(candidates), frozenset(), vars(module))
        self._add_pending()

    def _add_pending(self) -> None:
        while self._pending:
            item = self._pending.pop()
            if isinstance(item, types.FunctionType):
                self._add_function(item)
            else:
                self._add_class(item)

    def _add_value(self, name: str, value: Any) -> None:
        if name not in self.keys:
            self.keys[name] = b""  # a placeholder that ends cycles
            outer_name, self._current_name = self._current_name, name
            self.keys[name] = self.key_of(value)
            self._current_name = outer_name

    def add_by_attribute(self, name: str, value: Any) -> None:
        """Add *value* one attribute at a time, so that a change can be reported by name."""
        attributes = _instance_attributes(value)
        for attribute, item in attributes.items():
            self._add_value(f"{name}.{attribute}", item)
        self._add_value(name, type(value) if attributes else value)

    def key_of(self, value: Any) -> bytes:
        """Return the key of *value*; functions and classes inside it contribute only a name."""
        if self._ignores_clock and _is_clock_reading(value):
            self.clock_readings.append(value)
            return digest(b"a time")
        if type(value) in PLAIN_TYPES:
            return digest(text_of(value))
        # Try fast mode first: without pickle's memo, equal strings get equal keys even if they are
        # distinct objects.  A cyclic value needs the memo, and an unpicklable one tolerant mode.
        for is_fast, is_tolerant in ((True, False), (False, False), (False, True)):
            file = _HashingFile()
            pickler = _KeyPickler(file, self, is_tolerant)
            pickler.fast = is_fast
            try:
                pickler.dump(value)
            except Exception:  # noqa: BLE001  # a cycle, or an unpicklable part
                continue
            return file.hash.digest()
        return os.urandom(_KEY_BYTES)  # nested too deeply to inspect, so equal to nothing

    def name_of(self, item: Any) -> str:
        """Return a name for a function, class or module, and queue the user's for inspection.

        A function that a package generated, such as a decorator's wrapper, is queued too.
        """
        if id(item) not in self._names_by_id:
            self._names_by_id[id(item)] = item, self._new_name(item)
        _, name = self._names_by_id[id(item)]
        return name

    def _new_name(self, item: Any) -> str:
        module = item.__name__ if isinstance(item, types.ModuleType) else str(item.__module__)
        is_function = isinstance(item, types.FunctionType)
        if not is_users(module):
            self._add_package(module.partition(".")[0])
            if not is_function or imported_attribute(module, item.__qualname__) is item:
                return f"{module}:{getattr(item, '__qualname__', '')}"
        if isinstance(item, types.ModuleType):
            return module
        name = f"{module}:{item.__qualname__}"
        if is_function:
            name += f" {_code_key(item.__code__).hex()[:8]}"  # lambdas share a name
        self._pending.append(item)
        self._name_counts[name] += 1  # a loop can create many closures with one name
        return _numbered(name, self._name_counts[name])

    def _add_package(self, package: str) -> None:
        self.modules.add(package)
        if package in sys.modules and package not in sys.stdlib_module_names:
            self.packages.add(package)
            self.keys[f"package {package}"] = _package_key(package)

    def add_generator(self, generator: Any) -> None:
        """Record a random generator under the name of the variable that is being hashed."""
        name = self._current_name
        generators = self._generators_by_name[name]
        if id(generator) not in generators:
            generators[id(generator)] = generator
            self.generators[_numbered(name, len(generators))] = generator

    def _add_function(self, function: types.FunctionType) -> None:
        name, code, closure = self.name_of(function), function.__code__, closure_of(function)
        for variable in code.co_freevars:
            self._add_value(f"{name}.{variable}", closure.get(variable, "empty"))
        self._add_value(f"{name}.defaults", (function.__defaults__, function.__kwdefaults__))
        self._add_defaults(function)
        self._add_value(f"{name}.attributes", vars(function))
        self.keys[name] = _code_key(code)
        global_names, all_names = _names_used(code)
        module = sys.modules.get(str(function.__module__))
        if is_users(function.__module__):
            self._add_globals(global_names, all_names, function.__globals__)
        elif function.__globals__ is not getattr(module, "__dict__", None):  # created by `exec`
            for variable in global_names & function.__globals__.keys():
                self._add_value(f"{name}.{variable}", function.__globals__[variable])

    def _add_defaults(self, function: types.FunctionType) -> None:
        """Register the function's defaults as a variable if the program may have mutated them."""
        values = [value for value in function.__defaults__ or () if not callable(value)]
        is_mutable = any(type(value) not in PLAIN_TYPES for value in values)
        has_name = imported_attribute(function.__module__, function.__qualname__) is function
        if has_name and is_mutable:
            variable = str(function.__module__), f"{function.__qualname__}.__defaults__"
            self.variables[variable] = function.__defaults__

    def _add_globals(
        self, names: frozenset[str], attributes: frozenset[str], namespace: dict[str, Any]
    ) -> None:
        """Add the *names* of *namespace*, and the *attributes* of any modules among them."""
        self.names_read |= attributes
        module_name = str(namespace.get("__name__"))
        sends_all_variables = not is_importable(module_name)
        for name in names:
            # Fall back to sys.modules, because a function may import a module locally.
            value: Any = namespace.get(name, sys.modules.get(name))
            if name not in namespace and value is None:
                continue
            if sends_all_variables and name in namespace:
                self.variables[module_name, name] = value
            cls = type(value)  # `isinstance` would consult the object's __class__
            if issubclass(cls, types.ModuleType):
                self._add_module(value, attributes, importer=module_name)
            elif issubclass(cls, types.FunctionType | type):
                self.keys[f"{module_name}.{name}"] = self.name_of(value).encode()
                is_alias = value.__name__ != name  # the program may have chosen among several
                if is_alias or (value.__module__ == "__main__" and cls is types.FunctionType):
                    self.variables[module_name, name] = value
            else:
                self.add_by_attribute(f"{module_name}.{name}", value)
                self.variables[module_name, name] = value

    def _add_module(
        self, module: types.ModuleType, attributes: frozenset[str], importer: str
    ) -> None:
        """Add those *attributes* that *module* has; *importer* names the module that uses it."""
        names = attributes & vars(module).keys()
        if self.name_of(module) not in sys.modules or not is_users(module.__name__):
            self._add_module_settings(module, names)
        elif names and module.__name__ != importer:
            self._add_globals(frozenset(names), attributes, vars(module))

    def _add_module_settings(self, module: types.ModuleType, names: Iterable[str]) -> None:
        """Add the plain values that the program may have set in an installed *module*.

        Some live in an object whose methods are the module's functions, as in ``calendar``.
        """
        for name in names:
            attribute = vars(module)[name]
            if isinstance(attribute, types.MethodType) and not is_generator(attribute.__self__):
                settings = dict(getattr(attribute.__self__, "__dict__", {}))
            elif name.startswith("__"):
                continue
            else:
                settings = {name: attribute}
            for setting, value in settings.items():
                if type(value) in PLAIN_TYPES:
                    self._add_value(f"{module.__name__}.{setting}", value)

    def _add_class(self, cls: type) -> None:
        name = self.name_of(cls)
        # A class that cannot be imported is sent whole, and the members of an enum never change.
        has_variables = is_importable(cls.__module__) and not issubclass(cls, Enum)
        for attribute, value in vars(cls).items():
            if attribute in _IGNORED_CLASS_ATTRIBUTES:
                continue
            self._add_value(f"{name}.{attribute}", value)
            if has_variables and not attribute.startswith("__") and not hasattr(value, "__get__"):
                self.variables[str(cls.__module__), f"{cls.__qualname__}.{attribute}"] = value
        base_names = [self.name_of(base) for base in cls.__mro__[1:]]
        self.keys[name] = digest(" ".join(base_names).encode())


def _numbered(name: str, occurrence: int) -> str:
    return name if occurrence == 1 else f"{name} {occurrence}"


class _HashingFile:
    """A file that only hashes what is written to it."""

    def __init__(self) -> None:
        self.hash = blake2b(digest_size=_KEY_BYTES)

    def write(self, data: Any) -> int:
        self.hash.update(data)
        return memoryview(data).nbytes


class _KeyPickler(pickle.Pickler):
    """A pickler whose output for a value is the same in every process."""

    fast: bool

    def __init__(self, file: _HashingFile, reached: Reached, is_tolerant: bool) -> None:
        super().__init__(file, 5)
        self._reached = reached
        self._is_tolerant = is_tolerant

    def persistent_id(self, value: Any) -> Any:
        if type(value) in (set, frozenset):
            return b"set", *sorted(map(self._reached.key_of, value))
        return None

    def reducer_override(self, value: Any) -> Any:
        if value is _token:
            return NotImplemented
        stand_in = self._stand_in_for(value)
        return NotImplemented if stand_in is None else (_token, stand_in)

    def _stand_in_for(self, value: Any) -> tuple[Any, ...] | None:
        """Return what to hash in place of *value*, or None if its ordinary pickle will do.

        Pickle's memo sees whether two stand-ins are one tuple, so even that is part of a key.
        """
        reached, cls = self._reached, type(value)
        if isinstance(value, _DEFINITION_TYPES):
            return (reached.name_of(value).encode(),)
        if is_generator(value):
            reached.add_generator(value)
            return (_GENERATOR_STAND_IN,)
        if _is_shared_memory(value):
            reached.has_shared_memory = True
            return (b"shared",)
        if cls in _VIEW_TYPES:
            return (_VIEW_TYPES[cls](value),)
        if isinstance(value, functools._lru_cache_wrapper):
            reached.hides_files |= value.cache_info().currsize > 0
            return b"cached", value.__wrapped__
        if isinstance(value, _DESCRIPTOR_TYPES):
            attributes = "fget", "fset", "__func__", "func"  # where each type keeps its functions
            return b"member", [getattr(value, attribute, None) for attribute in attributes]
        if cls.__name__ == "ndarray" and value.dtype != object:
            return (_key_of_array(value),)
        if cls.__module__ == "argparse":
            reached.argparse_objects.append(value)
            return (b"arguments",)
        if isinstance(value, threading.Condition):  # its other attributes only track waiters
            return b"condition", value._lock  # type: ignore[attr-defined]
        if isinstance(value, threading.Thread):
            return (b"thread",)
        class_name = f"{cls.__module__}.{cls.__qualname__}"
        if class_name in _LOCK_TYPES:
            reached.locks[id(value)] = value
            return (b"lock",)
        if self._is_tolerant:
            try:
                value.__reduce_ex__(4)
            except Exception:  # noqa: BLE001  # an open file, say: use its attributes instead
                reached.hides_files = True
                return class_name.encode(), getattr(value, "__dict__", None)
        return None


@functools.cache
def _process_start_time() -> float:
    """Return the start time of this process, in seconds since boot."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    return int(fields[_STAT_START_TIME]) / os.sysconf("SC_CLK_TCK")


def _is_clock_reading(value: Any) -> bool:
    """Whether *value* could have been read from a clock since this process started."""
    if type(value) not in (float, datetime) or not sys.platform.startswith("linux"):
        return False
    age = time.clock_gettime(time.CLOCK_BOOTTIME) - _process_start_time()
    if type(value) is datetime:
        return 0 <= (datetime.now(value.tzinfo) - value).total_seconds() <= age
    if value.is_integer():  # a whole number was probably typed by the user
        return False
    return any(0 <= clock() - value <= age for clock in (time.time, time.monotonic))


def _is_shared_memory(value: Any) -> bool:
    """Whether other processes see writes to *value*, as with a shared array, queue or mmap."""
    while type(value).__name__ == "ndarray" and value.base is not None:
        value = value.base
    if isinstance(value, memoryview):
        value = value.obj
    if type(value).__name__ == "memmap":
        return bool(value.flags.writeable)
    module = type(value).__module__
    if module.startswith("multiprocessing.") and not module.endswith(".synchronize"):
        return True
    return "_wrapper" in getattr(value, "__dict__", ())  # a RawArray


def _instance_attributes(value: Any) -> dict[str, Any]:
    """Return the attributes of an instance of a user's class, if they are its whole state."""
    if not is_users(type(value).__module__):
        return {}
    try:
        constructor, arguments, state, *other_state = value.__reduce_ex__(2)
    except Exception:  # noqa: BLE001  # the class forbids copying, or reduces differently
        return {}
    if constructor is not copyreg.__newobj__ or arguments != (type(value),):  # type: ignore[attr-defined]
        return {}
    return state if type(state) is dict and not any(other_state) else {}


def _token(*_: Any) -> None:
    """Stands in for an object in a pickle that is only hashed.  Renaming it would change keys."""


def _key_of_array(array: Any) -> bytes:
    # SHA-256 is hardware-accelerated on most processors.
    key = sha256(repr((array.dtype.descr, array.shape)).encode())
    if array.nbytes:
        contiguous = array if array.flags.c_contiguous else array.copy()
        key.update(contiguous.reshape(-1).view("u1").data)
    return key.digest()


@functools.cache
def is_users(module: str | None) -> bool:
    """Whether *module* names the script, a notebook, or one of the user's own modules."""
    return module in ("__main__", "__mp_main__") or bool(users_file(sys.modules.get(module or "")))


def is_importable(module: str) -> bool:
    """Whether other processes can import *module*; they cannot import a notebook."""
    main = sys.modules["__main__"]
    return module != "__main__" or os.path.isfile(getattr(main, "__file__", None) or "")


@functools.cache
def _package_key(package: str) -> bytes:
    """Return the key of an installed package: a hash of its RECORD, which has each file's hash.

    A package without a RECORD is identified by the content of its main file.
    """
    module = sys.modules.get(package)
    path = getattr(module, "__file__", None) or next(iter(getattr(module, "__path__", [])), "")
    site_packages = Path(path).parent.parent if hasattr(module, "__path__") else Path(path).parent
    # Matches a line of a RECORD that lists "package.py" or a file in "package/".
    line_pattern = re.compile(rb"^%b(\.py|/[^.,]+.*)," % re.escape(package).encode(), re.MULTILINE)
    records = list(site_packages.glob("*.dist-info/RECORD"))
    records.sort(key=lambda record: package not in str(record))  # the likely ones first
    for record in records:
        content = record.read_bytes()
        if line_pattern.search(content):
            return digest(content)
    return digest(Path(path).read_bytes()) if os.path.isfile(path) else b""


def _code_of_script() -> types.CodeType | None:
    """Return the code object of the running script; None in a notebook."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None:
        if frame.f_globals is vars(sys.modules["__main__"]) and frame.f_code.co_name == "<module>":
            return frame.f_code
        frame = frame.f_back
    return None


def closure_of(function: types.FunctionType) -> dict[str, Any]:
    """Return the values that *function* takes from enclosing functions, by name."""
    values = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable is still unbound
            values[name] = cell.cell_contents
    return values


@functools.cache
def _code_key(code: types.CodeType) -> bytes:
    """Return the key of compiled code, ignoring line numbers, file name and docstrings."""
    constants = list(code.co_consts)
    is_function = code.co_flags & _CO_NEWLOCALS
    if is_function and constants and type(constants[0]) is str:
        constants[0] = None  # the docstring
    names = repr((code.co_names, code.co_varnames, code.co_freevars, code.co_flags)).encode()
    exception_table = getattr(code, "co_exceptiontable", b"")
    return digest(code.co_code, names, exception_table, *map(_constant_text, constants))


def _constant_text(constant: Any) -> bytes:
    if isinstance(constant, types.CodeType):
        return _code_key(constant)
    if isinstance(constant, frozenset):
        return repr(sorted(map(repr, constant))).encode("utf-8", "surrogatepass")
    return text_of(constant)


class _NamesUsed(NamedTuple):
    global_names: frozenset[str]
    """Global variables and imported modules."""
    all_names: frozenset[str]
    """Those, and attributes too."""


@functools.cache
def _names_used(code: types.CodeType) -> _NamesUsed:
    """Return the names that *code* and the functions nested in it use.

    If the code calls ``getattr``, its string constants count as names too.  A name that a script
    merely defines does not count as used.
    """
    global_names: set[str] = set()
    all_names: set[str] = set()
    for instruction in dis.get_instructions(code):
        if instruction.opname in _GLOBAL_OPERATIONS:
            global_names.add(instruction.argval)
        if instruction.opcode in dis.hasname and instruction.opname != "STORE_NAME":
            all_names.add(instruction.argval)
    if "getattr" in all_names:
        all_names.update(_strings_in(code.co_consts))
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            nested = _names_used(constant)
            global_names |= nested.global_names
            all_names |= nested.all_names
    return _NamesUsed(frozenset(global_names), frozenset(all_names))


def _names_mentioned(script: types.CodeType, modules: Iterable[types.ModuleType]) -> set[str]:
    """Return every name that the *script* or a function of these *modules* uses."""
    names = set(_names_used(script).all_names)
    for module in modules:
        for value in list(vars(module).values()):
            if isinstance(value, types.FunctionType):
                names |= _names_used(value.__code__).all_names
    return names


def _strings_in(constants: Iterable[Any]) -> Iterator[str]:
    for constant in constants:
        if type(constant) is str:
            yield constant
        elif type(constant) in (tuple, frozenset):
            yield from _strings_in(constant)
