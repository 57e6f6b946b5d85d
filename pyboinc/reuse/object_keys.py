"""Makes keys from objects in memory: equal keys mean that a function does the same with them.

The key of a function is made of what it can reach by name: functions, classes and values of the
script and of the user's modules, and the versions of the packages that these use.  Lines, comments
and docstrings do not count.  Nor does the state of what draws random numbers, as a call has streams
of its own (:mod:`pyboinc.slave.calls.random_streams`).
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
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from enum import Enum
from hashlib import blake2b, sha256
from pathlib import Path
from typing import Any

from pyboinc.codec.class_checks import loaded
from pyboinc.slave.calls.random_streams import is_generator
from pyboinc.users_files import users_file

_SIZE = 16
"""Bytes of a key."""

_OF_EACH_CLASS = {"__dict__", "__weakref__", "__doc__", "__module__", "__firstlineno__"}
_OF_EACH_CLASS |= {"__static_attributes__", "__annotations__", "__annotations_cache__", "_abc_impl"}
_OF_EACH_CLASS |= {"__slotnames__"}  # Python notes it when an object is first copied
_ATOMS = frozenset({int, float, complex, bool, str, bytes, type(None)})
_LOCKS = ("_thread.lock", "_thread.RLock")
_BY_ANY_NAME = {"vars", "getattr", "globals", "eval", "exec", "import_module", "__import__"}
"""What finds functions and variables by names that stand nowhere."""

_CODE = types.FunctionType | types.ModuleType | type

_CONTENTS: dict[type, Callable[[Any], Any]] = {
    types.MappingProxyType: dict,
    memoryview: bytes,
    **dict.fromkeys(map(type, ({}.keys(), {}.values(), {}.items())), list),
}
"""Types of objects that are no more than a view of others, and what returns the content."""


def digest(*data: bytes) -> bytes:
    """Return the key of *data*."""
    return blake2b(b"\0".join(data), digest_size=_SIZE).digest()


def text_of(value: Any) -> bytes:
    """Return a text for a plain value, or a tuple of some."""
    try:
        return repr(value).encode("utf-8", "surrogatepass")
    except ValueError:  # Python writes no integer of more than 4300 digits
        return pickle.dumps(value, 5)


def key_of(value: Any) -> bytes:
    """Return the key of *value* with all that it leads to."""
    reached = Reached()
    reached.add(value, "value")
    return reached.key()


class Reached:
    """What a function, or an argument, can reach: ``keys`` has the key of each part by its name.

    ``variables`` are the user's, by module and name; ``packages`` are installed ones,
    and ``modules`` has those of Python, too.
    ``generators`` draw random numbers, by the names of the variables that lead there; ``locks`` has
    those that threads may hold, by ``id``.
    """

    def __init__(self, names: Iterable[str] = ()) -> None:
        self.keys: dict[str, bytes] = {}
        self.variables: dict[tuple[str, str], Any] = {}
        self.packages: set[str] = set()
        self.modules: set[str] = set()
        self.generators: dict[str, Any] = {}
        self.locks: dict[int, Any] = {}
        self.is_shared = False
        """Whether there is memory that several processes see: a call may leave its result there."""
        self.hides_files = False
        """Whether what the program has read may be in there unseen: in a cache, or an open file."""
        self.times: list[Any] | None = None
        """What the program has read from a clock.  If this is a list, all such count as equal."""
        self._todo: list[types.FunctionType | type] = []
        self.names = set(names)
        """The attributes that functions read; *names* are those of who gets an argument."""
        self._arguments: list[Any] = []
        self._seen: dict[int, tuple[Any, str]] = {}
        self._alike: Counter[str] = Counter()
        self._place = ""
        self._noted: dict[tuple[str, int], Any] = {}  # generators, of which a place may have some
        self._number: Counter[str] = Counter()

    def key(self) -> bytes:
        """Return the key of all that was reached."""
        return digest(*(f"{name} ".encode() + key for name, key in sorted(self.keys.items())))

    def add(self, value: Any, name: str) -> None:
        """Add *value*, which is found under this *name*, and all that it leads to."""
        self._note(name, value)
        self._follow()
        # Of what argparse returns only that counts which somebody reads: not another --output.
        known = -1
        while known < len(self.names):  # one may be a function that reads others
            known = len(self.names)
            for number, arguments in enumerate(self._arguments):
                for each, given in vars(arguments).items():
                    if each in self.names or not self.names.isdisjoint({"vars", "__dict__"}):
                        self._note(f"arguments {number}.{each}", given)
            self._follow()

    def add_unnamed(self) -> None:
        """Add what no code of the program names, if the function may find that in another way."""
        script = _code_of_script()
        if script is None or self.names.isdisjoint(_BY_ANY_NAME):
            return
        modules = [module for module in list(sys.modules.values()) if users_file(module)]
        values = [value for module in modules for value in vars(module).values()]
        codes = [each.__code__ for each in values if isinstance(each, types.FunctionType)]
        named = {name for code in (script, *codes) for names in _names(code) for name in names}
        for module in modules:
            own = {name for name in vars(module) if not name.startswith("__")}
            if module.__name__ == "__main__" or module.__name__.rpartition(".")[2] in named:
                own -= named
            self._add_names(frozenset(own), frozenset(), vars(module))
        self._follow()

    def _follow(self) -> None:
        while self._todo:
            item = self._todo.pop()
            if isinstance(item, types.FunctionType):
                self._add_function(item)
            else:
                self._add_class(item)

    def _note(self, name: str, value: Any) -> None:
        if name not in self.keys:
            self.keys[name] = b""  # it may lead to itself
            outer, self._place = self._place, name
            self.keys[name] = self.key_of(value)
            self._place = outer

    def note_object(self, name: str, value: Any) -> None:
        """Note *value*; each attribute of an object by itself, so that a change has a name."""
        attributes = _attributes(value)
        for each, item in attributes.items():
            self._note(f"{name}.{each}", item)
        self._note(name, type(value) if attributes else value)

    def key_of(self, value: Any) -> bytes:
        """Return the key of a value; functions and classes in it stand for themselves, by name."""
        if self.times is not None and _is_time(value):
            self.times.append(value)
            return digest(b"a time")
        if type(value) in _ATOMS:
            return digest(text_of(value))
        for is_fast, is_careful in ((True, False), (False, False), (False, True)):
            sink = _Sink()
            pickler = _Pickler(sink, self, is_careful)
            pickler.fast = is_fast  # equal texts count as equal, whether or not they are one object
            try:
                pickler.dump(value)
            except Exception:  # noqa: BLE001  # it holds itself, or what can't be pickled
                continue
            return sink.key.digest()
        return os.urandom(_SIZE)  # nested too deeply to be looked at: equal to nothing

    def name_of(self, item: Any) -> str:
        """Return a name for a function, class or module, which is looked at if it is the user's.

        So is a function that a package has made of something else.
        """
        if id(item) not in self._seen:
            self._seen[id(item)] = item, self._new_name(item)
        return self._seen[id(item)][1]

    def _new_name(self, item: Any) -> str:
        module = item.__name__ if isinstance(item, types.ModuleType) else str(item.__module__)
        is_function = isinstance(item, types.FunctionType)
        if not is_users(module):
            package = module.partition(".")[0]
            self.modules.add(package)
            if package in sys.modules.keys() - sys.stdlib_module_names:
                self.packages.add(package)
                self.keys[f"package {package}"] = _version(package)
            if not is_function or loaded(module, item.__qualname__) is item:
                return f"{module}:{getattr(item, '__qualname__', '')}"
        if isinstance(item, types.ModuleType):
            return module
        name = f"{module}:{item.__qualname__}"
        if is_function:
            name += f" {_code_key(item.__code__).hex()[:8]}"  # lambdas share a name
        self._todo.append(item)
        self._alike[name] += 1  # made in a loop, say, with other variables
        return name if self._alike[name] == 1 else f"{name} {self._alike[name]}"

    def note_generator(self, generator: Any) -> bytes:
        """Remember what draws random numbers; return how the program has seeded it."""
        if (self._place, id(generator)) not in self._noted:
            self._noted[self._place, id(generator)] = generator
            self._number[self._place] += 1
            number = self._number[self._place]
            self.generators[f"{self._place} {number}" if number > 1 else self._place] = generator
        return b"random numbers"

    def _add_function(self, function: types.FunctionType) -> None:
        name, module = self.name_of(function), str(function.__module__)
        cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
        for variable, cell in cells.items():
            self._note(f"{name}.{variable}", _content(cell))
        self._note(f"{name}.defaults", (function.__defaults__, function.__kwdefaults__))
        self._add_defaults(function)
        self._note(f"{name}.attributes", vars(function))
        self.keys[name] = _code_key(function.__code__)
        used, attributes = _names(function.__code__)
        if is_users(function.__module__):
            self._add_names(used, attributes, function.__globals__)
        elif function.__globals__ is not getattr(sys.modules.get(module), "__dict__", None):
            for each in used & function.__globals__.keys():  # it was made by `exec`
                self._note(f"{name}.{each}", function.__globals__[each])

    def _add_defaults(self, function: types.FunctionType) -> None:
        """Add default values that the program may have changed since they were made."""
        values = [each for each in function.__defaults__ or () if not callable(each)]
        has_name = loaded(function.__module__, function.__qualname__) is function
        if has_name and not _ATOMS.issuperset(map(type, values)):
            place = str(function.__module__), f"{function.__qualname__}.__defaults__"
            self.variables[place] = function.__defaults__

    def _add_names(
        self, variables: frozenset[str], attributes: frozenset[str], namespace: dict[str, Any]
    ) -> None:
        """Add the *variables* of a *namespace*; of a module in one those called as *attributes*."""
        self.names |= attributes
        module = str(namespace.get("__name__"))
        is_sent = not is_importable(module)
        for name in variables:
            # A function may import a module itself.
            value: Any = namespace.get(name, sys.modules.get(name))
            if name not in namespace and value is None:
                continue
            if is_sent and name in namespace:
                self.variables[module, name] = value
            kind = type(value)  # not `isinstance`, which asks the object for its class
            if issubclass(kind, types.ModuleType):
                there = attributes & vars(value).keys()
                if self.name_of(value) in sys.modules and is_users(value.__name__):
                    if there and value.__name__ != module:
                        self._add_names(frozenset(there), attributes, vars(value))
                else:
                    self._add_options(value, there)
            elif issubclass(kind, types.FunctionType | type):
                self.keys[f"{module}.{name}"] = self.name_of(value).encode()
                is_chosen = value.__name__ != name  # one of several
                if is_chosen or (value.__module__ == "__main__" and kind is types.FunctionType):
                    self.variables[module, name] = value
            else:
                self.note_object(f"{module}.{name}", value)
                self.variables[module, name] = value

    def _add_options(self, module: types.ModuleType, names: Iterable[str]) -> None:
        """Add plain values that the program may have set in an installed *module*.

        Some are in an object whose methods are the module's functions, as ``calendar`` has one.
        """
        for name in names:
            value = vars(module)[name]
            options = {} if name.startswith("__") else {name: value}
            if isinstance(value, types.MethodType) and not is_generator(value.__self__):
                options = {**getattr(value.__self__, "__dict__", {})}
            for option, each in options.items():
                if type(each) in _ATOMS:
                    self._note(f"{module.__name__}.{option}", each)

    def _add_class(self, cls: type) -> None:
        name = self.name_of(cls)
        # A class without a name is sent whole, and members of an enumeration stay what they are.
        has_variables = is_importable(cls.__module__) and not issubclass(cls, Enum)
        for key, item in vars(cls).items():
            if key not in _OF_EACH_CLASS:
                self._note(f"{name}.{key}", item)
                if has_variables and not (key.startswith("__") or hasattr(item, "__get__")):
                    self.variables[str(cls.__module__), f"{cls.__qualname__}.{key}"] = item
        self.keys[name] = digest(" ".join(map(self.name_of, cls.__mro__[1:])).encode())


class _Sink:
    """Takes the bytes of a pickle, and keeps nothing but their key."""

    def __init__(self) -> None:
        self.key = blake2b(digest_size=_SIZE)

    def write(self, data: Any) -> int:
        self.key.update(data)
        return len(data)


class _Pickler(pickle.Pickler):
    """Writes a value as bytes that are the same in each process."""

    fast: bool

    def __init__(self, file: _Sink, reached: Reached, is_careful: bool) -> None:
        super().__init__(file, 5)
        self._reached = reached
        self._is_careful = is_careful

    def persistent_id(self, value: Any) -> Any:
        if type(value) in (set, frozenset):
            return b"set", *sorted(map(self._reached.key_of, value))
        return None

    def reducer_override(self, value: Any) -> Any:
        if value is _token:
            return NotImplemented
        if isinstance(value, _CODE):
            return _token, (self._reached.name_of(value).encode(),)
        if is_generator(value):
            return _token, (self._reached.note_generator(value),)
        if _is_shared(value):
            self._reached.is_shared = True
            return _token, (b"shared",)
        if type(value) in _CONTENTS:
            return _token, (_CONTENTS[type(value)](value),)
        if isinstance(value, functools._lru_cache_wrapper):
            self._reached.hides_files |= value.cache_info().currsize > 0
            return _token, (b"cached", value.__wrapped__)
        if isinstance(value, property | classmethod | staticmethod | functools.cached_property):
            parts = [getattr(value, name, None) for name in ("fget", "fset", "__func__", "func")]
            return _token, (b"member", parts)
        if type(value).__name__ == "ndarray" and value.dtype != object:
            return _token, (_key_of_array(value),)
        if type(value).__module__ == "argparse":
            self._reached._arguments.append(value)
            return _token, (b"arguments",)
        if isinstance(value, threading.Condition):  # others that it has are of those who wait
            return _token, (b"condition", value._lock)  # type: ignore[attr-defined]
        if isinstance(value, threading.Thread):
            return _token, (b"thread",)
        kind = f"{type(value).__module__}.{type(value).__qualname__}"
        if kind in _LOCKS:
            self._reached.locks[id(value)] = value
            return _token, (b"lock",)
        if self._is_careful:
            try:
                value.__reduce_ex__(4)
            except Exception:  # noqa: BLE001  # an open file, say: by what is beside it
                self._reached.hides_files = True
                return _token, (kind.encode(), getattr(value, "__dict__", None))
        return NotImplemented


@functools.cache
def _began() -> float:
    """Return when this process began, in seconds since the computer did."""
    words = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    return int(words[19]) / os.sysconf("SC_CLK_TCK")


def _is_time(value: Any) -> bool:
    """Whether a clock has shown *value* since this process began."""
    if type(value) not in (float, datetime) or not sys.platform.startswith("linux"):
        return False
    age = time.clock_gettime(time.CLOCK_BOOTTIME) - _began()
    if type(value) is datetime:
        return 0 <= (datetime.now(value.tzinfo) - value).total_seconds() <= age
    is_exact = not value.is_integer()  # as nobody writes a number of their own
    return is_exact and any(0 <= clock() - value <= age for clock in (time.time, time.monotonic))


def _is_shared(value: Any) -> bool:
    """Whether other processes see what is written into *value*: an array, a queue, a memory map."""
    while type(value).__name__ == "ndarray" and value.base is not None:
        value = value.base
    value = value.obj if isinstance(value, memoryview) else value
    if type(value).__name__ == "memmap":
        return bool(value.flags.writeable)
    module = type(value).__module__
    is_of_processes = module.startswith("multiprocessing.") and not module.endswith(".synchronize")
    return is_of_processes or "_wrapper" in getattr(value, "__dict__", ())  # of a RawArray


def _attributes(value: Any) -> dict[str, Any]:
    """Return the attributes of an object of the user's that is nothing else."""
    if not is_users(type(value).__module__):
        return {}
    try:
        how, made, state, *others = value.__reduce_ex__(2)
    except Exception:  # noqa: BLE001  # its class allows no copy, or returns something else
        return {}
    is_plain = how is copyreg.__newobj__ and made == (type(value),)  # type: ignore[attr-defined]
    return state if is_plain and type(state) is dict and not any(others) else {}


