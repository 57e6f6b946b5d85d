"""Decomposes pandas objects so that `encode` can pickle them and `equality` can compare them.

Each supported type has a *reducer*.  Like ``__reduce__``, it returns the function that rebuilds the
object (from `tables`) and the arguments.  Subclasses defined outside pandas have no reducer.
"""

from __future__ import annotations

import copyreg
import sys
from datetime import timedelta, timezone
from io import BytesIO
from math import isnan

try:
    from _pickle import Pickler
except ImportError:  # pragma: no cover - another Python than CPython
    from pickle import Pickler

from pyboinc.codec import tables
from pyboinc.codec.arrays import import_numpy
from pyboinc.codec.load_context import PROTOCOL, Refusal

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any, Callable, Dict, Iterator, Tuple

    from pyboinc.codec.inspection import Node

    Parts = Tuple[Callable[..., Any], Tuple[Any, ...]]
    Reducers = Dict[type, Callable[[Any], Parts]]

_reducers: Reducers = {}


def dumps(
    value: Any,
    persistent_id: Callable[[Any], str | None] | None = None,
    pickler_class: Callable[..., Any] = Pickler,
) -> bytes:
    """Pickle *value* with *pickler_class*, writing pandas objects in the codec's own format.

    An item for which *persistent_id* returns a name is written as a persistent id.
    """
    file = BytesIO()
    pickler = pickler_class(file, PROTOCOL)
    # Classes are always pickled by name, even if their metaclass has a reducer, as DEAP's does.
    registered = copyreg.dispatch_table.items()
    reducers_of_instances = {cls: reduce for cls, reduce in registered if not issubclass(cls, type)}
    pickler.dispatch_table = {**reducers_of_instances, **pandas_reducers()}
    if persistent_id is not None:
        pickler.persistent_id = persistent_id
    pickler.dump(value)
    return file.getvalue()


def pandas_reducers() -> Reducers:
    """Return the reducers by type; empty if pandas has not been imported."""
    pd: Any = sys.modules.get("pandas")
    # The attributes are missing if pandas is not imported, or its import is still under way.
    if not _reducers and hasattr(pd, "DataFrame") and hasattr(pd, "NaT"):
        arrays = pd.arrays
        numpy_array = getattr(arrays, "NumpyExtensionArray", None) or arrays.PandasArray
        _reducers.update(
            {
                pd.DataFrame: _reduce_data_frame,
                pd.Series: _reduce_series,
                pd.RangeIndex: _reduce_range_index,
                pd.MultiIndex: _reduce_multi_index,
                pd.Categorical: _reduce_categorical,
                arrays.DatetimeArray: _reduce_datetimes,
                arrays.TimedeltaArray: _reduce_numpy_backed,
                numpy_array: _reduce_numpy_backed,
                arrays.PeriodArray: _reduce_period_array,
                arrays.IntervalArray: _reduce_interval_array,
                arrays.IntegerArray: _reduce_nullable,
                arrays.FloatingArray: _reduce_nullable,
                arrays.BooleanArray: _reduce_nullable,
                pd.Timestamp: _reduce_timestamp,
                pd.Timedelta: _reduce_timedelta,
                pd.Period: _reduce_period,
                pd.Interval: _reduce_interval,
                type(pd.NaT): lambda item: (tables.missing, ("NaT",)),
                type(pd.NA): lambda item: (tables.missing, ("NA",)),
                _JoinedTexts: lambda item: (tables.texts, item.args),
            }
        )
        for cls in _class_and_subclasses(pd.Index):
            _reducers.setdefault(cls, _reduce_index)
        for base in (arrays.StringArray, arrays.ArrowStringArray):
            for cls in _class_and_subclasses(base):
                _reducers[cls] = _reduce_strings
    return _reducers


def _class_and_subclasses(cls: Any) -> Iterator[Any]:
    """Yield *cls* and those of its subclasses that pandas defines."""
    yield cls
    for subclass in cls.__subclasses__():
        if subclass.__module__.partition(".")[0] == "pandas":
            yield from _class_and_subclasses(subclass)


def node_of_table(item: Any) -> Node:
    """Return the `Node` by which *item* is compared: its rebuilding function and the arguments."""
    function, args = pandas_reducers()[type(item)](item)
    return ("pandas", function.__name__), list(args), []


class _JoinedTexts:
    """An array of strings and missing values, stored as one string and an array of lengths."""

    def __init__(self, kind: str, values: Any) -> None:
        missing = {type(None): tables.NONE, float: tables.NAN}
        lengths = [
            len(item) if type(item) is str else missing.get(type(item), tables.NA)
            for item in values
        ]
        joined = "".join([item for item in values if type(item) is str])
        self.args = kind, joined, import_numpy().array(lengths, "i4")


