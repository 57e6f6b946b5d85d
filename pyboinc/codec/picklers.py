"""Picklers that write some values in the same way on every computer, whatever its versions.

* A member of an enumeration is written by its value, as most Pythons do.  Some Python 3.11s write
  all members by name, and combinations of flags in pieces.  It is written by name only if its value
  can not travel, such as a list or a function.
* numpy's generators and masked arrays are written in our own form, and an array that is in a file
  (`numpy.memmap`) like any other array.
* ``Box[int](1)`` is written as ``Box(1)``.  `typing` notes on the object that it was made from
  ``Box[int]``, in an attribute that can not travel.
* The items of sets can be sorted.  Their own order depends on the hashes of texts, which differ
  from process to process.
"""

from __future__ import annotations

import copyreg
import pickle
import sys
from enum import Enum
from functools import partial
from pickle import Pickler
from types import ModuleType

from pyboinc.codec import table_parts
from pyboinc.codec.class_checks import SCALARS, has_extra_fields
from pyboinc.codec.load_context import PROTOCOL

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any, Callable, ClassVar, Dict, Tuple

    SortKeys = Dict[int, Tuple[bytes, Any]]  # by the id of a set's item: its pickle, and the item

_PLAIN_TYPES = frozenset([*SCALARS, bool, type(None)])
_PYTHON_DISPATCH: Any = pickle._Pickler.dispatch
_TYPING_ATTRIBUTE = "__orig_class__"


def dumps(value: Any, part_name: Callable[[Any], str | None] | None = None) -> bytes:
    """As `table_parts.dumps`, with members of enumerations as every Python reads them."""
    return table_parts.dumps(value, part_name, _PortablePickler)


def dumps_in_order(value: Any) -> bytes:
    """As `dumps`, with the items of sets sorted by their own pickles."""
    return table_parts.dumps(value, None, _SortingPickler)


def parts_of_named_tuple(item: Any) -> tuple[Any, ...]:
    """Return how *item*, a named tuple of scipy's with other attributes, is written: as any object.

    Some have a module among their attributes.  They find it again if None is in its place.
    """
    attributes = {
        name: None if isinstance(value, ModuleType) else value for name, value in vars(item).items()
    }
    return copyreg.__newobj__, (type(item), *item), attributes  # type: ignore[attr-defined]  # it is


def parts_of_object(item: Any) -> Any:
    """Return what *item* tells `pickle` of itself, without the note of `typing`."""
    registered_reducer = copyreg.dispatch_table.get(type(item))
    parts = item.__reduce_ex__(PROTOCOL) if registered_reducer is None else registered_reducer(item)
    if type(parts) is not tuple or len(parts) < 3:
        return parts
    return (*parts[:2], _without_typing_attribute(parts[2]), *parts[3:])


def _without_typing_attribute(state: Any) -> Any:
    if type(state) is tuple:  # attributes, and slots
        return tuple(map(_without_typing_attribute, state))
    if type(state) is dict and _TYPING_ATTRIBUTE in state:
        return {name: value for name, value in state.items() if name != _TYPING_ATTRIBUTE}
    return state


class _PortablePickler(Pickler):
    def reducer_override(self, item: Any) -> Any:
        cls = type(item)
        if cls.__module__ == "numpy" and cls.__name__ == "memmap":
            return sys.modules["numpy"].asarray(item).__reduce__()
        if cls.__module__.startswith(("numpy.ma", "numpy.random")):
            from pyboinc.codec import arrays, generators

            if arrays.is_masked(cls):
                return arrays.masked, arrays.parts_of_masked(item)
            if generators.is_generator_class(cls):
                return generators.of_numpy, generators.parts_of_generator(item)
        if has_extra_fields(cls):
            return parts_of_named_tuple(item)
        if not issubclass(cls, Enum):
            has_typing_attribute = _TYPING_ATTRIBUTE in getattr(item, "__dict__", ())
            return parts_of_object(item) if has_typing_attribute else NotImplemented
        name, value = item._name_, item._value_
        is_written_by_value = _is_plain_value(value) or cls.__members__.get(name) is not item
        return (cls, (value,)) if is_written_by_value else (getattr, (cls, name))


class _SortingPickler(pickle._Pickler):
    """Writes the items of sets sorted by their own pickles.

    It is made from Python's pickler, because the one in C does not let others write sets.
    """

    reducer_override = _PortablePickler.reducer_override
    dispatch: ClassVar[Any] = _PYTHON_DISPATCH.copy()
    memo: Any

    def __init__(self, file: Any, protocol: int, sort_keys: SortKeys | None = None) -> None:
        super().__init__(file, protocol)
        self._sort_keys: SortKeys = {} if sort_keys is None else sort_keys

    def _save_sorted(self, items: Any) -> None:
        sorted_items = sorted(items, key=self._sort_key)
        _PYTHON_DISPATCH[type(items)](self, sorted_items)
        self.memo[id(items)] = self.memo.pop(id(sorted_items))

    dispatch[set] = dispatch[frozenset] = _save_sorted

    def _sort_key(self, item: Any) -> bytes:
        if type(item) in SCALARS:
            return pickle.dumps(item, PROTOCOL)
        if id(item) not in self._sort_keys:  # kept, or sets in sets would be sorted again and again
            data = table_parts.dumps(
                item, None, partial(_SortingPickler, sort_keys=self._sort_keys)
            )
            self._sort_keys[id(item)] = data, item
        return self._sort_keys[id(item)][0]


def _is_plain_value(value: Any) -> bool:
    if type(value) is tuple:
        return all(map(_is_plain_value, value))
    return type(value) in _PLAIN_TYPES and bool(value == value)  # no member is found by nan