def _token(*_: Any) -> None:
    """Stands for an object in bytes that nobody reads again."""


def _key_of_array(array: Any) -> bytes:
    key = sha256(repr((array.dtype.descr, array.shape)).encode())
    if array.nbytes:  # most processors have an instruction for it
        whole = array if array.flags.c_contiguous else array.copy()
        key.update(whole.reshape(-1).view("u1").data)
    return key.digest()


@functools.cache
def is_users(module: str | None) -> bool:
    """Whether the module of this name is the script, a notebook, or the user's."""
    return module in ("__main__", "__mp_main__") or users_file(sys.modules.get(module or "")) != ""


def is_importable(module: str) -> bool:
    """Whether other processes can import the module of this name: nobody can import a notebook."""
    main = sys.modules["__main__"]
    return module != "__main__" or os.path.isfile(getattr(main, "__file__", None) or "")


@functools.cache
def _version(package: str) -> bytes:
    """Return the key of an installed package: that of its list of files, which has their contents.

    One without such a list goes by its own file.
    """
    module = sys.modules.get(package)
    path = getattr(module, "__file__", None) or next(iter(getattr(module, "__path__", [])), "")
    place = Path(path).parent.parent if hasattr(module, "__path__") else Path(path).parent
    begins = re.compile(rb"^%b(\.py|/[^.,]+.*)," % re.escape(package).encode(), re.MULTILINE)
    records = sorted(place.glob("*.dist-info/RECORD"), key=lambda each: package not in str(each))
    for record in records:
        if begins.search(text := record.read_bytes()):
            return digest(text)
    return digest(Path(path).read_bytes()) if os.path.isfile(path) else b""


