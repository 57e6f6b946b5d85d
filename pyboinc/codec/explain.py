"""Builds the message of an `EncodeError`: which part of a value can not be sent, and why.

This runs only after `encode` has failed.  It searches the value breadth first, so it reports the
shortest path to an unsupported object.  Messages say that such an object "cannot be sent".
"""

from __future__ import annotations

import copyreg
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import datetime
from enum import Enum
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import TYPE_CHECKING, Any, Iterator, Tuple

from pyboinc.codec.class_checks import full_name, has_extra_fields
from pyboinc.codec.load_context import Budget, LoadContext, Refusal
from pyboinc.codec.loader import load
from pyboinc.codec.picklers import dumps, parts_of_named_tuple, parts_of_object
from pyboinc.codec.rebuilders import FunctionRebuilder, PartialRebuilder, RefusingRebuilder
from pyboinc.codec.registry import why_not_users_class
from pyboinc.codec.replacement_hints import suggest_replacement
from pyboinc.codec.standard_types import CONSTRUCTORS
from pyboinc.codec.table_parts import pandas_reducers
from pyboinc.errors import RejectedResult

if TYPE_CHECKING:
    from pyboinc.codec.registry import Registry

    Parts = Iterator[Tuple[str, Any]]
    """The contents of an object, each with the suffix that extends the path, such as "[0]"."""

_MAX_OBJECTS = 100_000  # after this many objects, the error is reported without a path
_MAX_PATH_LENGTH = 120  # characters

_FUNCTION_TYPES = FunctionType, BuiltinFunctionType, MethodType
_MODULES_OF_CALLABLES = "builtins", "functools", "numpy"  # whose callables count as functions
_SMALL_INTEGER = 2**62  # smaller integers are always accepted, and need no round trip


class _CanNotTravel(Exception):
    """One object can not be sent; the message gives the reason."""


def explain(
    value: Any, what: str, registry: Registry, budget: Budget, error: Exception
) -> tuple[str, str]:
    """Return (path, reason) for the part of *value* that caused *error*; *what* names the root."""
    inspector = _Inspector(registry, budget)
    seen_ids = set()
    kept_alive: list[Any] = []  # the id of a freed object could be reused
    root = what + ", its " if " " in what else what
    unvisited = deque([(root, value, 1)])
    while unvisited and len(kept_alive) < _MAX_OBJECTS:
        path, item, depth = unvisited.popleft()
        if id(item) in seen_ids:
            continue
        seen_ids.add(id(item))
        kept_alive.append(item)
        if depth > budget.depth:
            return _shorten_path(path), f"nested more than {budget.depth} deep"
        try:
            parts = list(inspector.parts_of(item))
        except _CanNotTravel as fault:
            return _shorten_path(path), str(fault)
        except Exception as unexpected_error:  # noqa: BLE001 - user classes may raise anything
            return _shorten_path(path), _describe_error(unexpected_error)
        kept_alive.append(parts)
        unvisited.extend((path + step, part, depth + 1) for step, part in parts)
    return what, _describe_error(error)


def _describe_error(error: Exception) -> str:
    if isinstance(error, RejectedResult):
        if error.reason.endswith(" opcodes"):
            return error.reason + ", one for each number, text or object: send numpy arrays"
        if error.reason.endswith(" may be read"):
            return error.reason + ": send it in parts"
        return error.reason
    if isinstance(error, RecursionError):
        return "nested too deep to be pickled"
    if isinstance(error, TypeError) and str(error).startswith("cannot pickle"):
        return str(error)
    return f"can not be pickled: {type(error).__name__}: {str(error).rstrip('.')}"


def _shorten_path(path: str) -> str:
    """Tidy *path* to read like "the input of call 3, its model.lock", and truncate it if long."""
    path = path.replace(", its .", ", its ")
    if path.endswith(", its "):
        return path[: -len(", its ")]
    if len(path) <= _MAX_PATH_LENGTH:
        return path
    return path[: _MAX_PATH_LENGTH - 20] + "..." + path[-20:]


