"""Validating constructors that rebuild numpy arrays and scalars for the pickle loader.

A pickled array calls numpy functions with a description of its memory.  Given a forged description,
numpy reads out of bounds or treats numbers as pointers.  These constructors therefore accept only a
simple dtype or a structure of simple dtypes, a shape that matches the number of bytes, and a memory
order.  They ignore the rest of the description, and raise `Refusal` for invalid data.

An object array is pickled as an ordinary list of its items instead of raw bytes.

The letters of ``dtype.kind`` are: b boolean, i and u integer, f float, c complex, M datetime,
m timedelta, S bytes, U text, O object, and V a structure of fields.
"""

from __future__ import annotations

from datetime import date, datetime, timedelta
from math import prod

from pyboinc.codec.class_checks import VALUE_TYPES, safe_repr
from pyboinc.codec.load_context import LoadContext, NotInstalled, Refusal
from pyboinc.codec.standard_types import Constructor, PendingValue, check_types, refuse_call

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any

    from pyboinc.codec.inspection import Node

_ITEM_SIZES = {  # the valid sizes in bytes, by dtype.kind
    "b": (1,),
    "i": (1, 2, 4, 8),
    "u": (1, 2, 4, 8),
    "f": (2, 4, 8),
    "c": (8, 16),
    "M": (8,),
    "O": (4, 8),
    "m": (8,),
}
_BYTE_ORDERS = {"<": "<", ">": ">", "=": "=", "|": "="}  # "|" means that order does not apply
_TIME_UNITS = ("Y", "M", "W", "D", "h", "m", "s", "ms", "us", "ns", "ps", "fs", "as", "generic")
_MAX_DIMENSIONS = 32
_MAX_FIELDS = 10_000  # per dtype, including nested fields
_MAX_FIELD_DEPTH = 16
_ALIGNED_FLAG = 0x80  # marks a dtype that is padded like a C struct
_MAX_CODE_POINT = 0x10FFFF
_SURROGATE_BLOCK = 0xD800 >> 11  # the high bits common to the code points U+D800 to U+DFFF
_FIELD_VALUE_TYPES = frozenset(
    [bool, int, float, complex, str, bytes, type(None), date, datetime, timedelta]
)
_numpy: Any = None


def import_numpy() -> Any:
    """Import numpy and register its types as value types; raise `NotInstalled` if it is missing."""
    global _numpy
    if _numpy is None:
        try:
            import numpy as module
        except ImportError:
            raise NotInstalled("numpy", "a numpy array", "lists") from None
        VALUE_TYPES.update((module.ndarray, module.recarray, module.record))
        for code in "?bhilqBHILQefdFDSUMmOV":
            dtype = module.dtype(code)
            VALUE_TYPES.update((dtype.type, type(dtype)))
        _numpy = module
    return _numpy


def _is_dtype(value: Any) -> bool:
    # isinstance() would consult value.__class__, which an object can override.
    return issubclass(type(value), import_numpy().dtype)


class _PendingDtype(PendingValue):
    def __init__(self, context: LoadContext, spec: str, is_record: bool = False) -> None:
        super().__init__(context)
        self.spec = spec
        self.is_record = is_record

    def build(self, state: Any, context: LoadContext) -> Any:
        """Build the dtype: kind and size come from `spec`, byte order and unit from *state*."""
        if type(state) is not tuple or len(state) not in (8, 9) or type(state[1]) is not str:
            raise Refusal("the state of a numpy type is not what numpy writes")
        if self.spec[0] == "V":
            return _dtype_with_fields(state, self.is_record, context)
        _, byte_order, subarray, names, fields = state[:5]
        if subarray is not None or names is not None or fields is not None:
            raise Refusal(f"fields in numpy's type {self.spec}, which has none")
        if byte_order not in _BYTE_ORDERS:
            raise Refusal(f"numpy's byte order {safe_repr(byte_order)}")
        spec = _BYTE_ORDERS[byte_order] + self.spec
        if self.spec[0] in "Mm" and len(state) == 9:
            spec += _read_time_unit(metadata=state[8])
        return import_numpy().dtype(spec)


