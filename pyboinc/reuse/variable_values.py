"""Detects which variables changed, records their values, and restores them in a later run.

A resumed program need not call ``make_calls`` again, because its calls are recorded.  But it may
still need what that function stored in variables, such as a name for each job.
"""

from __future__ import annotations

import gc
import locale
import sys
from collections import deque
from collections.abc import Container, Iterable, Mapping
from hashlib import blake2b
from numbers import Number
from pickle import PickleBuffer, Pickler
from types import BuiltinFunctionType, FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any

from pyboinc import codec
from pyboinc.errors import EncodeError
from pyboinc.reuse.dependencies import Unset, Variable, attributes_of, has_attributes
from pyboinc.reuse.random_states import random_states, restore_random_states
from pyboinc.users_files import users_file

_MAX_COMPARED_BYTES = 256 * 2**20
"""The largest value compared by content.  Larger values are compared by identity and length."""

_MAX_RECORDED_BYTES = 16 * 2**20
"""The maximum total size of the recorded variables."""

_CODE_TYPES = (type, ModuleType, FunctionType, MethodType, BuiltinFunctionType)
_ATOMIC_TYPES = (*_CODE_TYPES, int, float, complex, str, bytes, type(None))
"""Types whose instances are not traversed.

They are either immutable, or code, which belongs to no particular variable.
"""

_COLLECTION_TYPES = (list, tuple, dict, set, frozenset, deque)

_BUDGET = codec.Budget(bytes=_MAX_RECORDED_BYTES, opcodes=_MAX_RECORDED_BYTES)


def with_sharing_variables(
    changed: Iterable[str], variables: dict[str, Variable]
) -> dict[str, Any]:
    """Return the values of the *changed* variables, and of those that share an object with them.

    Recording them together preserves that sharing in a later run.
    """
    values = {name: variables[name].value for name in changed}
    added = values
    while object_ids := _ids_within(added.values()):
        added = {
            name: variable.value
            for name, variable in variables.items()
            if name not in values and _holds_any(variable, object_ids)
        }
        values |= added
    return dict(sorted(values.items()))


def _holds_any(variable: Variable, object_ids: set[int]) -> bool:
    if variable.has_parts:  # its parts are checked as separate variables
        return id(variable.value) in object_ids
    return not object_ids.isdisjoint(_ids_within([variable.value]))


def _ids_within(values: Iterable[Any]) -> set[int]:
    """Return the ids of all mutable objects reachable from *values*."""
    seen_objects: dict[int, Any] = {}
    pending = list(values)
    while pending:
        value = pending.pop()
        if id(value) in seen_objects or issubclass(type(value), _ATOMIC_TYPES):
            continue
        seen_objects[id(value)] = value
        pending += gc.get_referents(value)
    return {id(value) for value in seen_objects.values() if type(value) not in (tuple, frozenset)}


def keys_by_name(variables: dict[str, Variable]) -> dict[str, str]:
    """Return a key for each variable that changes when its value does.

    The key is a digest or, for a value without one, its id and length separated by a space.
    """
    keys = {}
    for name, (value, _, has_parts) in variables.items():
        size = len(value) if type(value) in (list, dict, set) else ""
        digest = None if has_parts else digest_of(value)
        keys[name] = digest or f"{id(value)} {size}"
    return keys


def is_digest(key: str) -> bool:
    """Whether a *key* from :func:`keys_by_name` is a digest, which another run can compare."""
    return " " not in key


def encode_values(values: dict[str, Any]) -> tuple[bytes, dict[str, str]]:
    """Encode the *values* of variables; also return why each omitted one can't be recorded."""
    classes = _users_classes()
    refused: dict[str, str] = {}
    while True:
        accepted = {name: value for name, value in values.items() if name not in refused}
        try:
            # Encode them together, so that objects shared between variables stay shared.
            return codec.encode(accepted, "the variables", classes, _BUDGET), refused
        except EncodeError as error:
            individually_refused = {}
            for name, value in accepted.items():
                reason = _reason_not_encodable(name, value, classes)
                if reason is not None:
                    individually_refused[name] = reason
            refused.update(individually_refused or dict.fromkeys(accepted, str(error)))