class _Inspector:
    """Takes objects apart, and raises `_CanNotTravel` for one that is itself unsupported."""

    def __init__(self, registry: Registry, budget: Budget) -> None:
        self._registry = registry
        self._budget = budget

    def parts_of(self, item: Any) -> Parts:
        """Check *item* itself, and yield its contents."""
        cls = type(item)
        if cls in (bool, float, type(None)) or (cls is int and abs(item) < _SMALL_INTEGER):
            return
        if self._is_registered_function(item):
            return
        if cls is MethodType and self._is_registered_function(item.__func__):
            yield ".__self__", item.__self__
            return
        self._refuse_code(item)
        if cls in (list, tuple, deque):
            yield from _items_by_index(item)
        elif cls in (dict, OrderedDict, Counter, defaultdict):
            if cls is defaultdict:
                self._check_default_factory(item.default_factory)
            self._check_keys(item)
            yield from _items_by_key(item)
        elif cls in (set, frozenset):
            self._check_keys(item)
            for member in item:
                yield "{" + _label(member) + "}", member
        elif cls in pandas_reducers():
            yield from self._parts_of_table(item)
        elif cls.__module__.partition(".")[0] in ("builtins", "numpy"):
            _refuse_array_subclass(item)
            parts = list(_parts_of_array(item))
            yield from parts
            if not parts:
                self._check_round_trip(item)
        elif isinstance(item, Enum):
            self._check_class(cls)
            self._check_round_trip(item)
        else:
            _refuse_array_subclass(item)
            yield from self._parts_of_instance(item)

    def _parts_of_table(self, item: Any) -> Parts:
        """Yield the columns and labels of a DataFrame, or the contents of another pandas object."""
        pd = sys.modules["pandas"]
        if isinstance(item, pd.DataFrame):
            for position, name in enumerate(item.columns):
                yield f"[{_label(name)}]", item.iloc[:, position]
            yield ".columns", item.columns
        if isinstance(item, (pd.DataFrame, pd.Series)):
            yield ".index", item.index
            yield ".attrs", item.attrs
        if isinstance(item, pd.DataFrame):
            return
        values = item
        if isinstance(item, (pd.Series, pd.Index)) and not isinstance(item, pd.MultiIndex):
            values = item.array
        if type(values) not in pandas_reducers():
            yield "", values
        elif getattr(getattr(values, "dtype", None), "type", None) is sys.modules["numpy"].object_:
            yield "", values.to_numpy()
        else:
            self._check_round_trip(values)

    def _parts_of_instance(self, item: Any) -> Parts:
        """Yield the parts of an instance, as given by its ``__reduce_ex__``."""
        cls = type(item)
        reduce = parts_of_named_tuple if has_extra_fields(cls) else parts_of_object
        try:
            reduced = reduce(item)
        except Exception as error:  # noqa: BLE001 - whatever the user's own class raises
            raise _error_with_hint(_describe_error(error), cls) from None
        self._check_class(cls)
        rebuilder = self._registry.by_class.get(cls)
        if type(rebuilder) is PartialRebuilder:
            yield from _attributes_by_name(rebuilder.attributes(item))
            return
        if type(reduced) is not tuple:
            raise _CanNotTravel(f"a bare name cannot be sent ({reduced})")
        padded: tuple[Any, ...] = (*reduced, None, None, None)  # the last three are optional
        rebuild, args, state, list_items, dict_items = padded[:5]
        if rebuild is copyreg.__newobj__:  # type: ignore[attr-defined]  # typeshed leaves it out
            args = args[1:]  # the first is the class
        else:
            _check_rebuild_function(cls, rebuild)
        fields = getattr(cls, "_fields", None)
        if isinstance(item, tuple) and fields is not None:
            yield from _attributes_by_name(dict(zip(fields, args)))
        else:
            yield from _items_by_index(args)
        yield from _items_by_index(list_items or ())
        yield from _items_by_key(dict(dict_items or ()))
        yield from self._parts_of_state(cls, state)

    def _parts_of_state(self, cls: type, state: Any) -> Parts:
        """Yield the attributes in the pickled *state*, which may be a pair: (__dict__, slots)."""
        sections = state if type(state) is tuple else (state,)
        for section in sections:
            if type(section) is dict:
                self._check_attribute_names(section)
                self._check_library_internals(cls, section)
                yield from _attributes_by_name(section)
            elif section is not None:
                yield "", section

    def _is_registered_function(self, item: Any) -> bool:
        rebuilder = self._registry.by_class.get(type(item))
        return type(rebuilder) is FunctionRebuilder and id(item) in rebuilder.names

    def _refuse_code(self, item: Any) -> None:
        """Reject *item* if it is a class, a function, an exception or a module."""
        if isinstance(item, type):
            raise _CanNotTravel(f"a class cannot be sent ({full_name(item)}); send its name")
        if _is_function(item):
            name = getattr(item, "__qualname__", item.__name__)
            advice = "define it in a module of the slave and send its name"
            if self._registry.functions:  # this registry sends top-level functions by name
                advice = "define it by def at the top of the program: a slave finds it by its name"
            raise _CanNotTravel(f"a function cannot be sent ({name}); {advice}")
        if isinstance(item, BaseException):
            name = type(item).__name__
            raise _CanNotTravel(f"an exception cannot be sent ({name}); send str(error)")
        if isinstance(item, ModuleType):
            name = item.__name__
            raise _CanNotTravel(f"a module cannot be sent ({name}); import it in the slave")

    def _check_class(self, cls: type) -> None:
        """Reject *cls* unless the receiver knows it and can rebuild its instances."""
        if _has_constructor(cls):
            return
        if "<locals>" in cls.__qualname__:
            file = "the program" if self._registry.functions else "app_types.py"
            raise _CanNotTravel(
                f"class {cls.__qualname__} is defined inside a function; "
                f"move it to the top of {file}"
            )
        rebuilder = self._registry.rebuilder(cls.__module__, cls.__qualname__)
        if isinstance(rebuilder, RefusingRebuilder) and rebuilder.reason != why_not_users_class(
            cls
        ):
            raise _error_with_hint(rebuilder.reason, cls)
        if (
            rebuilder is None
            or isinstance(rebuilder, RefusingRebuilder)
            or rebuilder.cls is not cls
        ):
            unknown = f"{full_name(cls)} is not a class of this job's modules"
            raise _error_with_hint(why_not_users_class(cls) or unknown, cls)

    def _check_default_factory(self, factory: Any) -> None:
        name = getattr(factory, "__qualname__", "")
        if "<" in name:  # a lambda, or a function inside another one
            raise _CanNotTravel(f"a function cannot be sent ({name}); send dict(value)")
        self._check_round_trip(defaultdict(factory))

    def _check_keys(self, keys: Any) -> None:
        """Reject *keys* that are valid as list items, but not as dictionary keys or set items."""
        try:
            self._round_trip(list(keys))
        except Exception:  # noqa: BLE001 - a key is unsupported anywhere; visiting it reports why
            return
        try:
            self._round_trip(dict.fromkeys(keys))
        except RejectedResult as error:
            raise _CanNotTravel(error.reason) from None

    def _check_attribute_names(self, attributes: dict[Any, Any]) -> None:
        try:
            LoadContext(b"", self._registry, self._budget).check_attribute_names(attributes)
        except Refusal as error:
            raise _CanNotTravel(str(error)) from None

    def _check_library_internals(self, cls: type, attributes: dict[str, Any]) -> None:
        """Blame a library's object as a whole if one of its internal attributes can not be sent."""
        if cls.__module__ == "__main__" or why_not_users_class(cls) is None:
            return
        for name, value in attributes.items():
            if name.startswith("_") or has_extra_fields(cls):
                try:
                    self._round_trip(value)
                except Exception:  # noqa: BLE001 - whatever the library's own classes raise
                    raise _error_with_hint(f"{full_name(cls)} cannot be sent", cls) from None

    def _check_round_trip(self, item: Any) -> None:
        """Reject *item* if a round trip of that item alone fails."""
        try:
            self._round_trip(item)
        except Exception as error:  # noqa: BLE001 - whatever the user's own class raises
            cls, reason = type(item), _describe_error(error)
            has_advice = suggest_replacement(cls) is not None and not _has_constructor(cls)
            if isinstance(error, RejectedResult) and has_advice:
                reason = f"{full_name(cls)} cannot be sent"  # clearer than the loader's reason
            raise _error_with_hint(reason, cls) from None

    def _round_trip(self, value: Any) -> None:
        """Pickle *value* and load it again, letting any error propagate."""
        load(LoadContext(dumps(value), self._registry, self._budget))


