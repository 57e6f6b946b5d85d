"""Rebuilds pandas objects from arrays, using only the public pandas API.

pandas' own pickles describe the memory layout of one pandas version.  Other versions can not read
them, and loading them runs pandas code on unvalidated data.  `encode` therefore writes calls of the
functions below, with arguments prepared by `table_parts`.  The loader validates every argument
against `CHECKS` before it calls the function.

The names of these functions and the order of their arguments must never change, because they appear
in stored inputs and outputs.
"""

from __future__ import annotations

from datetime import timezone

from pyboinc.codec.arrays import import_numpy
from pyboinc.codec.class_checks import VALUE_TYPES
from pyboinc.codec.load_context import LoadContext, NotInstalled, Refusal
from pyboinc.codec.standard_types import Constructor

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any, Callable, Sequence, Tuple, Union

    Check = Callable[[LoadContext, Any], bool]
    Pairs = Tuple[Tuple[Any, Any], ...]
    Zone = Union[str, timezone, None]

NONE, NAN, NA = -1, -2, -3
"""Sentinel lengths for a missing string, one for each missing-value marker in pandas."""

_NEW_UNIT_NAMES = {"A": "Y", "H": "h", "T": "min", "S": "s", "L": "ms", "U": "us", "N": "ns"}
_OTHER_UNIT_NAMES = {**_NEW_UNIT_NAMES, **{new: old for old, new in _NEW_UNIT_NAMES.items()}}
"""Maps each time unit that pandas 2.2 renamed from its old name to the new one, and back."""

_MAX_NAME_LENGTH = 100  # characters in a time zone name or frequency; more indicates an attack
_NAME_CHARACTERS = frozenset("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_+-/:")
_EMPTY_TABLE_BYTES = 4_000  # the overhead charged per object; an index needs less
_pandas: Any = None


def import_pandas() -> Any:
    """Import pandas and register its scalar types; raise `NotInstalled` if it is missing."""
    global _pandas
    if _pandas is None:
        try:
            import pandas as module
        except ImportError:
            value_text = "a table, column or time of pandas"
            raise NotInstalled("pandas", value_text, "numpy arrays") from None
        VALUE_TYPES.update((module.Timestamp, module.Timedelta, module.Period, module.Interval))
        VALUE_TYPES.update((type(module.NaT), type(module.NA)))
        _pandas = module
    return _pandas


# ---- arrays ------------------------------------------------------------------------------


def texts(kind: str, joined: str, lengths: Any) -> Any:
    """Return a string array, by splitting *joined* into pieces of the given *lengths*."""
    pd, np = import_pandas(), import_numpy()
    ends = np.maximum(lengths, 0).cumsum(dtype="i8").tolist()
    total_length = ends[-1] if ends else 0
    if total_length != len(joined):
        raise Refusal("texts of pandas with other lengths than they have")
    text_array: Any = np.empty(len(ends), object)
    text_array[:] = [joined[start:end] for start, end in zip([0, *ends], ends)]
    for sentinel, missing_value in ((NONE, None), (NAN, np.nan), (NA, pd.NA)):
        text_array[lengths == sentinel] = missing_value
    if kind == "object":
        return text_array
    if kind == "string":
        return pd.array(text_array, dtype=pd.StringDtype())
    try:
        dtype = pd.StringDtype(na_value=np.nan)
    except TypeError:  # pandas before 2.3 stores such strings as objects
        return text_array
    return pd.array(text_array, dtype=dtype)


def masked(values: Any, mask: Any) -> Any:
    """Return a nullable array, with a dtype such as Int64, Float32 or boolean."""
    arrays = import_pandas().arrays
    if values.dtype.kind == "b":
        return arrays.BooleanArray(values, mask)
    if values.dtype.kind == "f":
        return arrays.FloatingArray(values, mask)
    return arrays.IntegerArray(values, mask)


