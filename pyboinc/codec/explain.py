"""Builds the message of an `EncodeError`: which part of a value cannot be sent, and why.

    input.model.lock: cannot pickle '_thread.lock' object; each job has a process of its own: ...

This module runs only after `encode` has failed, so it has no influence on which values are
accepted.  It searches the value breadth first, and reports the shortest path to an object that is
itself unsupported.  An object that contains no others is tested by a *round trip*: it is pickled,
and then loaded again.  A round trip of a container also fails if any of its items is unsupported,
so containers are checked by rules for their type instead.

The registry holds a *rebuilder* for each class, which creates its instances in the loader.
Supported types of Python and of libraries have an entry in ``CONSTRUCTORS`` instead.
"""

from __future__ import annotations

import sys
from collections import abc, defaultdict, deque
from datetime import datetime
from enum import Enum
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from pyboinc.codec.class_checks import full_name, is_scipy_bunch, why_not_rebuildable
from pyboinc.codec.contents import NEW_OBJECT, contents_of, is_ordinary_instance, reduce_instance
from pyboinc.codec.generators import is_generator_class
from pyboinc.codec.inspection import MAPPINGS
from pyboinc.codec.load_context import Budget, LoadContext, Refusal
from pyboinc.codec.loader import load
from pyboinc.codec.picklers import dumps_portably
from pyboinc.codec.rebuilders import (
    FunctionRebuilder,
    PartialRebuilder,
    RefusingRebuilder,
    check_attribute_names,
)
from pyboinc.codec.registry import Registry, why_not_users_class
from pyboinc.codec.standard_types import CONSTRUCTORS
from pyboinc.codec.table_reducers import pandas_reducers
from pyboinc.errors import EncodeError, RejectedResult

_MAX_OBJECTS = 50_000  # after this many objects, the error is reported without a path
_MAX_PATH_LENGTH = 120  # characters
_SMALL_INTEGER = 2**62  # smaller integers are always accepted

_FILE_HINT = "send what is in the file, or its name and open it where it is used"
_PROCESS_HINT = "each job has a process of its own: leave it out, or make it where it is used"
_MODEL_HINT = "send its arrays, or save it in a file beside the slave, which loads it"

_HINTS_BY_NAME = {
    name: hint
    for hint, names in [
        (_FILE_HINT, "io codecs gzip bz2 lzma zipfile tarfile tempfile mmap h5py netCDF4"),
        (_PROCESS_HINT, "thread threading queue multiprocessing concurrent asyncio subprocess"),
        (_MODEL_HINT, "sklearn torch.nn torch.optim"),
        ("send its result()", "concurrent.futures.Future asyncio.Future asyncio.Task"),
        ("send its stdout and returncode", "subprocess.CompletedProcess"),
        ("send bytes(value)", "builtins.memoryview"),
        ("send dict(value)", "sqlite3.Row sklearn.utils.Bunch"),
        ("send vars(value)", "types argparse.Namespace"),
        ("send the pattern's text", "re regex"),
        ("send its groups()", "re.Match"),
        ("send what it was made with", "itertools.count itertools.cycle itertools.repeat"),
        ("use zoneinfo.ZoneInfo, or send the zone's name", "pytz dateutil"),
        ("send a seed, or numpy.random.Generator(...) of it", "numpy.random"),
        ("send its tocsr()", "scipy.sparse.spmatrix scipy.sparse.sparray"),
        ("send the numbers and arrays in it that are needed", "scipy statsmodels numpy.poly1d"),
    ]
    for name in names.split()
}
"""Hints by the name of a module or class.  Leading underscores are omitted: "io" covers `_io`."""

_CONVERTING_METHODS = ("to_pydatetime", "to_numpy", "to_dict", "to_pydict", "numpy", "toarray")
"""Method names that libraries commonly use to convert their objects to plain values."""

_HINTS_BY_TYPE = (
    ((abc.Iterator, abc.MappingView), "send a list of what is in it"),
    ((abc.Mapping,), "send dict(value)"),
    ((tuple,), "send tuple(value)"),
    ((abc.MutableSequence, abc.MutableSet), "send list(value)"),
)