def _read_time_unit(metadata: Any) -> str:
    """Return the unit suffix of a time dtype, such as ``"[25s]"``, from its pickled *metadata*."""
    refusal = Refusal("the unit of a numpy time is not what numpy writes")
    if type(metadata) is not tuple or len(metadata) != 2 or type(metadata[1]) is not tuple:
        raise refusal
    if list(map(type, metadata[1])) != [bytes, int, int, int]:
        raise refusal
    unit, number, divisor, _ = metadata[1]
    name = str(unit, "ascii")
    if name not in _TIME_UNITS or divisor != 1 or not 0 < number < 2**31:
        raise Refusal("the unit of a numpy time is unknown")
    return "" if name == "generic" else f"[{number}{name}]"


def _dtype_with_fields(state: tuple[Any, ...], is_record: bool, context: LoadContext) -> Any:
    """Return the dtype with named fields, or with a sub-array, that *state* describes."""
    np = import_numpy()
    refusal = Refusal("the fields of a numpy type are not what numpy writes")
    subarray, names, fields, size, _, flags = state[2:8]
    if type(subarray) is tuple and len(subarray) == 2 and names is None:
        base, shape = subarray
        if not _is_dtype(base) or not _is_shape(shape):
            raise refusal
        _check_field_count([base], context)
        return np.dtype((base, shape))
    if subarray is not None or type(names) is not tuple or type(fields) is not dict:
        raise Refusal("numpy types of nothing but bytes cannot be sent: send bytes")
    if type(size) is not int or type(flags) is not int or len(fields) < len(names):
        raise refusal
    formats, offsets, end = [], [], 0
    for name in names:
        field = fields.get(name) if type(name) is str else None
        if type(field) is tuple and len(field) == 3:
            raise Refusal("numpy fields with titles cannot be sent: give each one name")
        if type(field) is not tuple or len(field) != 2 or type(field[1]) is not int:
            raise refusal
        field_dtype, offset = field
        if not _is_dtype(field_dtype) or offset < end:
            raise Refusal("a numpy type whose fields overlap, or are not in order")
        formats.append(field_dtype)
        offsets.append(offset)
        end = offset + field_dtype.itemsize
    _check_field_count(formats, context)
    layout = {"names": names, "formats": formats, "offsets": offsets, "itemsize": size}
    dtype = np.dtype(layout, align=bool(flags & _ALIGNED_FLAG))
    return np.dtype((np.record, dtype)) if is_record else dtype


def _check_field_count(formats: list[Any], context: LoadContext) -> None:
    """Reject dtypes with too many or too deeply nested fields: numpy's C code recurses on them."""
    unvisited, count = [(dtype, 1) for dtype in formats], 0
    while unvisited:
        dtype, depth = unvisited.pop()
        count += 1
        if depth > _MAX_FIELD_DEPTH or count + len(unvisited) > _MAX_FIELDS:
            raise Refusal("a numpy type with too many fields, or too many in one another")
        unvisited += [(part, depth + 1) for part in _inner_dtypes(dtype)]
    context.charge_items(count)


def _inner_dtypes(dtype: Any) -> list[Any]:
    """Return the dtypes of the fields or the sub-array of *dtype*."""
    if dtype.subdtype is not None:
        return [dtype.subdtype[0]]
    return [dtype.fields[name][0] for name in dtype.names or ()]


def _make_dtype(context: LoadContext, args: tuple[Any, ...]) -> Any:
    if args and args[0] is _RECORD_CLASS:
        return _PendingDtype(context, "V", is_record=True)
    spec, _, _ = check_types("numpy.dtype", args, str, bool, bool)
    kind, size = spec[:1], spec[1:]
    if not (size.isascii() and size.isdigit() and len(size) < 10):
        raise Refusal(f"numpy type {safe_repr(spec)} cannot be sent")
    if int(size) not in _ITEM_SIZES.get(kind, ()) and kind not in ("S", "U", "V"):
        advice = {"f": ": send float64", "c": ": send complex128"}.get(kind, "")
        raise Refusal(f"numpy type {safe_repr(spec)} cannot be sent{advice}")
    # The size of an object item is the pointer size, which varies between computers.
    return _PendingDtype(context, kind if kind == "O" else f"{kind}{int(size)}")


