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
from math import isnan
from struct import pack
from typing import TYPE_CHECKING, Any, Hashable

from pyboinc.codec.class_checks import METHOD, VALUE_TYPES
from pyboinc.codec.load_context import describe_error
from pyboinc.codec.rebuilders import METHOD_REBUILDER, EnumRebuilder, FunctionRebuilder, Rebuilder
from pyboinc.errors import RejectedResult

if TYPE_CHECKING:
    from pyboinc.codec.inspection import Node
    from pyboinc.codec.registry import Registry


def are_equal(first: Any, second: Any, registry: Registry) -> bool:
    """Return whether two decoded values are the same."""
    nodes = _nodes_by_id([first, second], registry)
    colours = dict.fromkeys(nodes, 0)
    colour_count = 0
    while True:
        palette: dict[Hashable, int] = {}  # a new colour for each distinct signature
        new_colours = {}
        for object_id, (_, node) in nodes.items():
            signature = (colours[object_id], *_contents_signature(node, colours))
            new_colours[object_id] = palette.setdefault(signature, len(palette))
        colours = new_colours
        if colours[id(first)] != colours[id(second)]:
            return False
        if len(palette) == colour_count:
            return True
        colour_count = len(palette)


def _nodes_by_id(roots: list[Any], registry: Registry) -> dict[int, tuple[Any, Node]]:
    """Return (object, its node) for all objects in *roots*; holding an object keeps its id."""
    nodes: dict[int, tuple[Any, Node]] = {}
    unvisited = list(roots)
    while unvisited:
        item = unvisited.pop()
        if id(item) not in nodes:
            node = node_of(item, registry.by_class.get(type(item)))
            nodes[id(item)] = item, node
            _, ordered, pairs = node
            unvisited += ordered
            for pair in pairs:
                unvisited += pair
    return nodes


def _contents_signature(node: Node, colours: dict[int, int]) -> tuple[Hashable, ...]:
    """Return the key that two objects must share to keep the same colour in the next round."""
    label, ordered, pairs = node
    return (
        label,
        tuple([colours[id(part)] for part in ordered]),
        frozenset(Counter((colours[id(a)], colours[id(b)]) for a, b in pairs).items()),
    )


def node_of(item: Any, rebuilder: Any) -> Node:
    """Return (label, ordered parts, unordered pairs) for *item*, whose *rebuilder* may be None."""
    cls = type(item)
    if cls is METHOD and (rebuilder is None or id(item) not in rebuilder.names):
        rebuilder = (
            METHOD_REBUILDER  # a bound method; a class method may be registered like a function
        )
    if rebuilder is not None:
        return _node_of_object(item, rebuilder)
    package = cls.__module__.partition(".")[0]
    if package == "numpy":
        from pyboinc.codec import arrays, generators

        if generators.is_generator_class(cls):
            return generators.node_of_generator(item)
        return arrays.node_of_array(item)
    if package != "builtins" and "pandas" in sys.modules:
        from pyboinc.codec import table_parts

        if cls in table_parts.pandas_reducers():
            return table_parts.node_of_table(item)
    if cls in VALUE_TYPES:
        return (cls, comparison_key_of(item)), [], []
    return _node_of_container(item)


def _node_of_container(item: Any) -> Node:
    cls = type(item)
    if cls is list or cls is tuple:
        return (cls, None), list(item), []
    if cls is deque:
        return (cls, item.maxlen), list(item), []
    if cls is OrderedDict:
        return (cls, None), [*item.keys(), *item.values()], []
    if cls in (set, frozenset):
        return (cls, None), [], [(member, None) for member in item]
    factory = item.default_factory if cls is defaultdict else None
    return (cls, factory), [], list(dict.items(item))


def _node_of_object(item: Any, rebuilder: Rebuilder) -> Node:
    if type(rebuilder) is EnumRebuilder:
        # Integer members are compared by value: a flag combination may be created more than once.
        value = item._value_
        identity = value if type(value) is int else id(item)
        return (rebuilder.cls, type(value), identity), [], []
    if type(rebuilder) is FunctionRebuilder:
        return ("function", *rebuilder.names[id(item)]), [], []
    builtin_value = rebuilder.builtin_value(item)
    attributes = {"": _state_of(item)} if rebuilder.runs_setstate else rebuilder.attributes(item)
    return rebuilder.cls, [builtin_value], list(attributes.items())


def _state_of(item: Any) -> Any:
    """Return the pickled state of *item*, whose raw attributes may include modules or locks."""
    try:
        return item.__reduce_ex__(4)[2:3]
    except Exception as error:  # noqa: BLE001 - whatever the user's own classes raise
        raise RejectedResult(describe_error(error)) from None


def comparison_key_of(item: Any) -> Any:
    """Return a key that is equal for two leaf values only if they are identical, bit for bit."""
    cls = type(item)
    if cls is float:
        return "nan" if isnan(item) else pack(">d", item)
    if cls is complex:
        return comparison_key_of(item.real), comparison_key_of(item.imag)
    if cls is bytearray:
        return bytes(item)
    if cls in (int, str, bytes, bool, type(None)):
        return item
    if cls.__module__ == "random":  # a Random
        return item.getstate()
    if cls.__module__ == "time":  # a struct_time
        return tuple(item), item.tm_zone, item.tm_gmtoff
    return repr(item)