def _parts_of_array(item: Any) -> Parts:
    """Yield the fields of a numpy array, or the objects in it."""
    dtype: Any = getattr(item, "dtype", None)
    if getattr(dtype, "names", None):
        for name in dtype.names:
            yield f"[{_label(name)}]", item[name]
    elif getattr(dtype, "kind", None) == "O":
        np = sys.modules["numpy"]
        array = np.asarray(item)  # a masked array would hide some items
        for index in np.ndindex(array.shape):
            yield str(list(index)), array[index]


def _items_by_index(items: Any) -> Parts:
    for index, part in enumerate(items):
        yield f"[{index}]", part


def _items_by_key(items: Any) -> Parts:
    for key, part in items.items():
        yield f".key({_label(key)})", key
        yield f"[{_label(key)}]", part


def _attributes_by_name(attributes: dict[str, Any]) -> Parts:
    for name, part in attributes.items():
        yield f".{name}", part


def _label(key: Any) -> str:
    text = ascii(key) if type(key) in (str, int, float, bool, bytes) else type(key).__name__
    return text if len(text) <= 40 else text[:40] + "..."


def _is_function(item: Any) -> bool:
    if isinstance(item, _FUNCTION_TYPES):
        return True
    module = type(item).__module__
    return module in _MODULES_OF_CALLABLES and hasattr(item, "__name__") and callable(item)