class _PendingArray(PendingValue):
    takes_memoryview = True

    def __init__(self, context: LoadContext, cls: Any) -> None:
        super().__init__(context)
        self.cls = cls

    def build(self, state: Any, context: LoadContext) -> Any:
        """Return the array, with a copy of the bytes in *state*."""
        if type(state) is not tuple or len(state) != 5 or type(state[0]) is not int:
            raise Refusal("the state of a numpy array is not what numpy writes")
        _, shape, dtype, is_fortran, data = state
        order = "F" if is_fortran is True else "C"
        if type(data) is list:
            array = _make_object_array(data, dtype, shape, order, context)
        elif type(data) is bytes or type(data) is memoryview:
            if type(data) is bytes:
                context.charge(len(data))
            array = _copy_as_array(data, dtype, shape, order, context)
        else:
            raise Refusal("a numpy array without contents")
        if type(array) is not self.cls:
            array = array.view(self.cls)
        if type(data) is list:
            context.remember_contents(array, data)
        return array


def _reconstruct(context: LoadContext, args: tuple[Any, ...]) -> Any:
    np = import_numpy()
    if len(args) == 3 and args[0] is CONSTRUCTORS["numpy", "ndarray"]:
        return _PendingArray(context, np.ndarray)
    if len(args) == 3 and args[0] is _RECARRAY_CLASS:
        return _PendingArray(context, np.recarray)
    raise Refusal("subclasses of numpy.ndarray cannot be sent")


def _frombuffer(context: LoadContext, args: tuple[Any, ...]) -> Any:
    if len(args) not in (4, 5) or type(args[0]) not in (bytes, bytearray):
        raise Refusal("numpy._frombuffer with arguments it can not have")
    data, dtype, shape, order = args[:4]
    if type(order) is not str:
        raise Refusal("a numpy array without an order")
    if order == "K" and len(args) == 5 and type(args[4]) is tuple:
        axis_order = args[4]
        check_types("numpy._frombuffer", axis_order, *[int] * len(axis_order))
        return _view_as_array(data, dtype, shape, "C", context).transpose(axis_order)
    if order not in ("C", "F"):
        raise Refusal(f"a numpy array in the order {safe_repr(order)}")
    return _view_as_array(data, dtype, shape, order, context)


def _view_as_array(data: Any, dtype: Any, shape: Any, order: str, context: LoadContext) -> Any:
    """Validate *dtype* and *shape* against *data*, and return an array view of the data."""
    np = import_numpy()
    if not _is_dtype(dtype):
        raise Refusal("a numpy array without a type")
    if not _is_shape(shape):
        raise Refusal("a numpy array without a shape")
    if dtype.hasobject:
        raise Refusal("a numpy array of objects that are bytes")
    if not dtype.itemsize or _count_items(shape, context) * dtype.itemsize != len(data):
        raise Refusal("a numpy array whose shape does not fit its bytes")
    if not data:
        return np.empty(shape, dtype, order)
    _check_contents(np, data, dtype)
    return np.frombuffer(data, dtype).reshape(shape, order=order)


def _copy_as_array(data: Any, dtype: Any, shape: Any, order: str, context: LoadContext) -> Any:
    """Like `_view_as_array`, but the array has its own copy of *data*."""
    if _is_dtype(dtype) and dtype.kind == "V":
        # numpy's copy() would copy only the fields, and leave the padding uninitialised.
        return _view_as_array(bytearray(data), dtype, shape, order, context)
    return _view_as_array(data, dtype, shape, order, context).copy(order)


def _is_shape(shape: Any) -> bool:
    return type(shape) is tuple and all(type(length) is int and length >= 0 for length in shape)


