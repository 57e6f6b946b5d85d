"""Finds the first attribute, item or number in which two values differ.

A restarted master must make the same calls again.  If a call has another input now, the name of
the field that differs tells most about the reason: a time, a random number, the order of a set.
"""

from __future__ import annotations

from collections.abc import Sequence
from numbers import Number
from pathlib import PurePath
from random import Random
from types import MethodType
from typing import Any

from pyboinc.codec import generators

_MAX_VALUE_CHARACTERS = 60
"""A longer value is cut when it is shown."""

_PLAIN_TYPES = frozenset({int, float, complex, bool, str, bytes, type(None)})

_Seen = dict[tuple[int, int], Any]
"""The pairs of objects that were compared, by their ids."""


def describe_difference(old: Any, new: Any, path: str = "") -> str | None:
    """Return the first difference, as in ``.points[3].x was 1.0 then, and is 2.0 now``.

    *path* is put before the path.  Return None if no difference is found.
    """
    try:
        return _compare(old, new, path, {})
    except Exception:  # noqa: BLE001  # the user's __eq__ or __repr__ may raise anything
        return None


def _compare(old: Any, new: Any, path: str, seen: _Seen) -> str | None:
    """Return the first difference; *seen* stops the recursion if a value contains itself."""
    if (id(old), id(new)) in seen:
        return None
    # Both are kept, so that no other object gets their ids.
    seen[id(old), id(new)] = old, new
    if type(old) is not type(new):
        return _describe_change(path, old, new)
    if type(old) in (list, tuple):
        return _compare_items(old, new, path, seen)
    if hasattr(old, "reshape"):
        return _compare_arrays(old, new, path, seen)
    if (state := _state_of_generator(old)) is not None:
        is_same = repr(state) == repr(_state_of_generator(new))
        return None if is_same else f"{path or 'it'} had another state then; has it a seed?"
    old_parts, new_parts = _parts(old), _parts(new)
    if old_parts is None or new_parts is None:
        return None if _is_same(old, new) else _describe_change(path, old, new)
    for name in old_parts:
        if name in new_parts and (
            difference := _compare(old_parts[name], new_parts[name], path + name, seen)
        ):
            return difference
    for name in old_parts.keys() ^ new_parts.keys():
        was, is_now = ("was", "is not") if name in old_parts else ("was not", "is")
        return f"{path}{name} {was} there then, and {is_now} now"
    return None


def _compare_items(old: Sequence[Any], new: Sequence[Any], path: str, seen: _Seen) -> str | None:
    """Return the first difference of two lists, which may have millions of numbers."""
    for index, (old_item, new_item) in enumerate(zip(old, new, strict=False)):
        if (
            type(old_item) in _PLAIN_TYPES
            and type(old_item) is type(new_item)
            and old_item == new_item
        ):
            continue
        if difference := _compare(old_item, new_item, f"{path}[{index}]", seen):
            return difference
    if len(old) != len(new):
        return f"{path or 'it'} had {len(old)} items then, and has {len(new)} now"
    return None


def _compare_arrays(old: Any, new: Any, path: str, seen: _Seen) -> str | None:
    old_type, new_type = (f"{array.dtype}{list(array.shape)}" for array in (old, new))
    if old_type != new_type:
        return f"{path or 'it'} was an array {old_type} then, and is {new_type} now"
    if old.ndim == 0:
        return _compare(old.item(), new.item(), path, seen)
    return _compare(old.reshape(-1).tolist(), new.reshape(-1).tolist(), f"{path}.flat", seen)


def _is_same(old: Any, new: Any) -> bool:
    return bool(old == new or (old != old and new != new))  # both are NaN


def _state_of_generator(value: Any) -> Any:
    """Return the state of a generator of random numbers, Python's or numpy's; None for all else."""
    if isinstance(value, Random):
        return value.getstate()
    if generators.is_generator_class(type(value)):
        return generators.parts_of_generator(value)
    return None


def _parts(value: Any) -> dict[str, Any] | None:
    """Return the items or attributes of *value*, by their spelling in a path; None for a number."""
    if hasattr(value, "_fields"):  # a named tuple
        return {f".{name}": item for name, item in zip(value._fields, value, strict=False)}
    if isinstance(value, dict):
        return {f"[{name!r}]": item for name, item in value.items()}
    if isinstance(value, list | tuple):  # a subclass
        return {f"[{index}]": item for index, item in enumerate(value)}
    if isinstance(value, MethodType):
        return {"": value.__self__}
    if type(value).__module__.partition(".")[0] == "pandas":
        return _parts_of_table(value)
    names = [name for base in type(value).__mro__ for name in base.__dict__.get("__slots__", ())]
    has_attributes = names or hasattr(value, "__dict__")
    if not has_attributes or isinstance(value, set | frozenset | PurePath | Number):
        return None
    attributes = {name: getattr(value, name) for name in names if hasattr(value, name)}
    attributes |= getattr(value, "__dict__", {})
    return {f".{name}": item for name, item in attributes.items()}


def _parts_of_table(value: Any) -> dict[str, Any] | None:
    """Return the columns of a table of pandas, or the values of one; None for a single value."""
    if hasattr(value, "columns"):
        columns = {f"[{name!r}]": column.to_numpy() for name, column in value.items()}
        return {".columns": list(value.columns), ".index": value.index.to_numpy(), **columns}
    if not hasattr(value, "__len__"):
        return None
    index = {".index": value.index.to_numpy()} if hasattr(value, "index") else {}
    return {**index, "": value.to_numpy()}


def _describe_change(path: str, old: Any, new: Any) -> str:
    old_text, new_text = repr(old)[:_MAX_VALUE_CHARACTERS], repr(new)[:_MAX_VALUE_CHARACTERS]
    if old_text == new_text:
        old_text, new_text = f"{type(old).__name__} {old_text}", f"{type(new).__name__} {new_text}"
    return f"{path or 'it'} was {old_text} then, and is {new_text} now"