class _Unsendable(Exception):
    """Raised for the object that cannot be sent, with the *problem* and optional *advice*.

    If the object's class *cls* is given, the advice is a suggestion of what to send instead.
    """

    def __init__(self, problem: str, cls: type | None = None, advice: str | None = None) -> None:
        advice = advice if cls is None else suggest_replacement(cls)
        super().__init__(problem if advice is None else f"{problem}; {advice}")
        self.problem = problem


def explain_error(
    value: Any, label: str, registry: Registry, budget: Budget, error: Exception
) -> EncodeError:
    """Return an error for the part of *value* that caused *error*; *label* names the root."""
    found = find_unsendable(value, label, registry, budget)
    return found[1] if found else _error_at(label, "", error)


def find_unsendable(
    value: Any, label: str, registry: Registry, budget: Budget
) -> tuple[Any, EncodeError] | None:
    """Return the outermost part of *value* that cannot be sent, and the error for it."""
    checker = _Checker(registry, budget)
    seen: dict[int, Any] = {}  # holds the objects, so that their ids are not reused
    unvisited = deque([("", value, 1)])
    while unvisited and len(seen) < _MAX_OBJECTS:
        steps, item, depth = unvisited.popleft()
        if id(item) in seen:
            continue
        seen[id(item)] = item
        if depth > budget.depth:
            too_deep = _Unsendable(f"nested more than {budget.depth} deep")
            return item, _error_at(label, steps, too_deep)
        if checker.is_always_accepted(item):
            continue
        try:
            checker.check(item)
            contents = contents_of(item)
            if not contents:
                checker.check_round_trip(item)
        except Exception as item_error:  # noqa: BLE001 - user classes may raise anything
            return item, _error_at(label, steps, item_error)
        unvisited.extend((steps + step, inner, depth + 1) for step, inner in contents)
    return None


def _error_at(label: str, steps: str, error: Exception) -> EncodeError:
    path = _format_path(label, steps)
    reason = _describe_error(error)
    problem = error.problem if isinstance(error, _Unsendable) else reason
    return EncodeError(f"{path}: {reason}", path, reason, problem)


def _format_path(label: str, steps: str) -> str:
    """Join *label* and *steps*, such as ".model[0]", into a path, shortened if it is long.

    A one-word label gives "input.model".  A longer label gives "the input of call 3, its model".
    """
    path = f"{label}, its {steps.lstrip('.')}" if steps and " " in label else label + steps
    if not steps or len(path) <= _MAX_PATH_LENGTH:
        return path
    return path[: _MAX_PATH_LENGTH - 20] + "..." + path[-20:]


def _describe_error(error: Exception) -> str:
    if isinstance(error, RejectedResult):
        return error.reason
    if isinstance(error, RecursionError):
        return "nested too deep to be pickled"
    is_from_pickle = isinstance(error, TypeError) and str(error).startswith("cannot pickle")
    if is_from_pickle or isinstance(error, _Unsendable):
        return str(error)
    return f"cannot be pickled: {type(error).__name__}: {str(error).rstrip('.')}"


