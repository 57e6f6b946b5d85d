"""Validates the arguments from which `tables` builds pandas objects.

A *check* takes the loader's context and one argument from an untrusted pickle, and raises `Refusal`
if the argument is invalid.  Some checks also count the work that pandas will do against the
loader's budget.  They use ``type()``, because ``isinstance`` reads an object's ``__class__``, which
may be a property that runs code.

`tables` lists one check for each argument.  Some checks are functions that are named after what
they expect, such as `label`.  Others are created by a call, such as ``array_of("i")``.  A *kinds*
argument consists of letters of ``dtype.kind``, which `dtypes` explains.
"""

from __future__ import annotations

from datetime import timezone
from functools import lru_cache
from typing import Any, Callable

from pyboinc.codec.dtypes import import_numpy
from pyboinc.codec.load_context import VALUE_TYPES, LoadContext, NotInstalled, Refusal

Check = Callable[[LoadContext, Any], None]

_MAX_NAME_LENGTH = 100  # characters in a time zone name or frequency; more indicates an attack
_NAME_CHARACTERS = frozenset("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_+-/:")
_COMPARISONS_PER_BYTE = 100  # converts the work of finding duplicates into bytes of the budget


@lru_cache(maxsize=None)
def import_pandas() -> Any:
    """Import pandas, and let the loader accept its scalar types, such as ``Timestamp``.

    Raises `NotInstalled` if pandas is missing.
    """
    try:
        import pandas as pd
    except ImportError:
        raise NotInstalled("pandas", "a pandas object", "numpy arrays") from None
    VALUE_TYPES.update((pd.Timestamp, pd.Timedelta, pd.Period, pd.Interval))
    VALUE_TYPES.update((type(pd.NaT), type(pd.NA)))
    return pd


def is_safe_name(text: Any) -> bool:
    """Return whether *text* is safe to pass to pandas as a frequency or a time zone.

    The name of a time zone selects a file to read, so only a few characters are allowed.
    """
    return type(text) is str and len(text) < _MAX_NAME_LENGTH and _NAME_CHARACTERS.issuperset(text)


def is_column(arg: Any) -> bool:
    """Return whether *arg* is a numpy or pandas array that can hold the values of a column."""
    is_pandas_array = issubclass(type(arg), import_pandas().api.extensions.ExtensionArray)
    return is_pandas_array or _is_array(arg, "biufcMmO")


def is_index(arg: Any) -> bool:
    return issubclass(type(arg), import_pandas().Index)


def _is_array(arg: Any, kinds: str, dimensions: int = 1) -> bool:
    is_array = type(arg) is import_numpy().ndarray
    return is_array and arg.ndim == dimensions and arg.dtype.kind in kinds


def _is_scalar(arg: Any, kinds: str) -> bool:
    return issubclass(type(arg), import_numpy().generic) and arg.dtype.kind in kinds


def _is_pair(arg: Any) -> bool:
    return type(arg) is tuple and len(arg) == 2


def _is_block(arg: Any) -> bool:
    """Return whether *arg* is a *block*: the positions of some columns, and their values."""
    if not _is_pair(arg):
        return False
    positions, values = arg
    return _is_array(positions, "i") and (is_column(values) or _is_array(values, "biufcMm", 2))


def _is_interval_edge(arg: Any) -> bool:
    pd = import_pandas()
    edge_types = (int, float, pd.Timestamp, pd.Timedelta)
    return any(type(arg) is cls for cls in edge_types) or _is_scalar(arg, "iuf")


def _expect(description: str, is_valid: Callable[[Any], bool]) -> Check:
    """Return a check that rejects an argument unless *is_valid* accepts it."""

    def check(context: LoadContext, arg: Any) -> None:
        if not is_valid(arg):
            raise Refusal(f"an invalid pandas object: expected {description}")

    return check


def of_type(cls: type) -> Check:
    return _expect(cls.__name__, lambda arg: type(arg) is cls)


def one_of(*texts: str) -> Check:
    return _expect(" or ".join(texts), lambda arg: type(arg) is str and arg in texts)


def array_of(kinds: str) -> Check:
    """Return a check for a one-dimensional array whose ``dtype.kind`` is among *kinds*."""
    return _expect(f"an array of kind {kinds}", lambda arg: _is_array(arg, kinds))


def scalar_of(kinds: str) -> Check:
    return _expect(f"a scalar of kind {kinds}", lambda arg: _is_scalar(arg, kinds))


def tuple_of(check_item: Check) -> Check:
    check_tuple = of_type(tuple)

    def check(context: LoadContext, arg: Any) -> None:
        check_tuple(context, arg)
        for item in arg:
            check_item(context, item)

    return check


column = _expect("the values of a column", is_column)
index = _expect("an index", is_index)
block = _expect("a block of columns", _is_block)
frequency = _expect("a frequency", is_safe_name)
optional_frequency = _expect("a frequency or None", lambda arg: arg is None or is_safe_name(arg))
zone = _expect("a time zone", lambda arg: arg is None or type(arg) is timezone or is_safe_name(arg))
interval_edge = _expect("a number or a time", _is_interval_edge)
closed_side = one_of("left", "right", "both", "neither")
_pair = _expect("a pair", _is_pair)
# The lengths must be 32-bit integers, so that adding them up cannot overflow 64 bits.
_lengths = _expect("32-bit lengths", lambda arg: _is_array(arg, "i") and arg.dtype.itemsize == 4)


def string_lengths(context: LoadContext, arg: Any) -> None:
    """Check the lengths of some strings, and count the strings against the budget."""
    _lengths(context, arg)
    context.charge_items(len(arg))


def label(context: LoadContext, arg: Any) -> None:
    """Check a value that pandas will hash, by the same rules as for a dictionary key."""
    context.keys.check([arg])


def labels(context: LoadContext, arg: Any) -> None:
    """Check an array of values that pandas will hash."""
    column(context, arg)
    if arg.dtype == object:
        context.keys.check(arg.tolist())


def attribute(context: LoadContext, arg: Any) -> None:
    """Check one (key, value) pair of a table's ``attrs``."""
    _pair(context, arg)
    label(context, arg[0])


def unique_index(context: LoadContext, arg: Any) -> None:
    """Check an index in which pandas will look for duplicates, and count that against the budget.

    pandas finds duplicates among unsorted numbers by hashing.  An attacker can choose numbers that
    all have the same hash, which makes the search take quadratic time.
    """
    index(context, arg)
    hashed_safely = arg.dtype == object or issubclass(type(arg.dtype), import_pandas().StringDtype)
    if not hashed_safely and not arg.is_monotonic_increasing:
        cost = len(arg) ** 2 // _COMPARISONS_PER_BYTE
        if cost > context.copy_bytes_left:
            raise Refusal(f"{len(arg)} unsorted categories or labels are too many: sort them")
        context.charge(cost)
