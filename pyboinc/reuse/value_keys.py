"""Computes a short key (hash) of a value, to look up an input among a million earlier ones.

Equal values of the same types have the same key.  Unlike the encoded bytes, the key is independent
of the order of sets and attributes, and of object identity.  Dictionary order does count, because a
program that iterates over a dictionary may produce a different result.
"""

from __future__ import annotations

from pickle import Pickler, PicklingError
from types import FunctionType
from typing import Any

from pyboinc import codec
from pyboinc.reuse.hashing import HashingFile

_PROTOCOL = 5


def key_of_value(value: Any) -> bytes | None:
    """Return the key of a *value* that the codec decoded; None if it cannot be hashed.

    A cyclic value can only be pickled with a memo, so for it object identity does count.
    """
    for is_fast in (True, False):
        file = HashingFile()
        pickler = _Pickler(file, _PROTOCOL)
        pickler.fast = is_fast  # fast mode has no memo, so object identity is ignored
        try:
            pickler.dump(value)
        except Exception:  # noqa: BLE001  # a cycle, or a class that refuses pickling
            continue
        return file.hash.digest()
    return None


class _Pickler(Pickler):
    fast: bool

    def persistent_id(self, value: Any) -> Any:
        """Replace a set with its members' sorted keys; ``reducer_override`` never sees sets."""
        if type(value) not in (set, frozenset):
            return None
        keys = [key for key in map(key_of_value, value) if key is not None]
        if len(keys) < len(value):
            raise PicklingError("a member of a set has no key")
        return type(value).__name__, sorted(keys)

    def reducer_override(self, value: Any) -> Any:
        if value is str:  # it occurs in the replacement below, which must not be replaced again
            return NotImplemented
        if isinstance(value, type | FunctionType):  # by name, as pickle would try to import it
            return str, (f"{value.__module__}:{value.__qualname__}",)
        if type(value).__module__.partition(".")[0] in ("numpy", "pandas"):
            copy = getattr(value, "copy", lambda: value)()  # normalises the memory layout
            return bytes, (codec.encode(copy, "the input"),)
        reduced = value.__reduce_ex__(_PROTOCOL)
        if type(reduced) is tuple and len(reduced) > 2 and type(reduced[2]) is dict:
            constructor, arguments, attributes, *rest = reduced
            return constructor, arguments, dict(sorted(attributes.items())), *rest
        return reduced