class _Checker:
    """Raises `_Unsendable` for an object that is unsupported in itself, apart from its contents."""

    def __init__(self, registry: Registry, budget: Budget) -> None:
        self._registry = registry
        self._budget = budget
        # A registry has functions only if it belongs to a pool.  A pool sends the program's own
        # functions and classes to slaves, so advice to its users must not mention app_types.py.
        self._sends_definitions = bool(registry.functions)

    def is_always_accepted(self, item: Any) -> bool:
        if type(item) is int:
            return abs(item) < _SMALL_INTEGER
        if self._registry.class_id is not None and issubclass(type(item), type):
            return True
        return type(item) in (bool, float, type(None)) or self._is_registered_function(item)

    def check(self, item: Any) -> None:
        cls = type(item)
        if cls is MethodType and self._is_registered_function(item.__func__):
            return
        self._check_is_data(item)
        _check_is_not_numpy_or_pandas_subclass(item)
        if cls is defaultdict:
            name = getattr(item.default_factory, "__qualname__", "")
            if "<" in name:  # a lambda, or a function inside another one
                raise _Unsendable(f"a function cannot be sent ({name})", advice="send dict(value)")
            self.check_round_trip(defaultdict(item.default_factory))
        if cls in (*MAPPINGS, set, frozenset):
            self._check_keys(item)
        elif isinstance(item, Enum):
            self._check_class(cls)
        elif is_ordinary_instance(item):
            self._check_instance(item)

    def check_round_trip(self, item: Any) -> None:
        error = self._round_trip_error(item)
        if error is None:
            return
        cls = type(item)
        if is_generator_class(cls):  # a supported class, so the loader names the exact cause
            raise _Unsendable(_describe_error(error))
        # For an unknown class, the loader's error may name only an internal function of a library.
        # A suggestion of what to send instead is more helpful.
        is_unknown = isinstance(error, RejectedResult) and not _has_constructor(cls)
        if is_unknown and suggest_replacement(cls) is not None:
            raise _Unsendable(f"{full_name(cls)} cannot be sent", cls)
        raise _Unsendable(_describe_error(error), cls)

    def _round_trip_error(self, value: Any) -> Exception | None:
        try:
            data = dumps_portably(value, class_id=self._registry.class_id)
            load(LoadContext(data, self._registry, self._budget))
        except Exception as error:  # noqa: BLE001 - user classes may raise anything
            return error
        return None

    def _is_registered_function(self, item: Any) -> bool:
        rebuilder = self._registry.by_class.get(type(item))
        return type(rebuilder) is FunctionRebuilder and id(item) in rebuilder.names

    def _check_is_data(self, item: Any) -> None:
        if isinstance(item, type):
            raise _Unsendable(f"a class cannot be sent ({full_name(item)})", advice="send its name")
        if _is_function(item):
            name = getattr(item, "__qualname__", item.__name__)
            advice = "define it in a module of the slave and send its name"
            if self._sends_definitions:
                advice = "define it with def at the top level, so that slaves find it by its name"
            raise _Unsendable(f"a function cannot be sent ({name})", advice=advice)
        if isinstance(item, BaseException):
            name = type(item).__name__
            raise _Unsendable(f"an exception cannot be sent ({name})", advice="send str(error)")
        if isinstance(item, ModuleType):
            advice = "import it in the slave"
            raise _Unsendable(f"a module cannot be sent ({item.__name__})", advice=advice)

    def _check_keys(self, keys: Any) -> None:
        """Reject *keys* that could be sent in a list, but not as dictionary keys or set items.

        A key that can't be sent at all is found later, when the search reaches it.
        """
        if self._round_trip_error(list(keys)) is None:
            error = self._round_trip_error(dict.fromkeys(keys))
            if error is not None:
                raise _Unsendable(_describe_error(error))

    def _check_class(self, cls: type) -> None:
        """Reject *cls* unless the receiver knows it and can rebuild its instances."""
        if _has_constructor(cls):
            return
        if "<locals>" in cls.__qualname__:
            file = "the program" if self._sends_definitions else "app_types.py"
            reason = f"class {cls.__qualname__} is defined inside a function"
            raise _Unsendable(reason, advice=f"move it to the top of {file}")
        rebuilder = self._registry.rebuilder(cls.__module__, cls.__qualname__)
        if isinstance(rebuilder, RefusingRebuilder):
            if _needs_only_trust(cls):
                advice = f"add trusted_setstate = ({cls.__qualname__},) to its module"
                raise _Unsendable(rebuilder.reason, advice=advice)
            raise _Unsendable(rebuilder.reason, cls)
        if rebuilder is None or rebuilder.cls is not cls:
            unknown = f"{full_name(cls)} is not a class of this job's modules"
            raise _Unsendable(why_not_users_class(cls) or unknown, cls)

    def _check_instance(self, item: Any) -> None:
        cls = type(item)
        try:
            reduction = reduce_instance(item)
        except Exception as error:  # noqa: BLE001 - user classes may raise anything
            raise _Unsendable(_describe_error(error), cls) from None
        self._check_class(cls)
        if type(self._registry.by_class.get(cls)) is PartialRebuilder:
            return  # its __reduce__ calls the class, which the loader allows for a partial
        if isinstance(reduction, str):
            raise _Unsendable(f"an object that is pickled by its name cannot be sent ({reduction})")
        _check_rebuild_function(cls, reduction.function)
        for section in reduction.state_sections():
            if type(section) is dict:
                self._check_attributes(cls, section)

    def _check_attributes(self, cls: type, attributes: dict[Any, Any]) -> None:
        try:
            check_attribute_names(attributes)
        except Refusal as error:
            raise _Unsendable(str(error)) from None
        if _is_users_class(cls):
            return  # the user's own class: the search continues into its attributes
        # The user cannot change the internals of a library's object, so it is blamed as a whole.
        for name, value in attributes.items():
            is_internal = name.startswith("_") or is_scipy_bunch(cls)
            if is_internal and self._round_trip_error(value) is not None:
                raise _Unsendable(f"{full_name(cls)} cannot be sent", cls)


