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
from datetime import datetime
from enum import Enum
from hashlib import blake2b, sha256
from pathlib import Path
from typing import Any

from pyboinc.codec.class_checks import loaded
from pyboinc.slave.calls import PLAIN_TYPES
from pyboinc.slave.calls.random_streams import is_generator
from pyboinc.users_files import users_file

_KEY_BYTES = 16
_CO_NEWLOCALS = 0x2  # the code flag that distinguishes functions from modules and classes
_STAT_START_TIME = 19  # the index of starttime in /proc/self/stat, counted after the command

_IGNORED_CLASS_ATTRIBUTES = {
    *("__dict__", "__weakref__", "__doc__", "__module__", "__firstlineno__", "_abc_impl"),
    *("__static_attributes__", "__annotations__", "__annotations_cache__"),
    "__slotnames__",  # Python sets it when an instance is first copied
}
_LOCK_TYPES = ("_thread.lock", "_thread.RLock")
_DYNAMIC_LOOKUPS = {"vars", "getattr", "globals", "eval", "exec", "import_module", "__import__"}
"""Functions that let code look up objects by computed names."""

_DEFINITION_TYPES = types.FunctionType | types.ModuleType | type

_VIEW_TYPES: dict[type, Callable[[Any], Any]] = {
    types.MappingProxyType: dict,
    memoryview: bytes,
    **dict.fromkeys(map(type, ({}.keys(), {}.values(), {}.items())), list),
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

    When hashing a function's arguments, pass the attributes that the function reads as *names*.
    """

    def __init__(self, names: Iterable[str] = ()) -> None:
        self.keys: dict[str, bytes] = {}
        """The key of each function, class, variable and package, by its name."""
        self.variables: dict[tuple[str, str], Any] = {}
        """The user's variables, by module and name."""
        self.packages: set[str] = set()
        """The third-party packages reached."""
        self.modules: set[str] = set()
        """The third-party packages and standard library modules reached."""
        self.generators: dict[str, Any] = {}
        """The random generators, by the name of the variable that holds each."""
        self.locks: dict[int, Any] = {}
        self.is_shared = False
        """Whether shared memory was reached, in which a call might leave its result."""
        self.hides_files = False
        """Whether a cache or an open file may hold something that the program has read."""
        self.times: list[Any] | None = None
        """If a list, it collects the values read from a clock, which then all get the same key."""
        self.names = set(names)
        """The attribute names that the reached functions read."""
        self._pending: list[types.FunctionType | type] = []
        self._argparse_objects: list[Any] = []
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
        # Only the command-line options that are read count: a new --output changes no key.
        name_count = -1
        while name_count < len(self.names):  # an option may be a function that reads more options
            name_count = len(self.names)
            for number, options in enumerate(self._argparse_objects):
                for option, setting in vars(options).items():
                    if not self.names.isdisjoint({option, "vars", "__dict__"}):
                        self._add_value(f"arguments {number}.{option}", setting)
            self._add_pending()

    def add_unnamed(self) -> None:
        """If the code looks up computed names, also add the definitions that no code mentions."""
        script = _code_of_script()
        if script is None or self.names.isdisjoint(_DYNAMIC_LOOKUPS):
            return
        modules = [module for module in list(sys.modules.values()) if users_file(module)]
        values = [value for module in modules for value in vars(module).values()]
        codes = [value.__code__ for value in values if isinstance(value, types.FunctionType)]
        named = {name for code in (script, *codes) for names in _names_used(code) for name in names}
        for module in modules:
            own = {name for name in vars(module) if not name.startswith("__")}
            if module.__name__ == "__main__" or module.__name__.rpartition(".")[2] in named:
                own -= named
            self._add_names(frozenset(own), frozenset(), vars(module))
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
            outer, self._current_name = self._current_name, name
            self.keys[name] = self.key_of(value)
            self._current_name = outer

    def note_object(self, name: str, value: Any) -> None:
        """Add *value* one attribute at a time, so that a change can be reported by name."""
        attributes = _attributes(value)
        for attribute, item in attributes.items():
            self._add_value(f"{name}.{attribute}", item)
        self._add_value(name, type(value) if attributes else value)

    def key_of(self, value: Any) -> bytes:
        """Return the key of *value*; functions and classes inside it contribute only a name."""
        if self.times is not None and _is_clock_reading(value):
            self.times.append(value)
            return digest(b"a time")
        if type(value) in PLAIN_TYPES:
            return digest(text_of(value))
        # Try fast mode first: without pickle's memo, equal strings get equal keys even if they are
        # distinct objects.  A cyclic value needs the memo, and an unpicklable one tolerant mode.
        for is_fast, is_tolerant in ((True, False), (False, False), (False, True)):
            file = _HashingFile()
            pickler = _Pickler(file, self, is_tolerant)
            pickler.fast = is_fast
            try:
                pickler.dump(value)
            except Exception:  # noqa: BLE001  # a cycle, or an unpicklable part
                continue
            return file.key.digest()
        return os.urandom(_KEY_BYTES)  # nested too deeply to inspect, so equal to nothing

    def name_of(self, item: Any) -> str:
        """Return a name for a function, class or module, and queue the user's for inspection.

        A function that a package generated, such as a decorator's wrapper, is queued too.
        """
        if id(item) not in self._names_by_id:
            self._names_by_id[id(item)] = item, self._new_name(item)
        return self._names_by_id[id(item)][1]

    def _new_name(self, item: Any) -> str:
        module = item.__name__ if isinstance(item, types.ModuleType) else str(item.__module__)
        is_function = isinstance(item, types.FunctionType)
        if not is_users(module):
            package = module.partition(".")[0]
            self.modules.add(package)
            if package in sys.modules.keys() - sys.stdlib_module_names:
                self.packages.add(package)
                self.keys[f"package {package}"] = _package_key(package)
            if not is_function or loaded(module, item.__qualname__) is item:
                return f"{module}:{getattr(item, '__qualname__', '')}"
        if isinstance(item, types.ModuleType):
            return module
        name = f"{module}:{item.__qualname__}"
        if is_function:
            name += f" {_code_key(item.__code__).hex()[:8]}"  # lambdas share a name
        self._pending.append(item)
        self._name_counts[name] += 1  # a loop can create many closures with one name
        return name if self._name_counts[name] == 1 else f"{name} {self._name_counts[name]}"

    def note_generator(self, generator: Any) -> bytes:
        """Record a random generator, and return the placeholder that represents it in keys."""
        name = self._current_name
        known = self._generators_by_name[name]
        if id(generator) not in known:
            known[id(generator)] = generator
            self.generators[f"{name} {len(known)}" if len(known) > 1 else name] = generator
        return b"random numbers"

    def _add_function(self, function: types.FunctionType) -> None:
        name, module = self.name_of(function), str(function.__module__)
        cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
        for variable, cell in cells.items():
            self._add_value(f"{name}.{variable}", _cell_value(cell))
        self._add_value(f"{name}.defaults", (function.__defaults__, function.__kwdefaults__))
        self._add_defaults(function)
        self._add_value(f"{name}.attributes", vars(function))
        self.keys[name] = _code_key(function.__code__)
        used, attributes = _names_used(function.__code__)
        if is_users(function.__module__):
            self._add_names(used, attributes, function.__globals__)
        elif function.__globals__ is not getattr(sys.modules.get(module), "__dict__", None):
            for variable in used & function.__globals__.keys():  # created by `exec`
                self._add_value(f"{name}.{variable}", function.__globals__[variable])

    def _add_defaults(self, function: types.FunctionType) -> None:
        """Register the function's defaults as a variable if the program may have mutated them."""
        values = [value for value in function.__defaults__ or () if not callable(value)]
        has_name = loaded(function.__module__, function.__qualname__) is function
        if has_name and not PLAIN_TYPES.issuperset(map(type, values)):
            place = str(function.__module__), f"{function.__qualname__}.__defaults__"
            self.variables[place] = function.__defaults__

    def _add_names(
        self, variables: frozenset[str], attributes: frozenset[str], namespace: dict[str, Any]
    ) -> None:
        """Add the *variables* of *namespace*, and the *attributes* of any modules among them."""
        self.names |= attributes
        module = str(namespace.get("__name__"))
        is_sent = not is_importable(module)
        for name in variables:
            # Fall back to sys.modules, because a function may import a module locally.
            value: Any = namespace.get(name, sys.modules.get(name))
            if name not in namespace and value is None:
                continue
            if is_sent and name in namespace:
                self.variables[module, name] = value
            kind = type(value)  # `isinstance` would consult the object's __class__
            if issubclass(kind, types.ModuleType):
                used = attributes & vars(value).keys()
                if self.name_of(value) in sys.modules and is_users(value.__name__):
                    if used and value.__name__ != module:
                        self._add_names(frozenset(used), attributes, vars(value))
                else:
                    self._add_options(value, used)
            elif issubclass(kind, types.FunctionType | type):
                self.keys[f"{module}.{name}"] = self.name_of(value).encode()
                is_alias = value.__name__ != name  # the program may have chosen among several
                if is_alias or (value.__module__ == "__main__" and kind is types.FunctionType):
                    self.variables[module, name] = value
            else:
                self.note_object(f"{module}.{name}", value)
                self.variables[module, name] = value

    def _add_options(self, module: types.ModuleType, names: Iterable[str]) -> None:
        """Add the plain values that the program may have set in an installed *module*.

        Some live in an object whose methods are the module's functions, as in ``calendar``.
        """
        for name in names:
            value = vars(module)[name]
            options = {} if name.startswith("__") else {name: value}
            if isinstance(value, types.MethodType) and not is_generator(value.__self__):
                options = {**getattr(value.__self__, "__dict__", {})}
            for option, setting in options.items():
                if type(setting) in PLAIN_TYPES:
                    self._add_value(f"{module.__name__}.{option}", setting)

    def _add_class(self, cls: type) -> None:
        name = self.name_of(cls)
        # A class that cannot be imported is sent whole, and the members of an enum never change.
        has_variables = is_importable(cls.__module__) and not issubclass(cls, Enum)
        for key, item in vars(cls).items():
            if key not in _IGNORED_CLASS_ATTRIBUTES:
                self._add_value(f"{name}.{key}", item)
                if has_variables and not (key.startswith("__") or hasattr(item, "__get__")):
                    self.variables[str(cls.__module__), f"{cls.__qualname__}.{key}"] = item
        self.keys[name] = digest(" ".join(map(self.name_of, cls.__mro__[1:])).encode())


class _HashingFile:
    """A file that only hashes what is written to it."""

    def __init__(self) -> None:
        self.key = blake2b(digest_size=_KEY_BYTES)

    def write(self, data: Any) -> int:
        self.key.update(data)
        return len(data)


class _Pickler(pickle.Pickler):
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
        if isinstance(value, _DEFINITION_TYPES):
            return _token, (self._reached.name_of(value).encode(),)
        if is_generator(value):
            return _token, (self._reached.note_generator(value),)
        if _is_shared(value):
            self._reached.is_shared = True
            return _token, (b"shared",)
        if type(value) in _VIEW_TYPES:
            return _token, (_VIEW_TYPES[type(value)](value),)
        if isinstance(value, functools._lru_cache_wrapper):
            self._reached.hides_files |= value.cache_info().currsize > 0
            return _token, (b"cached", value.__wrapped__)
        if isinstance(value, property | classmethod | staticmethod | functools.cached_property):
            parts = [getattr(value, name, None) for name in ("fget", "fset", "__func__", "func")]
            return _token, (b"member", parts)
        if type(value).__name__ == "ndarray" and value.dtype != object:
            return _token, (_key_of_array(value),)
        if type(value).__module__ == "argparse":
            self._reached._argparse_objects.append(value)
            return _token, (b"arguments",)
        if isinstance(value, threading.Condition):  # its other attributes only track waiters
            return _token, (b"condition", value._lock)  # type: ignore[attr-defined]
        if isinstance(value, threading.Thread):
            return _token, (b"thread",)
        kind = f"{type(value).__module__}.{type(value).__qualname__}"
        if kind in _LOCK_TYPES:
            self._reached.locks[id(value)] = value
            return _token, (b"lock",)
        if self._is_tolerant:
            try:
                value.__reduce_ex__(4)
            except Exception:  # noqa: BLE001  # an open file, say: use its attributes instead
                self._reached.hides_files = True
                return _token, (kind.encode(), getattr(value, "__dict__", None))
        return NotImplemented


@functools.cache
def _process_start_time() -> float:
    """Return the start time of this process, in seconds since boot."""
    words = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    return int(words[_STAT_START_TIME]) / os.sysconf("SC_CLK_TCK")


def _is_clock_reading(value: Any) -> bool:
    """Whether *value* could have been read from a clock since this process started."""
    if type(value) not in (float, datetime) or not sys.platform.startswith("linux"):
        return False
    age = time.clock_gettime(time.CLOCK_BOOTTIME) - _process_start_time()
    if type(value) is datetime:
        return 0 <= (datetime.now(value.tzinfo) - value).total_seconds() <= age
    has_fraction = not value.is_integer()  # a whole number was probably typed by the user
    return has_fraction and any(
        0 <= clock() - value <= age for clock in (time.time, time.monotonic)
    )


def _is_shared(value: Any) -> bool:
    """Whether other processes see writes to *value*, as with a shared array, queue or mmap."""
    while type(value).__name__ == "ndarray" and value.base is not None:
        value = value.base
    value = value.obj if isinstance(value, memoryview) else value
    if type(value).__name__ == "memmap":
        return bool(value.flags.writeable)
    module = type(value).__module__
    is_multiprocessing = module.startswith("multiprocessing.") and not module.endswith(
        ".synchronize"
    )
    return is_multiprocessing or "_wrapper" in getattr(value, "__dict__", ())  # a RawArray


def _attributes(value: Any) -> dict[str, Any]:
    """Return the attributes of an instance of a user's class, if they are its whole state."""
    if not is_users(type(value).__module__):
        return {}
    try:
        constructor, arguments, state, *others = value.__reduce_ex__(2)
    except Exception:  # noqa: BLE001  # the class forbids copying, or reduces differently
        return {}
    is_plain = constructor is copyreg.__newobj__ and arguments == (type(value),)  # type: ignore[attr-defined]
    return state if is_plain and type(state) is dict and not any(others) else {}


def _token(*_: Any) -> None:
    """Stands in for an object in a pickle that is only hashed.  Renaming it would change keys."""


def _key_of_array(array: Any) -> bytes:
    # SHA-256 is hardware-accelerated on most processors.
    key = sha256(repr((array.dtype.descr, array.shape)).encode())
    if array.nbytes:
        whole = array if array.flags.c_contiguous else array.copy()
        key.update(whole.reshape(-1).view("u1").data)
    return key.digest()


@functools.cache
def is_users(module: str | None) -> bool:
    """Whether *module* names the script, a notebook, or one of the user's own modules."""
    return module in ("__main__", "__mp_main__") or users_file(sys.modules.get(module or "")) != ""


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
    folder = Path(path).parent.parent if hasattr(module, "__path__") else Path(path).parent
    record_line = re.compile(rb"^%b(\.py|/[^.,]+.*)," % re.escape(package).encode(), re.MULTILINE)
    records = sorted(folder.glob("*.dist-info/RECORD"), key=lambda path: package not in str(path))
    for record in records:
        if record_line.search(text := record.read_bytes()):
            return digest(text)
    return digest(Path(path).read_bytes()) if os.path.isfile(path) else b""


def _code_of_script() -> types.CodeType | None:
    """Return the code object of the running script; None in a notebook."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None and (
        frame.f_globals is not vars(sys.modules["__main__"]) or frame.f_code.co_name != "<module>"
    ):
        frame = frame.f_back
    return frame and frame.f_code


def _cell_value(cell: Any) -> Any:
    try:
        return cell.cell_contents
    except ValueError:
        return "empty"


@functools.cache
def _code_key(code: types.CodeType) -> bytes:
    """Return the key of compiled code, ignoring line numbers, file name and docstrings."""
    constants = list(code.co_consts)
    if (
        constants and type(constants[0]) is str and code.co_flags & _CO_NEWLOCALS
    ):  # a function's docstring
        constants[0] = None
    texts = map(_constant_text, constants)
    names = repr((code.co_names, code.co_varnames, code.co_freevars, code.co_flags)).encode()
    table = getattr(code, "co_exceptiontable", b"")
    return digest(code.co_code, names, table, *texts)


def _constant_text(constant: Any) -> bytes:
    if isinstance(constant, types.CodeType):
        return _code_key(constant)
    if isinstance(constant, frozenset):
        return repr(sorted(map(repr, constant))).encode("utf-8", "surrogatepass")
    return text_of(constant)


_GLOBAL_OPERATIONS = {"LOAD_GLOBAL", "LOAD_NAME", "STORE_GLOBAL", "IMPORT_NAME"}


@functools.cache
def _names_used(code: types.CodeType) -> tuple[frozenset[str], frozenset[str]]:
    """Return the globals and modules that *code* uses, and the set of all names that it uses.

    If the code calls ``getattr``, its string constants count as names too.  A name that a script
    merely defines does not count as used.
    """
    instructions = [*dis.get_instructions(code)]
    used = {op.argval for op in instructions if op.opname in _GLOBAL_OPERATIONS}
    named = [op for op in instructions if op.opcode in dis.hasname]
    others = {op.argval for op in named if op.opname != "STORE_NAME"}
    if "getattr" in others:
        others.update(_strings_in(code.co_consts))
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            inner, names = _names_used(constant)
            used |= inner
            others |= names
    return frozenset(used), frozenset(others)


def _strings_in(constants: Iterable[Any]) -> Iterator[str]:
    for constant in constants:
        if type(constant) is str:
            yield constant
        elif type(constant) in (tuple, frozenset):
            yield from _strings_in(constant)