def _reason_not_encodable(name: str, value: Any, classes: codec.Registry) -> str | None:
    """Return why *value* can't be recorded; None if it can."""
    try:
        codec.encode(value, name, classes, _BUDGET)
    except EncodeError as error:
        return str(error).partition(": ")[2].partition("; ")[0]  # strip the advice meant for slaves
    return None


def differing_values(variables: dict[str, Variable], data: bytes) -> dict[str, Any]:
    """Return the values in *data* (from :func:`encode_values`) that differ from *variables*."""
    classes = _users_classes()
    differing = {}
    for name, value in codec.decode(data, classes, _BUDGET).items():
        if name in variables:
            recorded, _ = encode_values({"": value})
            current, _ = encode_values({"": variables[name].value})
            if not codec.same_value(recorded, current, classes):
                differing[name] = value
    return differing


def restore_values(
    variables: dict[str, Variable], data: bytes, rebound: Container[str]
) -> dict[str, str]:
    """Set *variables* to the values in *data*, which came from :func:`encode_values`.

    Variables named in *rebound* get a new object; the others are refilled in place.  Return the
    reason for each assignment that the system refused, such as a missing working directory.
    """
    classes, refused = _users_classes(), {}
    old = {name: variable.value for name, variable in variables.items() if name not in rebound}
    recorded = codec.decode(data, classes, _BUDGET)
    for name, value in _fill_containers(old, recorded, classes).items():
        if name not in variables:
            _add_attribute(variables, name, value)
        elif value is not variables[name].value:
            try:
                variables[name].bind(value)
            except (OSError, locale.Error) as error:
                refused[name] = str(error)
    return refused


def _add_attribute(variables: dict[str, Variable], name: str, value: Any) -> None:
    """Give an object an attribute that it does not yet have in this run.

    The attribute cannot be a slot, because every slot is already among the variables.
    """
    holder_name, _, attribute = name.rpartition(".")
    holder = variables.get(holder_name)
    if holder is not None and (holder.has_parts or type(holder.value) is FunctionType):
        getattr(holder.value, "__dict__", {})[attribute] = value


def may_hold_inputs(value: Any) -> bool:
    """Whether *value* may hold inputs of calls that another run could not reproduce.

    That is true if it contains a number, which may have been drawn at random, or if it is a
    collection, which may list files that handlers have since moved.
    """
    if type(value) in _COLLECTION_TYPES:
        return True
    seen_objects: dict[int, Any] = {}
    pending = [value]
    while pending:
        value = pending.pop()
        if _is_numeric(value):
            return True
        if id(value) not in seen_objects and not issubclass(type(value), _ATOMIC_TYPES):
            seen_objects[id(value)] = value
            pending += gc.get_referents(value)
    return False


def _is_numeric(value: Any) -> bool:
    """Whether *value* is a number or an array of numbers; booleans do not count."""
    if _is_array(value):
        return value.dtype.kind in "iufc"  # integer, unsigned, float or complex
    return issubclass(type(value), Number) and type(value) is not bool


class Snapshot:
    """The current values of variables, saved so that a function's changes can be undone."""

    def __init__(self, variables: dict[str, Variable]) -> None:
        self._variables = variables
        self._keys = keys_by_name(variables)
        self._random = random_states()
        leaf_names = [
            name
            for name, variable in variables.items()
            if not variable.has_parts and not isinstance(variable.value, Unset)
        ]
        self._data, self._refused = encode_values(with_sharing_variables(leaf_names, variables))

    def restore(self, current: dict[str, Variable]) -> dict[str, str]:
        """Undo all changes since the snapshot; return the reason for each variable that fails.

        *current* holds the variables as they are now.
        """
        classes, keys = _users_classes(), keys_by_name(current)
        changed = [name for name in self._variables if keys.get(name) != self._keys[name]]
        refused = {}
        for name in changed:
            value = self._variables[name].value
            if name in self._refused and name in current and current[name].value is value:
                refused[name] = self._refused[name]
            self._variables[name].bind(value)
        before = {
            name: self._variables[name]._replace(value=value)
            for name, value in codec.decode(self._data, classes, _BUDGET).items()
        }
        old = {name: variable.value for name, variable in self._variables.items()}
        values = with_sharing_variables([name for name in changed if name in before], before)
        for name, value in _fill_containers(old, values, classes).items():
            if value is not old[name]:
                self._variables[name].bind(value)
        for name in current.keys() - self._variables.keys():
            if name.rpartition(".")[0] in self._variables:  # an object gained an attribute
                current[name].bind(Unset())
        restore_random_states(self._random)
        return refused