def _count_items(shape: tuple[int, ...], context: LoadContext) -> int:
    """Return the number of items in an array of this *shape*; `Refusal` for an absurd shape."""
    if len(shape) > _MAX_DIMENSIONS:  # checked first, because a long product is slow
        raise Refusal(f"a numpy array of more than {_MAX_DIMENSIONS} dimensions")
    # Zeros are skipped: an empty array can still have an axis that is too long to iterate over.
    if prod(filter(None, shape)) > context.budget.bytes:
        raise Refusal("a numpy array of absurd shape")
    return prod(shape)


def _make_object_array(
    items: list[Any], dtype: Any, shape: Any, order: str, context: LoadContext
) -> Any:
    """Build an array whose dtype contains objects from *items*, which are in C order."""
    np = import_numpy()
    if not _is_dtype(dtype) or not dtype.hasobject or not _is_shape(shape):
        raise Refusal("a numpy array of objects that is not what numpy writes")
    if _count_items(shape, context) != len(items):
        raise Refusal("a numpy array whose shape does not fit its objects")
    context.charge(len(items) * dtype.itemsize)
    array = np.empty(len(items), dtype)
    _fill_with_objects(np, array, items)
    return array.reshape(shape).copy(order)


def _fill_with_objects(np: Any, target: Any, items: list[Any]) -> None:
    """Assign *items* to *target* one by one, so that numpy does not inspect the objects."""
    dtype = target.dtype
    if target.ndim > 1:  # a sub-array in each item
        for row, item in zip(target, items):
            if type(item) is not np.ndarray or (item.dtype, item.shape) != (dtype, row.shape):
                raise Refusal("a sub-array of another type or shape in a numpy array")
            row[...] = item
    elif dtype.names is not None:
        if any(type(item) is not tuple or len(item) != len(dtype.names) for item in items):
            raise Refusal("another number of fields than the numpy array has")
        for index, name in enumerate(dtype.names):
            _fill_with_objects(np, target[name], [item[index] for item in items])
    elif dtype.kind == "O" or _FIELD_VALUE_TYPES.issuperset(map(type, items)):
        for index, item in enumerate(items):
            target[index] = item
    else:
        raise Refusal("a numpy array with other things in it than its type says")


def _check_contents(np: Any, data: Any, dtype: Any) -> None:
    """Reject invalid booleans and Unicode code points, which numpy does not check."""
    if dtype.kind == "V":
        _check_fields(np, np.frombuffer(data, dtype))
    elif dtype.kind == "b":
        if np.frombuffer(data, "u1").max() > 1:
            raise Refusal("a numpy truth value that is neither true nor false")
    elif dtype.kind == "U":
        codes = np.frombuffer(data, np.dtype("u4").newbyteorder(dtype.byteorder))
        if codes.max() > _MAX_CODE_POINT or ((codes >> 11) == _SURROGATE_BLOCK).any():
            raise Refusal("numpy text with characters that do not exist")


def _check_fields(np: Any, array: Any) -> None:
    """Apply `_check_contents` to every field of *array*."""
    for name in array.dtype.names or ():
        _check_fields(np, array[name])
    if array.dtype.kind in "bU" and array.size and array.dtype.itemsize:
        _check_contents(np, array.tobytes(), array.dtype)


def _make_scalar(context: LoadContext, args: tuple[Any, ...]) -> Any:
    np = import_numpy()
    if len(args) == 2 and type(args[1]) is np.ndarray and args[1].dtype.hasobject:
        raise Refusal("one item of a numpy array with objects in its fields: send its item()")
    if len(args) != 2 or type(args[1]) is not bytes:
        raise Refusal("a numpy scalar without bytes")
    dtype, data = args
    if _is_dtype(dtype) and not data and dtype.kind in "SU":
        return dtype.type()
    context.charge(len(data))
    return _copy_as_array(data, dtype, (1,), "C", context)[0]


def masked(data: Any, mask: Any, fill: Any) -> Any:
    """Build a masked array; *fill* holds its fill value.  Stored pickles use this name."""
    array = import_numpy().ma.MaskedArray(data, mask)
    if fill is not None:
        array.fill_value = fill[()]
    return array


def is_masked(cls: type) -> bool:
    return cls.__name__ == "MaskedArray" and cls.__module__.startswith("numpy.ma")