def plain(values: Any) -> Any:
    """Wrap a numpy array in a pandas extension array."""
    return import_pandas().Series(values, dtype=values.dtype).array


def zoned(times: Any, zone: Zone) -> Any:
    """Return an array of the UTC *times*, converted to *zone*."""
    return import_pandas().DatetimeIndex(times).tz_localize("UTC").tz_convert(zone).array


def categories(codes: Any, names: Any, ordered: bool) -> Any:
    """Return a `pandas.Categorical`; *codes* are indices into *names*."""
    return import_pandas().Categorical.from_codes(codes, categories=names, ordered=ordered)


def periods(numbers: Any, frequency: str) -> Any:
    """Return a ``PeriodArray`` from the ordinals in *numbers*."""
    return import_pandas().arrays.PeriodArray(numbers, dtype=_dtype_of_periods(frequency))


def _dtype_of_periods(frequency: str) -> Any:
    """Return the period dtype for *frequency*, given by its name before or since pandas 2.2."""
    pd = import_pandas()
    try:
        return pd.PeriodDtype(frequency)
    except ValueError:
        unit, dash, month = frequency.partition("-")
        if unit not in _OTHER_UNIT_NAMES:
            raise
        return pd.PeriodDtype(_OTHER_UNIT_NAMES[unit] + dash + month)


def intervals(left: Any, right: Any, closed: str) -> Any:
    """Return an array of intervals, as `pandas.cut` makes them."""
    return import_pandas().arrays.IntervalArray.from_arrays(left, right, closed=closed)


# ---- indexes ------------------------------------------------------------------------------


def index(values: Any, name: Any, frequency: str | None) -> Any:
    """Return a single-level `pandas.Index`."""
    pd = import_pandas()
    if values.dtype.kind not in ("m", "M"):
        return pd.Index(values, dtype=values.dtype, name=name)
    index_class = pd.TimedeltaIndex if values.dtype.kind == "m" else pd.DatetimeIndex
    try:
        return index_class(values, freq=frequency, name=name)
    except ValueError:  # the frequency has another name in this version of pandas
        return index_class(values, name=name)


def steps(start: int, stop: int, step: int, name: Any) -> Any:
    return import_pandas().RangeIndex(start, stop, step, name=name)


def levels(values: tuple[Any, ...], codes: tuple[Any, ...], names: tuple[Any, ...]) -> Any:
    return import_pandas().MultiIndex(levels=values, codes=codes, names=names)


# ---- tables -------------------------------------------------------------------------------


def column(values: Any, labels: Any, name: Any, attrs: Pairs) -> Any:
    """Return a `pandas.Series`."""
    result = import_pandas().Series(values, index=labels, dtype=values.dtype, name=name)
    if attrs:
        result.attrs = dict(attrs)
    return result


def table(blocks: tuple[tuple[Any, Any], ...], labels: Any, names: Any, attrs: Pairs) -> Any:
    """Return a `pandas.DataFrame` with the index *labels* and the column labels *names*.

    Each block is (column positions, values): a 2-D array with one row per column, or one column.
    """
    pd = import_pandas()
    columns: dict[int, Any] = {}
    for positions, values in blocks:
        arrays = values if getattr(values, "ndim", 1) == 2 else [values]
        if len(arrays) != len(positions):
            raise Refusal("a table with another number of columns than it says")
        for position, array in zip(positions.tolist(), arrays):
            if array.dtype == object:  # pandas would infer another dtype from a bare array
                columns[position] = pd.Series(array, index=labels, dtype=object)
            else:
                columns[position] = array
    if sorted(columns) != list(range(len(names))):
        raise Refusal("a table with other columns than it says")
    result = pd.DataFrame(dict(sorted(columns.items())), index=labels)
    result.columns = names
    if attrs:
        result.attrs = dict(attrs)
    return result


# ---- scalars ---------------------------------------------------------------------------------


