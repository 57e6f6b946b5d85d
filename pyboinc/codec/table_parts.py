"""Takes pandas' values apart, for `encode` and for `equality`.

For each kind of value there is a function here that returns a function of `tables` and its
arguments, as `pickle` expects it of a ``__reduce__``.  There is none for subclasses of pandas'
tables.
"""

from __future__ import annotations

import copyreg
import sys
from datetime import timedelta, timezone
from io import BytesIO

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
    part_name: Callable[[Any], str | None] | None = None,
    pickler_class: Callable[..., Any] = Pickler,
) -> bytes:
    """Return the pickle of *value* by a *pickler_class*; pandas' values are in our own form.

    Parts of it that have a *part_name* are written elsewhere.
    """
    file = BytesIO()
    pickler = pickler_class(file, PROTOCOL)
    # A class is written by its name, even if its metaclass has another way, as DEAP's has.
    registered = copyreg.dispatch_table.items()
    reducers_of_instances = {cls: reduce for cls, reduce in registered if not issubclass(cls, type)}
    pickler.dispatch_table = {**reducers_of_instances, **pandas_reducers()}
    if part_name is not None:
        pickler.persistent_id = part_name
    pickler.dump(value)
    return file.getvalue()


def pandas_reducers() -> Reducers:
    """Return the functions that take pandas' values apart, by type; none without pandas."""
    pd: Any = sys.modules.get("pandas")
    if not _reducers and hasattr(pd, "DataFrame") and hasattr(pd, "NaT"):
        arrays = pd.arrays
        numpy_array = getattr(arrays, "NumpyExtensionArray", None) or arrays.PandasArray
        _reducers.update(
            {
                pd.DataFrame: _parts_of_table,
                pd.Series: _parts_of_column,
                pd.RangeIndex: _parts_of_steps,
                pd.MultiIndex: _parts_of_levels,
                pd.Categorical: _parts_of_categories,
                arrays.DatetimeArray: _parts_of_times,
                arrays.TimedeltaArray: _parts_of_plain,
                numpy_array: _parts_of_plain,
                arrays.PeriodArray: _parts_of_periods,
                arrays.IntervalArray: _parts_of_intervals,
                pd.Timestamp: _parts_of_moment,
                pd.Timedelta: lambda item: (tables.duration, (item.to_timedelta64(),)),
                pd.Period: lambda item: (tables.period, (item.ordinal, item.freqstr)),
                pd.Interval: lambda item: (tables.interval, (item.left, item.right, item.closed)),
                type(pd.NaT): lambda item: (tables.missing, ("NaT",)),
                type(pd.NA): lambda item: (tables.missing, ("NA",)),
                _JoinedTexts: lambda item: (tables.texts, item.args),
            }
        )
        for kind in _class_and_subclasses(pd.Index):
            _reducers.setdefault(kind, _parts_of_index)
        for kind in (arrays.IntegerArray, arrays.FloatingArray, arrays.BooleanArray):
            _reducers[kind] = _parts_of_masked
        for base in (arrays.StringArray, arrays.ArrowStringArray):
            for kind in _class_and_subclasses(base):
                _reducers[kind] = _parts_of_strings
    return _reducers


def _class_and_subclasses(cls: Any) -> Iterator[Any]:
    """Yield *cls*, and its subclasses in pandas itself."""
    yield cls
    for subclass in cls.__subclasses__():
        if subclass.__module__.partition(".")[0] == "pandas":
            yield from _class_and_subclasses(subclass)


def node_of_table(item: Any) -> Node:
    """Return *item* as `equality` sees it: by which function it is built, and of what."""
    function, args = pandas_reducers()[type(item)](item)
    return ("pandas", function.__name__), list(args), []


class _JoinedTexts:
    """An array of objects that are all texts, or missing."""

    def __init__(self, kind: str, values: Any) -> None:
        missing = {type(None): tables.NONE, float: tables.NAN}
        lengths = [
            len(item) if type(item) is str else missing.get(type(item), tables.NA)
            for item in values
        ]
        joined = "".join([item for item in values if type(item) is str])
        self.args = kind, joined, import_numpy().array(lengths, "i4")


