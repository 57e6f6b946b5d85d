"""Builds the message of an `EncodeError`: which part of a value can not be sent, and why.

This runs only after `encode` has failed.  It searches the value breadth first, so it reports the
shortest path to an unsupported object.  Messages say that such an object "can not travel".
"""

from __future__ import annotations

import copyreg
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import datetime
from enum import Enum
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import TYPE_CHECKING, Any, Iterator

from pyboinc.codec.class_checks import full_name, has_extra_fields
from pyboinc.codec.load_context import Budget, LoadContext, Refusal
from pyboinc.codec.loader import load
from pyboinc.codec.picklers import dumps, parts_of_named_tuple, parts_of_object
from pyboinc.codec.registry import why_not_users_class
from pyboinc.codec.replacement_hints import suggest_replacement
from pyboinc.codec.shapes import Functions, Partial, Refused
from pyboinc.codec.standard_types import CONSTRUCTORS
from pyboinc.codec.table_parts import pandas_reducers
from pyboinc.errors import RejectedResult

if TYPE_CHECKING:
    from pyboinc.codec.registry import Registry

_MAX_OBJECTS = 100_000  # after this many objects, the error is reported without a path
_MAX_PATH_LENGTH = 120  # characters

_FUNCTION_TYPES = FunctionType, BuiltinFunctionType, MethodType
_MODULES_OF_CALLABLES = "builtins", "functools", "numpy"  # whose callables count as functions


class _CanNotTravel(Exception):
    """One object can not be sent; the message gives the reason."""


def explain(
    value: Any, what: str, classes: Registry, budget: Budget, error: Exception
) -> tuple[str, str]:
    """Return (path, reason) for the part of *value* that caused *error*; *what* names the root."""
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
            parts = list(_parts_of(item, classes, budget))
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


def _parts_of(item: Any, classes: Registry, budget: Budget) -> Iterator[tuple[str, Any]]:
    """Yield (path suffix, part) for the contents of *item*; raise if *item* is unsupported."""
    kind = type(item)
    if _is_registered_function(item, classes):
        return
    if kind is MethodType and _is_registered_function(item.__func__, classes):
        yield ".__self__", item.__self__
        return
    _refuse_code(item, classes)
    if kind in (list, tuple, deque):
        yield from _items_by_index(item)
    elif kind in (dict, OrderedDict, Counter):
        _refuse_keys(item, classes, budget)
        yield from _items_by_key(item)
    elif kind is defaultdict:
        name = getattr(item.default_factory, "__qualname__", "")
        if "<" in name:  # a lambda, or a function inside another one
            raise _CanNotTravel(f"a function can not travel ({name}); send dict(value)")
        _check_round_trip(defaultdict(item.default_factory), classes, budget)
        _refuse_keys(item, classes, budget)
        yield from _items_by_key(item)
    elif kind in (set, frozenset):
        _refuse_keys(item, classes, budget)
        yield from ((f"{{{_label(part)}}}", part) for part in item)
    elif kind in (bool, float, type(None)) or (kind is int and -(2**62) < item < 2**62):
        return
    elif kind in pandas_reducers():
        yield from _parts_of_table(item, classes, budget)
    elif kind.__module__.partition(".")[0] in ("builtins", "numpy"):
        _refuse_array_subclass(item)
        parts = list(_parts_of_array(item))
        yield from parts
        if not parts:
            _check_round_trip(item, classes, budget)
    elif isinstance(item, Enum):
        _refuse_class(kind, classes)
        _check_round_trip(item, classes, budget)
    else:
        _refuse_array_subclass(item)
        yield from _parts_of_object(item, classes, budget)


def _parts_of_array(item: Any) -> Iterator[tuple[str, Any]]:
    """Yield the fields of a numpy array, or the objects in it."""
    dtype: Any = getattr(item, "dtype", None)
    if getattr(dtype, "names", None):
        yield from ((f"[{_label(name)}]", item[name]) for name in dtype.names)
    elif getattr(dtype, "kind", "") == "O":
        item = sys.modules["numpy"].asarray(item)  # a masked array would hide some items
        for place in sys.modules["numpy"].ndindex(item.shape):
            yield f"[{', '.join(map(str, place))}]", item[place]


