"""Compares two decoded values exactly, ignoring object identity and the order of sets and dicts.

When the user's program is run again, it submits its inputs again, and equal inputs may pickle
differently: set order depends on the hash seed, and equal strings are only sometimes one object.

The algorithm is partition refinement, as used to minimise automata.  Every object in the two values
starts with the same colour.  In each round, two objects keep sharing a colour only if their nodes
(see `nodes`) have equal labels and contents of the same colours.  Once a round adds no colours,
objects of the same colour are equal.  This needs no recursion, handles cycles, and matches up the
items of two sets without trying all pairs.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Hashable

from pyboinc.codec.nodes import Node, node_of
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
            unvisited += node.ordered
            for pair in node.pairs:
                unvisited += pair
    return nodes


def _contents_signature(node: Node, colours: dict[int, int]) -> tuple[Hashable, ...]:
    """Return the key that two objects must share to keep the same colour in the next round."""
    return (
        node.label,
        tuple([colours[id(part)] for part in node.ordered]),
        frozenset(Counter((colours[id(a)], colours[id(b)]) for a, b in node.pairs).items()),
    )