def _prepare_array(values: Any) -> Any:
    """Return *values* as `_JoinedTexts` if it is an object array of strings; else unchanged."""
    if values.dtype != object:
        return values
    types = set(map(type, values))
    missing_types = {type(None), float, type(sys.modules["pandas"].NA)}
    if types - missing_types != {str}:
        return values
    if float in types and not all(isnan(item) for item in values if type(item) is float):
        return values
    return _JoinedTexts("object", values)


def _values_of(column: Any) -> Any:
    """Return the numpy or pandas array behind a Series or Index."""
    if isinstance(column.dtype, import_numpy().dtype):
        return _prepare_array(column.to_numpy())
    return column.array


def _reduce_data_frame(item: Any) -> Parts:
    np = import_numpy()
    # Columns with the same numpy dtype form one block; every other column is a block of its own.
    positions_by_block: dict[str | int, list[int]] = {}
    for position, dtype in enumerate(item.dtypes):
        can_share_block = isinstance(dtype, np.dtype) and dtype.kind != "O"
        key = dtype.str if can_share_block else position
        positions_by_block.setdefault(key, []).append(position)
    blocks = []
    for key, positions in positions_by_block.items():
        if type(key) is str:
            columns = item if len(positions) == item.shape[1] else item.iloc[:, positions]
            values = np.ascontiguousarray(columns.to_numpy().T)
        else:
            values = _values_of(item.iloc[:, key])
        blocks.append((np.array(positions, "i4"), values))
    return tables.table, (tuple(blocks), item.index, item.columns, tuple(item.attrs.items()))


def _reduce_series(item: Any) -> Parts:
    return tables.column, (_values_of(item), item.index, item.name, tuple(item.attrs.items()))


def _reduce_index(item: Any) -> Parts:
    frequency = item.freqstr if item.dtype.kind in "mM" else None
    safe_frequency = frequency if tables.is_safe_name(frequency) else None
    return tables.index, (_values_of(item), item.name, safe_frequency)


def _reduce_range_index(item: Any) -> Parts:
    return tables.steps, (item.start, item.stop, item.step, item.name)


def _reduce_multi_index(item: Any) -> Parts:
    codes = tuple([import_numpy().array(level) for level in item.codes])
    return tables.levels, (tuple(item.levels), codes, tuple(item.names))


def _reduce_categorical(item: Any) -> Parts:
    codes = import_numpy().array(item.codes)
    return tables.categories, (codes, item.categories, bool(item.ordered))


def _reduce_numpy_backed(item: Any) -> Parts:
    return tables.plain, (_prepare_array(item.to_numpy()),)


def _reduce_datetimes(item: Any) -> Parts:
    if item.tz is None:
        return _reduce_numpy_backed(item)
    return tables.zoned, (item.tz_convert(None).to_numpy(), _portable_zone(item.tz))


def _reduce_period_array(item: Any) -> Parts:
    return tables.periods, (item.asi8, item.freqstr)


def _reduce_interval_array(item: Any) -> Parts:
    return tables.intervals, (item.left, item.right, item.closed)


def _reduce_nullable(item: Any) -> Parts:
    mask = item.isna()
    return tables.masked, (item.to_numpy(item.dtype.numpy_dtype, na_value=0), mask)


def _reduce_strings(item: Any) -> Parts:
    kind = "str" if type(item.dtype.na_value) is float else "string"
    return tables.texts, _JoinedTexts(kind, item.to_numpy(object)).args


def _reduce_timestamp(item: Any) -> Parts:
    zone = None if item.tz is None else _portable_zone(item.tz)
    return tables.moment, (item.to_datetime64(), zone)


def _reduce_timedelta(item: Any) -> Parts:
    return tables.duration, (item.to_timedelta64(),)


def _reduce_period(item: Any) -> Parts:
    return tables.period, (item.ordinal, item.freqstr)


def _reduce_interval(item: Any) -> Parts:
    return tables.interval, (item.left, item.right, item.closed)


def _portable_zone(zone: Any) -> Any:
    """Return *zone* as a name or as a fixed offset from UTC."""
    if type(zone) is timezone and zone != timezone.utc:
        return zone
    name = getattr(zone, "key", None) or getattr(zone, "zone", None)
    if type(name) is str:
        return name
    offset = zone.utcoffset(None)
    if offset is None:
        raise Refusal(f"the time zone {zone!r:.60} has no name: use zoneinfo.ZoneInfo")
    return timezone(offset) if offset != timedelta(0) else "UTC"