def _parts_of_table(item: Any, classes: Registry, budget: Budget) -> Iterator[tuple[str, Any]]:
    """Yield the columns and labels of a DataFrame, or the contents of another pandas object."""
    pd = sys.modules["pandas"]
    if isinstance(item, pd.DataFrame):
        yield from ((f"[{_label(name)}]", item.iloc[:, n]) for n, name in enumerate(item.columns))
        yield ".columns", item.columns
    if isinstance(item, (pd.DataFrame, pd.Series)):
        yield ".index", item.index
        yield ".attrs", item.attrs
    if isinstance(item, pd.DataFrame):
        return
    has_one_array = isinstance(item, (pd.Series, pd.Index)) and not isinstance(item, pd.MultiIndex)
    values = item.array if has_one_array else item
    if type(values) not in pandas_reducers():
        yield "", values
    elif getattr(getattr(values, "dtype", None), "type", None) is sys.modules["numpy"].object_:
        yield "", values.to_numpy()
    else:
        _check_round_trip(values, classes, budget)


def _items_by_index(items: Any) -> Iterator[tuple[str, Any]]:
    for index, part in enumerate(items):
        yield f"[{index}]", part


def _items_by_key(items: Any) -> Iterator[tuple[str, Any]]:
    for key, part in items.items():
        yield f".key({_label(key)})", key
        yield f"[{_label(key)}]", part


def _label(key: Any) -> str:
    text = ascii(key) if type(key) in (str, int, float, bool, bytes) else type(key).__name__
    return text if len(text) <= 40 else text[:40] + "..."


def _is_registered_function(item: Any, classes: Registry) -> bool:
    shape = classes.by_class.get(type(item))
    return type(shape) is Functions and id(item) in shape.names


def _refuse_code(item: Any, classes: Registry) -> None:
    if isinstance(item, type):
        raise _CanNotTravel(f"a class can not travel ({full_name(item)}); send its name")
    if isinstance(item, _FUNCTION_TYPES) or (
        type(item).__module__ in _MODULES_OF_CALLABLES
        and hasattr(item, "__name__")
        and callable(item)
    ):
        name = getattr(item, "__qualname__", item.__name__)
        step = "define it in a module of the slave and send its name"
        if classes.functions:  # this registry sends top-level functions by name
            step = "define it by def at the top of the program: a slave finds it by its name"
        raise _CanNotTravel(f"a function can not travel ({name}); {step}")
    if isinstance(item, BaseException):
        raise _CanNotTravel(f"an exception can not travel ({type(item).__name__}); send str(error)")
    if isinstance(item, ModuleType):
        raise _CanNotTravel(f"a module can not travel ({item.__name__}); import it in the slave")


def _refuse_array_subclass(item: Any) -> None:
    """Reject an instance of an unsupported subclass of a numpy array or pandas class."""
    np: Any = sys.modules.get("numpy")
    arrays = () if np is None else (np.ndarray, np.recarray, np.ma.MaskedArray)
    kinds = {*pandas_reducers(), *arrays}
    known_base = next((base for base in type(item).__mro__ if base in kinds), None)
    if known_base is None or known_base is type(item) or isinstance(item, datetime):
        return
    base_name = full_name(known_base)
    converter = base_name.replace("numpy.ndarray", "numpy.asarray")
    raise _CanNotTravel(
        f"{full_name(type(item))} is its own kind of {base_name}: send {converter}(value)"
    )


def _round_trip(value: Any, classes: Registry, budget: Budget) -> None:
    """Pickle *value* and load it again, letting any error propagate."""
    load(LoadContext(dumps(value), classes, budget))


def _refuse_keys(keys: Any, classes: Registry, budget: Budget) -> None:
    """Reject *keys* that are valid as list items, but not as dictionary keys or set items."""
    try:
        _round_trip(list(keys), classes, budget)
    except Exception:  # noqa: BLE001 - a key is unsupported anywhere; visiting it will report why
        return
    try:
        _round_trip(dict.fromkeys(keys), classes, budget)
    except RejectedResult as error:
        raise _CanNotTravel(error.reason) from None


def _refuse_attribute_names(attributes: Any, classes: Registry, budget: Budget) -> None:
    try:
        LoadContext(b"", classes, budget).check_attribute_names(attributes)
    except Refusal as error:
        raise _CanNotTravel(str(error)) from None