def _code_of_script() -> types.CodeType | None:
    """Return the code of the script, which is running; None in a notebook."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None and (
        frame.f_globals is not vars(sys.modules["__main__"]) or frame.f_code.co_name != "<module>"
    ):
        frame = frame.f_back
    return frame and frame.f_code


def _content(cell: Any) -> Any:
    try:
        return cell.cell_contents
    except ValueError:
        return "empty"


@functools.cache
def _code_key(code: types.CodeType) -> bytes:
    """Return the key of compiled code without its lines, its file and its docstrings."""
    constants = list(code.co_consts)
    if constants and type(constants[0]) is str and code.co_flags & 0x2:  # a function's docstring
        constants[0] = None
    texts = [
        _code_key(each) if isinstance(each, types.CodeType) else _text(each) for each in constants
    ]
    names = repr((code.co_names, code.co_varnames, code.co_freevars, code.co_flags)).encode()
    table = getattr(code, "co_exceptiontable", b"")
    return digest(code.co_code, names, table, *texts)


def _text(constant: Any) -> bytes:
    if isinstance(constant, frozenset):
        return repr(sorted(map(repr, constant))).encode("utf-8", "surrogatepass")
    return text_of(constant)


_GLOBAL = {"LOAD_GLOBAL", "LOAD_NAME", "STORE_GLOBAL", "IMPORT_NAME"}


@functools.cache
def _names(code: types.CodeType) -> tuple[frozenset[str], frozenset[str]]:
    """Return the global variables and modules that *code* uses, and all of its other names.

    With ``getattr`` its texts are names, too.  What a script only defines, it does not use.
    """
    instructions = [*dis.get_instructions(code)]
    used = {each.argval for each in instructions if each.opname in _GLOBAL}
    named = [each for each in instructions if each.opcode in dis.hasname]
    others = {each.argval for each in named if each.opname != "STORE_NAME"}
    if "getattr" in others:
        others.update(_texts(code.co_consts))
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            inner, names = _names(constant)
            used |= inner
            others |= names
    return frozenset(used), frozenset(others)


def _texts(constants: Iterable[Any]) -> Iterator[str]:
    for each in constants:
        if type(each) is str:
            yield each
        elif type(each) in (tuple, frozenset):
            yield from _texts(each)