def _is_users_class(cls: type) -> bool:
    return cls.__module__ == "__main__" or why_not_users_class(cls) is None


def _needs_only_trust(cls: type) -> bool:
    is_refused = why_not_rebuildable(cls) is not None
    return is_refused and _is_users_class(cls) and why_not_rebuildable(cls, trusted=True) is None


def _is_function(item: Any) -> bool:
    """Return whether *item* is a function, a method, or a wrapper such as `numpy.sin`."""
    is_wrapper = type(item).__module__ in ("builtins", "functools", "numpy")
    is_plain = isinstance(item, (FunctionType, BuiltinFunctionType, MethodType))
    return is_plain or (is_wrapper and hasattr(item, "__name__") and callable(item))


def _has_constructor(cls: type) -> bool:
    return (cls.__module__, cls.__qualname__) in CONSTRUCTORS


def _check_is_not_numpy_or_pandas_subclass(item: Any) -> None:
    """Reject an instance of an unsupported subclass of a numpy or pandas type.

    An example is `numpy.matrix`.  A subclass of a timestamp is left to the other checks.
    """
    supported = set(pandas_reducers())
    np: Any = sys.modules.get("numpy")
    if np is not None:
        supported.update((np.ndarray, np.recarray, np.ma.MaskedArray))
    supported_base = next((base for base in type(item).__mro__ if base in supported), None)
    if supported_base is None or supported_base is type(item) or isinstance(item, datetime):
        return
    name = full_name(type(item))
    base_name = full_name(supported_base)
    if issubclass(supported_base, np.ndarray) and getattr(item, "__dict__", None):
        advice = "send its numbers and its attributes, such as a unit, as separate values"
        raise _Unsendable(f"{name} is a subclass of {base_name}", advice=advice)
    converter = base_name.replace("numpy.ndarray", "numpy.asarray")
    raise _Unsendable(f"{name} is a subclass of {base_name}: send {converter}(value)")


def _check_rebuild_function(cls: type, function: Any) -> None:
    """Reject *cls* if the *function* that its ``__reduce__`` names is unknown to the loader."""
    name: str = getattr(function, "__qualname__", type(function).__qualname__)
    module: Any = getattr(function, "__module__", None)
    is_known = function is NEW_OBJECT or function is getattr or (module, name) in CONSTRUCTORS
    if not is_known:
        reason = f"the __reduce__ of {full_name(cls)} calls {module}.{name}, which is not allowed"
        raise _Unsendable(reason, cls)


def suggest_replacement(cls: type) -> str | None:
    """Return advice on what to send instead of an instance of *cls*; None if there is none.

    Types are matched by module name, so none of the libraries in the hints is imported.
    """
    if cls.__module__ == "__main__":
        return None
    for base in cls.__mro__:
        name = full_name(base).lstrip("_")
        while name:  # the class, then its module, then each enclosing package
            if name in _HINTS_BY_NAME:
                return _HINTS_BY_NAME[name]
            name = name.rpartition(".")[0]
    attributes = {name for base in cls.__mro__ for name in vars(base)}
    calls = [f"{method}()" for method in _CONVERTING_METHODS if method in attributes]
    if calls:
        return f"send what its {' or '.join(calls[:2])} returns"
    for types, hint in _HINTS_BY_TYPE:
        if issubclass(cls, types):
            return hint
    # The general hint is meant for the classes of libraries.  why_not_users_class() returns None
    # for a class that the user has written.
    if cls.__module__ in ("builtins", "numpy") or why_not_users_class(cls) is None:
        return None
    return "send the plain data that it consists of, and create it where it is used"