def moment(time: Any, zone: Zone) -> Any:
    result = import_pandas().Timestamp(time)
    return result if zone is None else result.tz_localize("UTC").tz_convert(zone)


def duration(length: Any) -> Any:
    return import_pandas().Timedelta(length)


def period(number: int, frequency: str) -> Any:
    """Return a `pandas.Period`, such as one month."""
    return import_pandas().Period(ordinal=number, freq=_dtype_of_periods(frequency).freq)


def interval(left: Any, right: Any, closed: str) -> Any:
    return import_pandas().Interval(left, right, closed)


def missing(name: str) -> Any:
    return getattr(import_pandas(), name)


# ---- argument checks ---------------------------------------------------------------------------
# They use type(), because isinstance() would run an object's own __class__ property.


def _has_type(cls: type) -> Check:
    return lambda context, arg: type(arg) is cls


def _is_one_of(*values: str) -> Check:
    return lambda context, arg: type(arg) is str and arg in values


def _is_array_of(kinds: str, dimensions: int = 1) -> Check:
    """Return a check for an array whose dtype is of one of these *kinds*."""

    def check(context: LoadContext, arg: Any) -> bool:
        is_array = type(arg) is import_numpy().ndarray
        return is_array and arg.ndim == dimensions and arg.dtype.kind in kinds

    return check


def _is_scalar_of(kinds: str) -> Check:
    return lambda context, arg: (
        issubclass(type(arg), import_numpy().generic) and arg.dtype.kind in kinds
    )


def _is_text_lengths(context: LoadContext, arg: Any) -> bool:
    # 32-bit lengths can not overflow the 64-bit sum.
    return _is_array_of("i")(context, arg) and arg.dtype.itemsize == 4


def is_safe_name(text: Any) -> bool:
    """Return whether *text* is safe as a frequency, or as a time zone, which selects a file."""
    return type(text) is str and len(text) < _MAX_NAME_LENGTH and _NAME_CHARACTERS.issuperset(text)


def _is_period_frequency(context: LoadContext, arg: Any) -> bool:
    return is_safe_name(arg)


def _is_zone(context: LoadContext, arg: Any) -> bool:
    return arg is None or type(arg) is timezone or is_safe_name(arg)


def _is_index_frequency(context: LoadContext, arg: Any) -> bool:
    return arg is None or is_safe_name(arg)


def _is_label(context: LoadContext, arg: Any) -> bool:
    context.check_keys([arg])  # raises `Refusal` for a label that is unsafe to hash
    return True


def _are_attrs(context: LoadContext, arg: Any) -> bool:
    are_pairs = type(arg) is tuple and all(type(pair) is tuple and len(pair) == 2 for pair in arg)
    return are_pairs and all(_is_label(context, key) for key, _ in arg)


def _is_column_values(context: LoadContext, arg: Any) -> bool:
    """Return whether *arg* is a numpy or pandas array that can back a column."""
    if type(arg) is import_numpy().ndarray:
        return arg.ndim == 1 and arg.dtype.kind in "biufcMmO"
    return issubclass(type(arg), import_pandas().api.extensions.ExtensionArray)


def _is_index(context: LoadContext, arg: Any) -> bool:
    return issubclass(type(arg), import_pandas().Index)


def _is_affordable_index(context: LoadContext, arg: Any) -> bool:
    """Return whether *arg* is an index, and charge the budget for pandas' duplicate check on it.

    pandas finds duplicates among unsorted numbers by hashing.  An attacker can choose numbers that
    all have the same hash, which makes the check take quadratic time.
    """
    if not _is_index(context, arg):
        return False
    hashed_safely = arg.dtype == object or issubclass(type(arg.dtype), import_pandas().StringDtype)
    if not hashed_safely and not arg.is_monotonic_increasing:
        cost = len(arg) ** 2 // 100  # the number of bytes that would take as long to read
        if cost > context.copy_bytes_left:
            raise Refusal(f"{len(arg)} categories or labels in no order: sort them")
        context.charge(cost)
    return True


