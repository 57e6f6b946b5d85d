"""Encodes the values of a program's variables, so that a later run can restore them.

A resumed program need not call ``make_calls`` again, because its calls are recorded.  But it may
still need what that function stored in variables, such as a name for each job.  Values are encoded
together, so that two variables that share an object still share it afterwards.
"""

from __future__ import annotations

import gc
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from numbers import Number
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple, cast

from pyboinc import codec
from pyboinc.errors import EncodeError
from pyboinc.reuse.reachable_variables import Unset, Variable, users_modules

_MAX_ENCODED_BYTES = 16 * 2**20
_BUDGET = codec.Budget(bytes=_MAX_ENCODED_BYTES, opcodes=_MAX_ENCODED_BYTES)

_CODE_TYPES = (type, ModuleType, FunctionType, MethodType, BuiltinFunctionType)
_ATOMIC_TYPES = (*_CODE_TYPES, int, float, complex, str, bytes, type(None), Unset)
"""Types that are not searched for other objects: they are immutable, or belong to no variable."""

_COLLECTION_TYPES = (list, tuple, dict, set, frozenset, deque)


class EncodedValues(NamedTuple):
    """The encoded values, and the reason for each variable that had to be left out."""

    data: bytes
    omitted: dict[str, str]


def encode_values(values: Mapping[str, Any]) -> EncodedValues:
    """Encode as many of *values* as possible."""
    registry = _users_registry()
    omitted: dict[str, str] = {}
    while True:  # each failure omits at least one value
        remaining = {name: value for name, value in values.items() if name not in omitted}
        try:
            data = codec.encode(remaining, "the variables", registry, _BUDGET)
        except EncodeError as error:
            # If no single value is at fault, they are too large together.
            omitted |= _unencodable(remaining, registry) or dict.fromkeys(remaining, str(error))
        else:
            return EncodedValues(data, omitted)


def _unencodable(values: Mapping[str, Any], registry: codec.Registry) -> dict[str, str]:
    """Return the reason for each of *values* that cannot be encoded even on its own."""
    reasons = {}
    for name, value in values.items():
        try:
            codec.encode(value, name, registry, _BUDGET)
        except EncodeError as error:  # its message is "subject: reason; advice for slaves"
            reasons[name] = str(error).partition(": ")[2].partition("; ")[0]
    return reasons


def decode_values(data: bytes) -> dict[str, Any]:
    """Return the values that :func:`encode_values` encoded."""
    return cast("dict[str, Any]", codec.decode(data, _users_registry(), _BUDGET))


def are_equal(first: Any, second: Any) -> bool:
    """Compare two values as the codec does, which also works for arrays and plain objects."""
    encoded = [encode_values({"value": value}).data for value in (first, second)]
    return codec.same_value(encoded[0], encoded[1], _users_registry())


def substitute(
    values: dict[str, Any], names_by_id: Mapping[int, str], replacements: Mapping[str, Any]
) -> dict[str, Any]:
    """Return a deep copy of *values* in which each object in *names_by_id* is replaced.

    Such an object is encoded as just its name, and that is decoded as ``replacements[name]``.
    """
    registry = _users_registry()
    registry.persistent_id = lambda item: names_by_id.get(id(item))
    registry.replacements = replacements
    data = codec.encode(values, "the variables", registry, _BUDGET)
    return cast("dict[str, Any]", codec.decode(data, registry, _BUDGET))


class _Registry(codec.Registry):
    replacements: Mapping[str, Any]

    def persistent_load(self, name: str) -> Any:
        return self.replacements[name]


def _users_registry() -> _Registry:
    """Return a registry of the classes and functions in the user's modules."""
    modules = list(users_modules().values())
    registry = cast(_Registry, _Registry.from_modules(modules))
    for module in modules:
        for name, value in vars(module).items():
            if type(value) is FunctionType and value.__module__ == module.__name__:
                registry.add_function(module.__name__, name, value)
    return registry


def values_with_aliases(names: Iterable[str], variables: dict[str, Variable]) -> dict[str, Any]:
    """Return the values of *names*, and of all *variables* that share an object with them."""
    values = {name: variables[name].value for name in names}
    added = values
    while object_ids := ids_within(added.values()):
        added = {
            name: variable.value
            for name, variable in variables.items()
            if name not in values and _holds_any(variable, object_ids)
        }
        values |= added
    return dict(sorted(values.items()))


def _holds_any(variable: Variable, object_ids: set[int]) -> bool:
    if variable.is_expanded:  # its attributes are checked as separate variables
        return id(variable.value) in object_ids
    return not object_ids.isdisjoint(ids_within([variable.value]))


def ids_within(values: Iterable[Any]) -> set[int]:
    """Return the ids of all mutable objects reachable from *values*."""
    return {id(item) for item in _containers_within(values) if type(item) not in (tuple, frozenset)}


def _containers_within(values: Iterable[Any]) -> Iterator[Any]:
    seen: dict[int, Any] = {}  # holds the objects, so that their ids are not reused
    pending = list(values)
    while pending:
        item = pending.pop()
        if id(item) not in seen and not issubclass(type(item), _ATOMIC_TYPES):
            seen[id(item)] = item
            yield item
            pending += gc.get_referents(item)


def may_vary_between_runs(value: Any) -> bool:
    """Whether an unchanged program may compute a different *value* in its next run.

    That is true if it contains a number, which may have been drawn at random, or if it is a
    collection, which may list files that result handlers have since moved.
    """
    if type(value) in _COLLECTION_TYPES or _is_numeric(value):
        return True
    return any(any(map(_is_numeric, gc.get_referents(x))) for x in _containers_within([value]))


def _is_numeric(value: Any) -> bool:
    """Whether *value* is a number or an array of numbers; booleans do not count."""
    if is_array(value):
        return value.dtype.kind in "iufc"  # integer, unsigned, float or complex
    return issubclass(type(value), Number) and type(value) is not bool


def is_array(value: Any) -> bool:
    """Whether *value* is a numpy array; numpy is not imported to find out."""
    numpy = sys.modules.get("numpy")
    return numpy is not None and type(value) is numpy.ndarray