def parts_of_masked(item: Any) -> tuple[Any, Any, Any]:
    """Return the arguments for `masked` that rebuild *item*."""
    np = import_numpy()
    fill = None if item.dtype.hasobject else np.array(item.fill_value, item.dtype)
    return np.asarray(item), np.ma.getmaskarray(item), fill


def _make_masked(context: LoadContext, args: tuple[Any, ...]) -> Any:
    np = import_numpy()
    if len(args) != 3 or list(map(type, args[:2])) != [np.ndarray, np.ndarray]:
        raise Refusal("a masked array without data and mask")
    data, mask, fill = args
    if (mask.dtype, mask.shape) != (np.ma.make_mask_descr(data.dtype), data.shape):
        raise Refusal("a masked array whose mask does not fit its data")
    if data.dtype.hasobject:
        fill = None
    elif type(fill) is not np.ndarray or (fill.dtype, fill.shape) != (data.dtype, ()):
        raise Refusal("a masked array with another value for what is hidden")
    array = masked(data, mask, fill)
    VALUE_TYPES.add(type(array))
    if data.dtype.hasobject:
        context.remember_contents(array, (data,))
    return array


def node_of_array(item: Any) -> Node:
    """Return the `Node` by which an array, scalar or dtype is compared."""
    cls = type(item)
    if is_masked(cls):
        return (cls,), list(parts_of_masked(item)), []
    dtype = getattr(item, "dtype", None)
    if dtype is None or dtype.kind not in "OV":
        return (cls, comparison_key(item)), [], []
    if dtype.names is None:
        return (cls, "O", item.shape), item.ravel().tolist(), []
    return (cls, comparison_key(dtype), item.shape), [item[name] for name in dtype.names], []


def comparison_key(item: Any) -> Any:
    """Return a hashable key that is equal for identical arrays, scalars or dtypes."""
    np = import_numpy()
    if _is_dtype(item):
        if item.subdtype is not None:
            return comparison_key(item.subdtype[0]), item.subdtype[1]
        if item.names is None:
            return item.str
        fields = []
        for name in item.names:
            dtype, offset = item.fields[name][:2]
            fields.append((name, comparison_key(dtype), offset))
        return (item.type, item.itemsize, *fields)
    array = np.array(item)  # a copy, because nans are normalised in place below
    if array.dtype.kind in "fc":
        array = array.astype(array.dtype.newbyteorder("=")).reshape(-1)
        array = array.view(array.real.dtype)
        array[np.isnan(array)] = np.nan
    return item.dtype.str, item.shape, array.tobytes()


_RECORD_CLASS = Constructor("numpy.record", refuse_call)
_RECARRAY_CLASS = Constructor("numpy.recarray", refuse_call)
CONSTRUCTORS: dict[tuple[str, str], Constructor] = {
    ("numpy", "record"): _RECORD_CLASS,
    ("numpy", "recarray"): _RECARRAY_CLASS,
    ("numpy.rec", "record"): _RECORD_CLASS,
    ("numpy.rec", "recarray"): _RECARRAY_CLASS,
    ("numpy", "ndarray"): Constructor("numpy.ndarray", refuse_call),
    ("numpy", "dtype"): Constructor("numpy.dtype", _make_dtype),
    (__name__, "masked"): Constructor("numpy.ma.MaskedArray", _make_masked),
    ("numpy.core.multiarray", "_reconstruct"): Constructor("numpy._reconstruct", _reconstruct),
    ("numpy.core.multiarray", "scalar"): Constructor("numpy.scalar", _make_scalar),
    ("numpy.core.numeric", "_frombuffer"): Constructor("numpy._frombuffer", _frombuffer),
    # numpy 2 renamed its package `core`.
    ("numpy._core.multiarray", "_reconstruct"): Constructor("numpy._reconstruct", _reconstruct),
    ("numpy._core.multiarray", "scalar"): Constructor("numpy.scalar", _make_scalar),
    ("numpy._core.numeric", "_frombuffer"): Constructor("numpy._frombuffer", _frombuffer),
}
