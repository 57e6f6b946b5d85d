"""Compares a cached result with new ones, apart from *noise*, such as a duration.

Noise is whatever differs between two new results of the same call:

>>> cached = {"energy": 7, "seconds": 1.5}
>>> find_noise(cached, {"energy": 7, "seconds": 1.4}, {"energy": 7, "seconds": 1.6})
["['seconds']"]
>>> find_noise(cached, {"energy": 8, "seconds": 1.4}, {"energy": 8, "seconds": 1.6}) is None
True

The results must agree in some part, and an argument that they merely echo does not count:

>>> find_noise((3, 0.98), (3, 999.7), (3, 1000.2), arguments=[3]) is None
True
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from enum import Enum, auto
from typing import Any, NamedTuple

from pyboinc.reuse.keys.object_keys import key_of
from pyboinc.utils.introspection.value_parts import parts_by_syntax

_MAX_DEPTH = 8  # a result may contain itself

_MAX_ARRAY_ITEMS = 1000
"""The largest array or column that is compared item by item, rather than as a whole."""

_MAX_ARGUMENT_PARTS = 1000


class _Agreement(Enum):
    SAME = auto()
    NOISE = auto()
    CHANGED = auto()


class _ComparedPart(NamedTuple):
    """A part of a result.  *place* is the syntax that selects it, such as ``['seconds']``."""

    place: str
    agreement: _Agreement
    cached: Any
    new: Any


def are_same(first: Any, second: Any) -> bool:
    return key_of(first) == key_of(second)


def find_noise(cached: Any, first: Any, second: Any, arguments: Any = ()) -> list[str] | None:
    """Return where two new results differ, if *cached* agrees with them everywhere else.

    Return None if it does not, or if they agree only in booleans, None and the call's *arguments*.
    """
    uninformative = _keys_of_parts([None, True, False, arguments])
    noise = []
    has_agreed = False
    for part in _compare(cached, first, second):
        if part.agreement is _Agreement.CHANGED:
            return None
        if part.agreement is _Agreement.NOISE:
            noise.append(part.place)
        else:
            has_agreed = has_agreed or key_of(part.new) not in uninformative
    return noise if has_agreed else None


def have_common_part(cached: Any, new: Any, arguments: Any = ()) -> bool:
    """Whether two different results agree in anything, so that the rest might be noise."""
    # With *cached* as the second new result, every difference counts as noise.
    return find_noise(cached, new, cached, arguments) is not None


def differ_only_in_time_stamps(cached: Any, new: Any, began_at: float) -> bool:
    """Whether the results differ only in values of ``time.time()``.

    Such noise is recognized without a second new result.  *new* was computed after *began_at*.
    """
    are_time_stamps = all(
        type(part.cached) is type(part.new) is float
        and part.cached < began_at <= part.new <= time.time()
        for part in _compare(cached, new, cached)
        if part.agreement is not _Agreement.SAME
    )
    return are_time_stamps and bool(find_noise(cached, new, cached))


def _compare(
    cached: Any, first: Any, second: Any, place: str = "", depth: int = _MAX_DEPTH
) -> Iterator[_ComparedPart]:
    if are_same(cached, first):
        yield _ComparedPart(place, _Agreement.SAME, cached, first)
        return
    if are_same(first, second) or (_is_array(first) and first.size > _MAX_ARRAY_ITEMS):
        yield _ComparedPart(place, _Agreement.CHANGED, cached, first)
        return
    old, new, newer = map(_parts_of, (cached, first, second))
    if not (depth and new) or new.keys() != newer.keys():
        yield _ComparedPart(place, _Agreement.NOISE, cached, first)
    elif old.keys() != new.keys() or type(cached) is not type(first):
        yield _ComparedPart(place, _Agreement.CHANGED, cached, first)
    else:
        for name in new:
            yield from _compare(old[name], new[name], newer[name], place + name, depth - 1)


def _keys_of_parts(value: Any) -> set[bytes]:
    """Return the hashes of *value* and of the parts inside it, up to a limit."""
    parts = [value]
    for part in parts:  # the list grows meanwhile
        if len(parts) < _MAX_ARGUMENT_PARTS:
            parts += _parts_of(part).values()
    return set(map(key_of, parts[:_MAX_ARGUMENT_PARTS]))


def _is_array(value: Any) -> bool:
    return type(value).__name__ in ("ndarray", "Series")


def _parts_of(value: Any) -> dict[str, Any]:
    """Return the parts of *value*, keyed by the Python syntax that selects each, as "[0]"."""
    if isinstance(value, str):
        words = value.split()
        return {f".split()[{index}]": word for index, word in enumerate(words) if len(words) > 1}
    if _is_array(value):
        return _parts_of(value.tolist()) if value.size <= _MAX_ARRAY_ITEMS else {}
    if type(value).__name__ == "DataFrame":
        return parts_by_syntax(dict(value.items()))
    # Ignore ``__slots__``, by which two different fractions or UUIDs could agree in a part.
    return parts_by_syntax(value, with_slots=False)