def _fill_containers(old: dict[str, Any], new: dict[str, Any], classes: _Classes) -> dict[str, Any]:
    """Copy the *new* values into the *old* containers, which other code may still reference.

    Return the values with the old containers substituted.  Shared objects stay shared.
    """
    names: dict[int, str] = {}  # maps the id of each new container to its variable's name
    contents = dict(new)
    for name, value in new.items():
        content = _content_of(value, old.get(name))
        if content is not None and id(value) not in names:
            names[id(value)], contents[name] = name, content
    decoded = contents
    if not names.keys().isdisjoint(_ids_within(contents.values())):
        classes.objects_by_name = old
        classes.persistent_id = lambda item: names.get(id(item))
        data = codec.encode(contents, "the variables", classes, _BUDGET)
        decoded = codec.decode(data, classes, _BUDGET)
    for name in names.values():
        _fill(old[name], decoded[name])
        decoded[name] = old[name]
    return decoded


def _content_of(value: Any, old: Any) -> Any:
    """Return the content of the container *value*, or None if it does not fit into *old*."""
    if type(old) is not type(value):
        return None
    if _is_array(value):  # refill in place, because other arrays may be views of it
        is_alike = (old.shape, old.dtype) == (value.shape, value.dtype)
        return value.copy() if is_alike and old.flags.writeable else None
    if isinstance(value, bytearray):
        return bytes(value)
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, set):
        return set(value)
    if isinstance(value, list | deque):
        return list(value)
    if not has_attributes(value):
        return None
    attributes = {name: attribute.value for name, attribute in attributes_of(value).items()}
    return {name: part for name, part in attributes.items() if type(part) is not Unset}


def _is_array(value: Any) -> bool:
    numpy = sys.modules.get("numpy")
    return numpy is not None and type(value) is numpy.ndarray


def _fill(container: Any, content: Any) -> None:
    """Replace the content of *container* in place."""
    if _is_array(container):
        container[...] = content
    elif isinstance(container, list | bytearray):
        container[:] = content
    elif isinstance(container, deque):
        container.clear()
        container.extend(content)
    elif isinstance(container, dict | set):
        container.clear()
        container.update(content)
    else:
        for name, attribute in attributes_of(container).items():
            attribute.bind(content.pop(name, Unset()))
        if content:
            vars(container).update(content)


class _Classes(codec.Registry):
    """The user's classes, plus objects that encoded values refer to only by name."""

    objects_by_name: Mapping[str, Any] = MappingProxyType({})

    def persistent_load(self, name: str) -> Any:
        """Return the object of this *name*."""
        return self.objects_by_name[name]


def _users_classes() -> _Classes:
    """Return the classes and functions of the program and the user's imported modules."""
    modules = [
        module
        for name, module in list(sys.modules.items())
        if name == "__main__" or users_file(module)
    ]
    classes = _Classes.from_modules(modules)
    assert isinstance(classes, _Classes)
    for module in modules:
        for name, value in vars(module).items():
            if type(value) is FunctionType and value.__module__ == module.__name__:
                classes.add_function(module.__name__, name, value)
    return classes


class _HashingFile:
    """A write-only file that hashes whatever is written to it."""

    def __init__(self) -> None:
        self.digest = blake2b(digest_size=12)
        self._bytes_left = _MAX_COMPARED_BYTES

    def write(self, data: Any) -> None:
        self._bytes_left -= memoryview(data).nbytes
        if self._bytes_left < 0:
            raise OverflowError
        self.digest.update(data)

    def write_buffer(self, buffer: PickleBuffer) -> None:
        """Hash the data of an array without copying it."""
        self.write(buffer.raw())


def digest_of(value: Any) -> str | None:
    """Return a digest of *value*; None if it can't be pickled, or is too large."""
    file = _HashingFile()
    try:
        Pickler(file, protocol=5, buffer_callback=file.write_buffer).dump(value)
    except Exception:  # noqa: BLE001  # a class may refuse pickling with any exception
        return None
    return file.digest.hexdigest()