def _are_index_keys(context: LoadContext, arg: Any) -> bool:
    if not _is_column_values(context, arg):
        return False
    if arg.dtype == object:
        context.check_keys(arg.tolist())
    return True


def _are_all(check: Check) -> Check:
    return lambda context, arg: type(arg) is tuple and all(check(context, item) for item in arg)


def _is_block(context: LoadContext, arg: Any) -> bool:
    if type(arg) is not tuple or len(arg) != 2 or not _is_array_of("i")(context, arg[0]):
        return False
    values = arg[1]
    is_matrix = _is_array_of("biufcMm", dimensions=2)
    return _is_column_values(context, values) or is_matrix(context, values)


_is_closed_side = _is_one_of("left", "right", "both", "neither")


def _is_interval_edge(context: LoadContext, arg: Any) -> bool:
    pd = import_pandas()
    edge_types = (int, float, pd.Timestamp, pd.Timedelta)
    return any(type(arg) is cls for cls in edge_types) or _is_scalar_of("iuf")(context, arg)


CHECKS: dict[Callable[..., Any], Sequence[Check]] = {
    texts: (_is_one_of("object", "str", "string"), _has_type(str), _is_text_lengths),
    masked: (_is_array_of("biuf"), _is_array_of("b")),
    plain: (_is_array_of("biufcMmO"),),
    zoned: (_is_array_of("M"), _is_zone),
    categories: (_is_array_of("i"), _is_affordable_index, _has_type(bool)),
    periods: (_is_array_of("i"), _is_period_frequency),
    intervals: (_is_index, _is_index, _is_closed_side),
    index: (_are_index_keys, _is_label, _is_index_frequency),
    steps: (_has_type(int), _has_type(int), _has_type(int), _is_label),
    levels: (_are_all(_is_affordable_index), _are_all(_is_array_of("i")), _are_all(_is_label)),
    column: (_is_column_values, _is_index, _is_label, _are_attrs),
    table: (_are_all(_is_block), _is_index, _is_index, _are_attrs),
    moment: (_is_scalar_of("M"), _is_zone),
    duration: (_is_scalar_of("m"),),
    period: (_has_type(int), _is_period_frequency),
    interval: (_is_interval_edge, _is_interval_edge, _is_closed_side),
    missing: (_is_one_of("NaT", "NA"),),
}


def _checked_constructor(function: Callable[..., Any]) -> Constructor:
    """Return a `Constructor` that calls *function* if the arguments pass its `CHECKS`."""
    checks = CHECKS[function]

    def call(context: LoadContext, args: tuple[Any, ...]) -> Any:
        import_pandas()
        if len(args) != len(checks):
            raise Refusal(f"{function.__name__} of pandas with another number of arguments")
        for position, (check, arg) in enumerate(zip(checks, args)):
            if not check(context, arg):
                raise Refusal(f"{function.__name__} of pandas with a wrong argument {position}")
        if function is texts:
            context.charge_items(len(args[2]))
        result = function(*args)
        if type(result) not in VALUE_TYPES or function is texts:
            context.charge(_EMPTY_TABLE_BYTES + _record_copies(context, args))
            context.remember_contents(result, args)
        return result

    return Constructor(f"pandas' {function.__name__}", call)


def _record_copies(context: LoadContext, args: Any) -> int:
    """Record the arrays in *args*, and return the size of those seen before: one copy is free."""
    ndarray = import_numpy().ndarray
    size = 0
    for arg in args:
        if type(arg) is tuple:
            size += _record_copies(context, arg)
        elif type(arg) is ndarray or _is_column_values(context, arg) or _is_index(context, arg):
            if id(arg) in context.copied_arrays:
                size += int(arg.nbytes)
            context.copied_arrays[id(arg)] = arg
    return size


CONSTRUCTORS = {(__name__, build.__name__): _checked_constructor(build) for build in CHECKS}