def _has_constructor(cls: type) -> bool:
    return (cls.__module__, cls.__qualname__) in CONSTRUCTORS


def _refuse_array_subclass(item: Any) -> None:
    """Reject an instance of an unsupported subclass of a numpy array or pandas class."""
    supported = set(pandas_reducers())
    np: Any = sys.modules.get("numpy")
    if np is not None:
        supported.update((np.ndarray, np.recarray, np.ma.MaskedArray))
    supported_base = next((base for base in type(item).__mro__ if base in supported), None)
    if supported_base is None or supported_base is type(item) or isinstance(item, datetime):
        return
    base_name = full_name(supported_base)
    converter = base_name.replace("numpy.ndarray", "numpy.asarray")
    raise _CanNotTravel(
        f"{full_name(type(item))} is its own kind of {base_name}: send {converter}(value)"
    )


def _check_rebuild_function(cls: type, function: Any) -> None:
    """Reject *cls* if the *function* that its ``__reduce__`` names is unknown to the loader."""
    name: str = getattr(function, "__qualname__", type(function).__qualname__)
    module: str | None = getattr(function, "__module__", None)
    if (module, name) in CONSTRUCTORS:
        return
    reason = (
        f"{full_name(cls)} would be rebuilt by calling {module}.{name} "
        "(its own __reduce__, or a base's says so), which is not done here"
    )
    raise _error_with_hint(reason, cls)


def _error_with_hint(reason: str, cls: type) -> _CanNotTravel:
    """Return an error with *reason*, and a suggested replacement for *cls* if there is one."""
    hint = suggest_replacement(cls)
    return _CanNotTravel(reason if hint is None else f"{reason}; {hint}")