def _prepare_array(values: Any) -> Any:
    """Return a numpy array as it can travel; if it holds texts, these are joined to one."""
    if values.dtype != object:
        return values
    kinds = set(map(type, values))
    allowed = {str, type(None), float, type(sys.modules["pandas"].NA)}
    only_nan = float not in kinds or all(item != item for item in values if type(item) is float)
    return (
        _JoinedTexts("object", values) if str in kinds and kinds <= allowed and only_nan else values
    )


def _values_of(column: Any) -> Any:
    """Return the array of a column or index, which is numpy's or pandas'."""
    return (
        _prepare_array(column.to_numpy())
        if isinstance(column.dtype, import_numpy().dtype)
        else column.array
    )


def _parts_of_table(item: Any) -> Parts:
    np = import_numpy()
    # Columns with the same type of numpy's are written together, and all others one by one.
    groups: dict[Any, Any] = {}
    for place, dtype in enumerate(item.dtypes):
        has_group = isinstance(dtype, np.dtype) and dtype.kind != "O"
        groups.setdefault(dtype.str if has_group else place, []).append(place)
    blocks = []
    for key, places in groups.items():
        if type(key) is str:
            part = item if len(places) == item.shape[1] else item.iloc[:, places]
            values = np.ascontiguousarray(part.to_numpy().T)
        else:
            values = _values_of(item.iloc[:, key])
        blocks.append((np.array(places, "i4"), values))
    return tables.table, (tuple(blocks), item.index, item.columns, tuple(item.attrs.items()))


def _parts_of_column(item: Any) -> Parts:
    return tables.column, (_values_of(item), item.index, item.name, tuple(item.attrs.items()))


def _parts_of_index(item: Any) -> Parts:
    frequency = item.freqstr if item.dtype.kind in "mM" else None
    safe_frequency = frequency if tables.is_safe_name(frequency) else None
    return tables.index, (_values_of(item), item.name, safe_frequency)


def _parts_of_steps(item: Any) -> Parts:
    return tables.steps, (item.start, item.stop, item.step, item.name)


def _parts_of_levels(item: Any) -> Parts:
    codes = tuple([import_numpy().array(level) for level in item.codes])
    return tables.levels, (tuple(item.levels), codes, tuple(item.names))


def _parts_of_categories(item: Any) -> Parts:
    return tables.categories, (
        import_numpy().array(item.codes),
        item.categories,
        bool(item.ordered),
    )


def _parts_of_plain(item: Any) -> Parts:
    return tables.plain, (_prepare_array(item.to_numpy()),)


def _parts_of_times(item: Any) -> Parts:
    if item.tz is None:
        return _parts_of_plain(item)
    return tables.zoned, (item.tz_convert(None).to_numpy(), _portable_zone(item.tz))


def _parts_of_periods(item: Any) -> Parts:
    return tables.periods, (item.asi8, item.freqstr)


def _parts_of_intervals(item: Any) -> Parts:
    return tables.intervals, (item.left, item.right, item.closed)


def _parts_of_masked(item: Any) -> Parts:
    mask = item.isna()
    return tables.masked, (item.to_numpy(item.dtype.numpy_dtype, na_value=0), mask)


def _parts_of_strings(item: Any) -> Parts:
    kind = "str" if type(item.dtype.na_value) is float else "string"
    return tables.texts, _JoinedTexts(kind, item.to_numpy(object)).args


def _parts_of_moment(item: Any) -> Parts:
    return tables.moment, (
        item.to_datetime64(),
        None if item.tz is None else _portable_zone(item.tz),
    )


def _portable_zone(zone: Any) -> Any:
    """Return the name of a time zone, or how far it always is from UTC."""
    if type(zone) is timezone and zone != timezone.utc:
        return zone
    name = getattr(zone, "key", None) or getattr(zone, "zone", None)
    if type(name) is str:
        return name
    offset = zone.utcoffset(None)
    if offset is None:
        raise Refusal(f"the time zone {zone!r:.60} has no name: use zoneinfo.ZoneInfo")
    return timezone(offset) if offset != timedelta(0) else "UTC"
