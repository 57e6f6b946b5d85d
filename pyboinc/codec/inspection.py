"""The pickle loader's final check of a value: only known types, and limited depth and size.

This is a second line of defence, independent of the opcodes.  It guarantees that a decoded value
consists of leaves (`VALUE_TYPES`), the containers below and instances of registered classes, with
no loader internals left in it, such as constructors, unfinished arrays or views of the pickle.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque

from pyboinc.codec.class_checks import VALUE_TYPES
from pyboinc.codec.load_context import Budget, Refusal
from pyboinc.codec.shapes import Shape
from pyboinc.codec.standard_types import Constructor

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any, List, Mapping, Tuple

    KnownContents = Mapping[int, Tuple[Any, Any]]
    Node = Tuple[Any, List[Any], List[Tuple[Any, Any]]]
    """An object prepared for comparison: (hashable label, ordered parts, unordered pairs)."""

COLLECTIONS = (list, tuple, set, frozenset, deque)
MAPPINGS = (dict, OrderedDict, defaultdict, Counter)
_NONE_KNOWN: KnownContents = {}


def inspect_value(
    value: Any,
    shapes: Mapping[type, Shape],
    budget: Budget,
    known_contents: KnownContents = _NONE_KNOWN,
) -> int:
    """Return the number of items in *value*; `Refusal` for an unknown type or deep nesting."""
    leaf_types, max_depth = VALUE_TYPES, budget.depth
    if known_contents:  # an array or table that holds objects is not a leaf
        leaf_types = VALUE_TYPES - {type(container) for container, _ in known_contents.values()}
    seen_ids: set[int] = set()
    iterators = [iter((value,))]
    has_shared_parts = False
    item_count = 0
    while iterators:
        for item in iterators[-1]:
            kind = type(item)
            if kind in leaf_types:
                continue
            if id(item) in seen_ids:
                has_shared_parts = True
                continue
            if len(iterators) > max_depth:
                raise Refusal(f"nested more than {max_depth} deep")
            seen_ids.add(id(item))
            children = contents_of(item, shapes, known_contents)
            item_count += len(children)
            if not leaf_types.issuperset(map(type, children)):
                iterators.append(iter(children))
                break
        else:
            iterators.pop()
    if has_shared_parts:
        _check_unfolded_size(value, budget.unfolded, known_contents)
    return item_count


def contents_of(
    item: Any, shapes: Mapping[type, Shape], known_contents: KnownContents = _NONE_KNOWN
) -> Any:
    """Return the values that *item* holds: items, keys, attributes."""
    kind = type(item)
    if id(item) in known_contents:
        return known_contents[id(item)][1]
    shape = shapes.get(kind)
    if shape is not None:
        return () if shape.runs_setstate else shape.children(item)
    if kind in COLLECTIONS:
        return item if kind is list or kind is tuple else list(item)
    if kind in MAPPINGS:
        return [*dict.keys(item), *dict.values(item)]
    if kind in VALUE_TYPES and not item.dtype.hasobject:  # a plain array next to object arrays
        return ()
    raise Refusal(f"{_describe(item)}, where a value should be")


def _describe(item: Any) -> str:
    if issubclass(type(item), (Constructor, Shape)):
        return f"the bare name {item.name}"
    return f"a {type(item).__name__}"


def _check_unfolded_size(value: Any, max_items: int, known_contents: KnownContents) -> None:
    """Reject built-in containers that would be huge if every shared reference were expanded.

    A chain of lists that each hold the next list twice is small in memory, but takes exponential
    time to print or compare.  A cyclic reference or an instance of a user class counts as one item.
    """
    sizes: dict[int, int] = {}

    def size(item: Any) -> int:
        kind = type(item)
        if kind not in COLLECTIONS and kind not in MAPPINGS and id(item) not in known_contents:
            return 1
        known = sizes.get(id(item))
        if known is None:
            sizes[id(item)] = 1
            known = sizes[id(item)] = 1 + sum(map(size, contents_of(item, {}, known_contents)))
            if known > max_items:
                raise Refusal(f"shared parts that unfold to more than {max_items} items")
        return known

    size(value)