def _check_round_trip(item: Any, classes: Registry, budget: Budget) -> None:
    """Reject *item* if a round trip of that item alone fails."""
    try:
        _round_trip(item, classes, budget)
    except Exception as error:  # noqa: BLE001 - whatever the user's own class raises
        cls, reason = type(item), _describe_error(error)
        has_advice = suggest_replacement(cls) is not None and not _has_constructor(cls)
        if isinstance(error, RejectedResult) and has_advice:
            reason = f"{full_name(cls)} can not travel"  # clearer than the loader's reason
        raise _error_with_hint(reason, cls) from None


def _parts_of_object(item: Any, classes: Registry, budget: Budget) -> Iterator[tuple[str, Any]]:
    """Yield the parts of an instance, as given by its ``__reduce_ex__``."""
    parts_of = parts_of_named_tuple if has_extra_fields(type(item)) else parts_of_object
    try:
        reduced = parts_of(item)
    except Exception as error:  # noqa: BLE001 - whatever the user's own class raises
        raise _error_with_hint(_describe_error(error), type(item)) from None
    _refuse_class(type(item), classes)
    shape = classes.by_class.get(type(item))
    if type(shape) is Partial:
        yield from (("." + name, part) for name, part in shape.attributes(item).items())
        return
    if type(reduced) is not tuple:
        raise _CanNotTravel(f"a bare name can not travel ({reduced})")
    parts: tuple[Any, ...] = (*reduced, None, None, None)
    call, args, state, items, pairs = parts[:5]
    if call is copyreg.__newobj__:  # type: ignore[attr-defined]  # typeshed leaves it out
        args = args[1:]
    else:
        _refuse_call(type(item), call)
    fields = getattr(type(item), "_fields", None)
    if isinstance(item, tuple) and fields is not None:
        yield from (("." + name, part) for name, part in zip(fields, args))
    else:
        yield from _items_by_index(args)
    yield from _items_by_index(items or ())
    yield from _items_by_key(dict(pairs or ()))
    for attributes in state if type(state) is tuple else (state,):
        if type(attributes) is dict:
            _refuse_attribute_names(attributes, classes, budget)
            _refuse_library_object(type(item), attributes, classes, budget)
            yield from (("." + str(name), part) for name, part in attributes.items())
        elif attributes is not None:
            yield "", attributes


def _refuse_library_object(cls: type, attributes: Any, classes: Registry, budget: Budget) -> None:
    """Blame a library's object as a whole if one of its internal attributes can not be sent."""
    if cls.__module__ == "__main__" or why_not_users_class(cls) is None:
        return
    for name, value in attributes.items():
        if name.startswith("_") or has_extra_fields(cls):
            try:
                _round_trip(value, classes, budget)
            except Exception:  # noqa: BLE001 - whatever the library's own classes raise
                raise _error_with_hint(f"{full_name(cls)} can not travel", cls) from None


def _has_constructor(cls: type) -> bool:
    return (cls.__module__, cls.__qualname__) in CONSTRUCTORS


def _refuse_class(cls: type, classes: Registry) -> None:
    if _has_constructor(cls):
        return
    if "<locals>" in cls.__qualname__:
        file = "the program" if classes.functions else "app_types.py"
        raise _CanNotTravel(
            f"class {cls.__qualname__} is defined inside a function; move it to the top of {file}"
        )
    shape = classes.shape(cls.__module__, cls.__qualname__)
    if isinstance(shape, Refused) and shape.reason != why_not_users_class(cls):
        raise _error_with_hint(shape.reason, cls)
    if shape is None or isinstance(shape, Refused) or shape.cls is not cls:
        unknown = f"{full_name(cls)} is not a class of this job's modules"
        raise _error_with_hint(why_not_users_class(cls) or unknown, cls)


def _error_with_hint(reason: str, cls: type) -> _CanNotTravel:
    """Return an error with *reason*, and a suggested replacement for *cls* if there is one."""
    hint = suggest_replacement(cls)
    return _CanNotTravel(reason if hint is None else f"{reason}; {hint}")


def _refuse_call(cls: type, call: Any) -> None:
    name: str = getattr(call, "__qualname__", type(call).__qualname__)
    module: str | None = getattr(call, "__module__", None)
    if (module, name) in CONSTRUCTORS:
        return
    reason = (
        f"{full_name(cls)} would be rebuilt by calling {module}.{name} "
        "(its own __reduce__, or a base's says so), which is not done here"
    )
    raise _error_with_hint(reason, cls)
