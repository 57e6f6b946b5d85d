"""Restores saved values into the objects that a program already has.

Assigning a restored list to ``names`` is not enough if ``add = names.append`` still refers to the
old list.  The old list is therefore refilled with the restored content.
"""

from __future__ import annotations

import locale
from collections import deque
from collections.abc import Container
from types import FunctionType
from typing import Any

from pyboinc.reuse.reachable_variables import UNSET, Variable, attributes_of, is_plain_instance
from pyboinc.reuse.variable_values import ids_within, is_array, substitute


def restore_values(
    variables: dict[str, Variable], values: dict[str, Any], rebound: Container[str] = ()
) -> dict[str, str]:
    """Set *variables* to *values*; those named in *rebound* get the new object itself.

    Return the reason for each assignment that failed, such as a missing working directory.
    """
    targets = {name: variable.value for name, variable in variables.items() if name not in rebound}
    failures = {}
    for name, value in refill_in_place(targets, values).items():
        if name not in variables:
            _add_attribute(variables, name, value)
        elif value is not variables[name].value:
            try:
                variables[name].assign(value)
            except (OSError, locale.Error) as error:
                failures[name] = str(error)
    return failures


def _add_attribute(variables: dict[str, Variable], name: str, value: Any) -> None:
    """Give an object an attribute that it does not yet have in this run.

    The attribute cannot be a slot, because every slot is already among the variables.
    """
    owner_name, _, attribute = name.rpartition(".")
    owner = variables.get(owner_name)
    if owner is not None and (owner.is_expanded or type(owner.value) is FunctionType):
        getattr(owner.value, "__dict__", {})[attribute] = value


def refill_in_place(targets: dict[str, Any], values: dict[str, Any]) -> dict[str, Any]:
    """Copy each of *values* into the object in *targets* with the same name, if it fits.

    Return *values*, with each refilled target in place of its value.
    """
    refilled_names: dict[int, str] = {}  # by the id of the value
    contents = dict(values)
    for name, value in values.items():
        content = _content_of(value, targets.get(name))
        if content is not None and id(value) not in refilled_names:
            refilled_names[id(value)], contents[name] = name, content
    # Where one value contains another that is refilled, it must contain that one's target.
    if not ids_within(contents.values()).isdisjoint(refilled_names):
        contents = substitute(contents, refilled_names, targets)
    for name in refilled_names.values():
        _refill(targets[name], contents[name])
        contents[name] = targets[name]
    return contents


def _content_of(value: Any, target: Any) -> Any:
    """Return the content of the container *value*, or None if it does not fit into *target*."""
    if type(target) is not type(value):
        return None
    if is_array(value):  # refill in place, because other arrays may be views of it
        is_alike = (target.shape, target.dtype) == (value.shape, value.dtype)
        return value.copy() if is_alike and target.flags.writeable else None
    if isinstance(value, bytearray):
        return bytes(value)
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, set):
        return set(value)
    if isinstance(value, list | deque):
        return list(value)
    if not is_plain_instance(value):
        return None
    attributes = {name: attribute.value for name, attribute in attributes_of(value).items()}
    return {name: part for name, part in attributes.items() if part is not UNSET}


def _refill(container: Any, content: Any) -> None:
    """Replace the content of *container* in place."""
    if is_array(container):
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
            attribute.assign(content.pop(name, UNSET))
        if content:
            vars(container).update(content)
