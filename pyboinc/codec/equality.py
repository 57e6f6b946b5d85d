"""Compares two decoded values exactly, ignoring object identity and the order of sets and dicts.

When the user's program is run again, it submits its inputs again, and equal inputs may pickle
differently: set order depends on the hash seed, and equal strings are only sometimes one object.

The algorithm is partition refinement, as used to minimise automata.  Every object in the two values
starts with the same colour.  In each round, two objects keep sharing a colour only if their labels
are equal and their contents have the same colours.  Once a round adds no colours, objects of the
same colour are equal.  This needs no recursion, handles cycles, and matches up the items of two
sets without trying all pairs.
"""

from __future__ import annotations

import sys
from collections import Counter, OrderedDict, defaultdict, deque
from struct import pack
from typing import TYPE_CHECKING, Any, Hashable

from pyboinc.codec.class_checks import METHOD, VALUE_TYPES
from pyboinc.codec.load_context import describe_error
from pyboinc.codec.shapes import (
    METHOD_SHAPE,
    Enumeration,
    Functions,
    Shape,
)
from pyboinc.errors import RejectedResult

if TYPE_CHECKING:
    from pyboinc.codec.inspection import Node
    from pyboinc.codec.registry import Registry


def are_equal(first: Any, second: Any, registry: Registry) -> bool:
    """Return whether two decoded values are the same."""
    nodes: dict[int, Node] = {}
    kept_alive: list[Any] = []  # the id of a freed object could be reused
    unvisited = [first, second]
    while unvisited:
        item = unvisited.pop()
        if id(item) not in nodes:
            node = nodes[id(item)] = node_of(item, registry.by_class.get(type(item)))
            kept_alive.append((item, node))
            _, ordered, pairs = node
            unvisited += ordered
            for pair in pairs:
                unvisited += pair
    colours = dict.fromkeys(nodes, 0)
    colour_count = 0
    while True:
        new_colours: dict[Hashable, int] = {}
        colours = {
            key: new_colours.setdefault(
                (colours[key], *_contents_signature(node, colours)), len(new_colours)
            )
            for key, node in nodes.items()
        }
        if colours[id(first)] != colours[id(second)]:
            return False
        if len(new_colours) == colour_count:
            return True
        colour_count = len(new_colours)


def _contents_signature(node: Node, colours: dict[int, int]) -> tuple[Hashable, ...]:
    """Return the key that two objects must share to keep the same colour in the next round."""
    label, ordered, pairs = node
    return (
        label,
        tuple([colours[id(part)] for part in ordered]),
        frozenset(Counter((colours[id(a)], colours[id(b)]) for a, b in pairs).items()),
    )


def node_of(item: Any, shape: Any) -> Node:
    """Return (label, ordered parts, unordered pairs) for *item*, whose *shape* may be None."""
    kind = type(item)
    if kind is METHOD and (shape is None or id(item) not in shape.names):
        shape = METHOD_SHAPE  # a bound method; a class method may be registered like a function
    if shape is not None:
        return _node_of_object(item, shape)
    package = kind.__module__.partition(".")[0]
    if package == "numpy":
        from pyboinc.codec import arrays, generators

        if generators.is_generator_class(kind):
            return generators.node_of_generator(item)
        return arrays.node_of_array(item)
    if package != "builtins" and "pandas" in sys.modules:
        from pyboinc.codec import table_parts

        if kind in table_parts.pandas_reducers():
            return table_parts.node_of_table(item)
    if kind in VALUE_TYPES:
        return (kind, comparison_key_of(item)), [], []
    if kind is list or kind is tuple:
        return (kind, None), list(item), []
    if kind is deque:
        return (kind, item.maxlen), list(item), []
    if kind is OrderedDict:
        return (kind, None), [*item.keys(), *item.values()], []
    if kind in (set, frozenset):
        return (kind, None), [], [(member, None) for member in item]
    factory = item.default_factory if kind is defaultdict else None
    return (kind, factory), [], list(dict.items(item))


def _node_of_object(item: Any, shape: Shape) -> Node:
    if type(shape) is Enumeration:
        # Integer members are compared by value: a flag combination may be created more than once.
        value = item._value_
        return (shape.cls, type(value), value if type(value) is int else id(item)), [], []
    if type(shape) is Functions:
        return ("function", *shape.names[id(item)]), [], []
    builtin_value = shape.builtin_value(item)
    attributes = {"": _state_of(item)} if shape.runs_setstate else shape.attributes(item)
    return shape.cls, [builtin_value], list(attributes.items())


def _state_of(item: Any) -> Any:
    """Return the pickled state of *item*, whose raw attributes may include modules or locks."""
    try:
        return item.__reduce_ex__(4)[2:3]
    except Exception as error:  # noqa: BLE001 - whatever the user's own classes raise
        raise RejectedResult(describe_error(error)) from None


def comparison_key_of(item: Any) -> Any:
    """Return a key that is equal for two leaf values only if they are identical, bit for bit."""
    kind = type(item)
    if kind is float:
        return "nan" if item != item else pack(">d", item)
    if kind is complex:
        return comparison_key_of(item.real), comparison_key_of(item.imag)
    if kind is bytearray:
        return bytes(item)
    if kind in (int, str, bytes, bool, type(None)):
        return item
    if kind.__module__ == "random":
        return item.getstate()
    if kind.__module__ == "time":
        return tuple(item), item.tm_zone, item.tm_gmtoff
    return repr(item)
