"""What the opcodes of a pickle do, but for MARK and STOP, which are in the loader's own loop.

`OPCODES` maps an opcode to ``function(reading, stack, pos) -> pos``.  The function is given the
position of the opcode's argument, and returns that of the next opcode.  `MARK_OPCODES` maps the
opcodes that take all items since a MARK to ``function(reading, stack, items)``.  An opcode in
neither table is refused by name.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict, deque
from struct import Struct

from pyboinc.codec.global_names import find_global, persistent_load
from pyboinc.codec.inspection import inspect_value
from pyboinc.codec.load_context import LoadContext, Refusal
from pyboinc.codec.shapes import Shape
from pyboinc.codec.standard_types import Constructor, PendingValue, UuidConstructor

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any, Callable, List

    Opcode = Callable[[LoadContext, List[Any], int], int]
    MarkOpcode = Callable[[LoadContext, List[Any], List[Any]], None]

# The opcodes by the names that `pickle` has for them; to import `pickle` takes a slave too long.
MARK, STOP = 0x28, 0x2E
NONE, NEWTRUE, NEWFALSE = 0x4E, 0x88, 0x89
BININT, BININT1, BININT2, LONG1, LONG4, BINFLOAT = 0x4A, 0x4B, 0x4D, 0x8A, 0x8B, 0x47
SHORT_BINUNICODE, BINUNICODE, BINUNICODE8 = 0x8C, 0x58, 0x8D
SHORT_BINBYTES, BINBYTES, BINBYTES8, BYTEARRAY8 = 0x43, 0x42, 0x8E, 0x96
EMPTY_TUPLE, TUPLE1, TUPLE2, TUPLE3, TUPLE = 0x29, 0x85, 0x86, 0x87, 0x74
EMPTY_LIST, APPEND, APPENDS = 0x5D, 0x61, 0x65
EMPTY_DICT, SETITEM, SETITEMS = 0x7D, 0x73, 0x75
EMPTY_SET, ADDITEMS, FROZENSET = 0x8F, 0x90, 0x91
MEMOIZE, BINPUT, LONG_BINPUT, BINGET, LONG_BINGET = 0x94, 0x71, 0x72, 0x68, 0x6A
GLOBAL, STACK_GLOBAL, NEWOBJ, REDUCE, BUILD = 0x63, 0x93, 0x81, 0x52, 0x62
POP, POP_MARK, BINPERSID, FRAME = 0x30, 0x31, 0x51, 0x95

_INT32, _FLOAT = Struct("<i"), Struct(">d")

_MAX_FREE_ATTRIBUTES = 16
"""A state with more of them counts as copied bytes: it could be copied into many objects."""

_ITEMS_BEFORE_ARRAY_DATA = 4
"""The state of a numpy array is the tuple (version, shape, dtype, order, data)."""

MAX_NAME_LENGTH = 1_000
"""Characters of a module's or class's name: more is an attack."""

MAX_NESTED_DEFAULTDICTS = 1_000
"""CPython frees them recursively, and could run out of stack."""

OPCODES: dict[int, Opcode] = {}
MARK_OPCODES: dict[int, MarkOpcode] = {}

REFUSED = {
    0x80: "PROTO in the middle",
    0x50: "PERSID",
    0x82: "EXT1",
    0x83: "EXT2",
    0x84: "EXT4",
    0x69: "INST",
    0x6F: "OBJ",
    0x92: "NEWOBJ_EX",
    0x97: "NEXT_BUFFER",
    0x98: "READONLY_BUFFER",
    0x32: "DUP",
}


def _implements(opcode: int) -> Callable[[Opcode], Opcode]:
    def register(function: Opcode) -> Opcode:
        OPCODES[opcode] = function
        return function

    return register


def _implements_mark_opcode(opcode: int) -> Callable[[MarkOpcode], MarkOpcode]:
    def register(function: MarkOpcode) -> MarkOpcode:
        MARK_OPCODES[opcode] = function
        return function

    return register


def _read_argument(context: LoadContext, pos: int, length: int) -> bytes:
    """The *length* bytes at *pos*, within their frame."""
    if pos + length > context.argument_limit:
        context.leave_frame(pos, length)
    return context.data[pos : pos + length]


def _payload_bounds(context: LoadContext, pos: int, width: int) -> tuple[int, int]:
    """Where a payload starts and ends, whose length is written in *width* bytes at *pos*."""
    start = pos + width
    end = start + int.from_bytes(_read_argument(context, pos, width), "little")
    if end > context.argument_limit:
        context.leave_frame(pos, end - pos)
    return start, end


# ---- values ---------------------------------------------------------------------------


def _make_push_text(width: int) -> Opcode:
    """The opcode of a text whose length is written in *width* bytes."""

    def push(context: LoadContext, stack: list[Any], pos: int) -> int:
        start, end = _payload_bounds(context, pos, width)
        stack.append(str(context.data[start:end], "utf-8"))
        return end

    return push


def _make_push_bytes(width: int) -> Opcode:
    """The opcode of bytes whose length is written in *width* bytes."""

    def push(context: LoadContext, stack: list[Any], pos: int) -> int:
        start, end = _payload_bounds(context, pos, width)
        if len(stack) == _ITEMS_BEFORE_ARRAY_DATA and _is_array_data(context, end - start):
            stack.append(memoryview(context.data)[start:end])  # the array copies it itself
        else:
            stack.append(context.data[start:end])
        return end

    return push


def _is_array_data(context: LoadContext, size: int) -> bool:
    """Whether the next *size* bytes are the data of the array that came before the last MARK."""
    if size <= 1 or not context.marks:  # bytes this short are shared: there is only one b""
        return False
    stack_before = context.marks[-1]
    kind: Any = type(stack_before[-1]) if stack_before else object
    return bool(issubclass(kind, PendingValue) and kind.takes_memoryview)


def _make_push_integer(width: int) -> Opcode:
    """The opcode of an integer whose length is written in *width* bytes."""

    def push(context: LoadContext, stack: list[Any], pos: int) -> int:
        start, end = _payload_bounds(context, pos, width)
        if end - start > context.budget.integer:
            raise Refusal(
                f"an integer of more than {context.budget.integer} bytes; "
                "send hex(it), and read int(text, 16)"
            )
        stack.append(int.from_bytes(context.data[start:end], "little", signed=True))
        return end

    return push


def _make_push_constant(value: Any) -> Opcode:
    """The opcode that stands for *value*."""

    def push(context: LoadContext, stack: list[Any], pos: int) -> int:
        stack.append(value)
        return pos

    return push


OPCODES.update(
    {
        NONE: _make_push_constant(None),
        NEWTRUE: _make_push_constant(True),
        NEWFALSE: _make_push_constant(False),
        EMPTY_TUPLE: _make_push_constant(()),
        SHORT_BINUNICODE: _make_push_text(1),
        BINUNICODE: _make_push_text(4),
        BINUNICODE8: _make_push_text(8),
        SHORT_BINBYTES: _make_push_bytes(1),
        BINBYTES: _make_push_bytes(4),
        BINBYTES8: _make_push_bytes(8),
        LONG1: _make_push_integer(1),
        LONG4: _make_push_integer(4),
    }
)


@_implements(BININT)
def _push_int32(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack.append(_INT32.unpack(_read_argument(context, pos, 4))[0])
    return pos + 4


@_implements(BININT1)
def _push_uint8(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack.append(_read_argument(context, pos, 1)[0])
    return pos + 1


@_implements(BINFLOAT)
def _push_float(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack.append(_FLOAT.unpack(_read_argument(context, pos, 8))[0])
    return pos + 8


@_implements(BININT2)
def _push_uint16(context: LoadContext, stack: list[Any], pos: int) -> int:
    low, high = _read_argument(context, pos, 2)
    stack.append(low + 256 * high)
    return pos + 2


@_implements(BYTEARRAY8)
def _push_bytearray(context: LoadContext, stack: list[Any], pos: int) -> int:
    start, end = _payload_bounds(context, pos, 8)
    stack.append(bytearray(memoryview(context.data)[start:end]))
    return end


@_implements(EMPTY_LIST)
def _push_empty_list(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack.append([])
    return pos


@_implements(EMPTY_DICT)
def _push_empty_dict(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack.append({})
    return pos


@_implements(EMPTY_SET)
def _push_empty_set(context: LoadContext, stack: list[Any], pos: int) -> int:
    context.has_sets = True
    stack.append(set())
    return pos


@_implements(TUPLE1)
def _pack_one_in_tuple(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack[-1] = (stack[-1],)
    return pos


@_implements(TUPLE2)
def _pack_two_in_tuple(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack[-2:] = [(stack[-2], stack[-1])]
    return pos


@_implements(TUPLE3)
def _pack_three_in_tuple(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack[-3:] = [(stack[-3], stack[-2], stack[-1])]
    return pos


@_implements_mark_opcode(TUPLE)
def _push_tuple(context: LoadContext, stack: list[Any], items: list[Any]) -> None:
    stack.append(tuple(items))


@_implements_mark_opcode(FROZENSET)
def _push_frozenset(context: LoadContext, stack: list[Any], items: list[Any]) -> None:
    context.has_sets = True
    context.check_keys(items)
    stack.append(frozenset(items))


@_implements_mark_opcode(POP_MARK)
def _pop_mark(context: LoadContext, stack: list[Any], items: list[Any]) -> None:
    """Drop what lies above the mark: a tuple that contains itself is written so."""


@_implements(POP)
def _pop(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack.pop()
    return pos


@_implements(BINPERSID)
def _load_persistent(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack[-1] = persistent_load(context, stack[-1])
    return pos


# ---- containers -------------------------------------------------------------------------


@_implements_mark_opcode(APPENDS)
def _append_items(context: LoadContext, stack: list[Any], items: list[Any]) -> None:
    target = stack[-1]
    kind = type(target)
    if kind is list:
        target.extend(items)
    elif kind is deque:
        deque.extend(target, items)
    elif kind in context.shapes:
        context.shapes[kind].extend(target, items)
    else:
        raise Refusal(f"items for a {kind.__name__}")


@_implements(APPEND)
def _append_item(context: LoadContext, stack: list[Any], pos: int) -> int:
    item = stack.pop()
    _append_items(context, stack, [item])
    return pos


@_implements_mark_opcode(ADDITEMS)
def _add_to_set(context: LoadContext, stack: list[Any], items: list[Any]) -> None:
    target = stack[-1]
    if type(target) is not set:
        raise Refusal(f"set items for a {type(target).__name__}")
    context.check_keys(items)
    target.update(items)


@_implements_mark_opcode(SETITEMS)
def _set_items(context: LoadContext, stack: list[Any], items: list[Any]) -> None:
    target = stack[-1]
    if len(items) & 1:
        raise Refusal("a key without a value")
    keys, values = items[::2], items[1::2]
    context.check_keys(keys)
    if type(target) is dict:
        target.update(zip(keys, values))
    elif type(target) in context.shapes:
        context.shapes[type(target)].update(target, zip(keys, values))
    else:
        _set_items_of_other(context, target, keys, values)


def _set_items_of_other(
    context: LoadContext, target: Any, keys: list[Any], values: list[Any]
) -> None:
    kind: Any = type(target)
    if kind is defaultdict:
        context.nested_defaultdicts += sum(type(value) is defaultdict for value in values)
        if context.nested_defaultdicts > MAX_NESTED_DEFAULTDICTS:
            raise Refusal(f"more than {MAX_NESTED_DEFAULTDICTS} defaultdicts in defaultdicts")
    elif kind is not OrderedDict:
        raise Refusal(f"keys and values for a {kind.__name__}")
    for key, value in zip(keys, values):
        kind.__setitem__(target, key, value)


@_implements(SETITEM)
def _set_item(context: LoadContext, stack: list[Any], pos: int) -> int:
    items = stack[-2:]
    del stack[-2:]
    _set_items(context, stack, items)
    return pos


# ---- the memo, frames ---------------------------------------------------------------------


@_implements(MEMOIZE)
def _memoize(context: LoadContext, stack: list[Any], pos: int) -> int:
    context.memo.append(stack[-1])
    return pos


@_implements(BINGET)
def _get_from_memo(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack.append(context.memo[_read_argument(context, pos, 1)[0]])
    return pos + 1


@_implements(LONG_BINGET)
def _get_from_long_memo(context: LoadContext, stack: list[Any], pos: int) -> int:
    stack.append(context.memo[int.from_bytes(_read_argument(context, pos, 4), "little")])
    return pos + 4


def _put_into_memo(context: LoadContext, stack: list[Any], pos: int, width: int) -> int:
    # Picklers count from 0.  Whoever could choose a higher index could make the memo huge.
    if int.from_bytes(_read_argument(context, pos, width), "little") != len(context.memo):
        raise Refusal("a memo index out of order")
    context.memo.append(stack[-1])
    return pos + width


@_implements(BINPUT)
def _put_with_short_index(context: LoadContext, stack: list[Any], pos: int) -> int:
    return _put_into_memo(context, stack, pos, 1)


@_implements(LONG_BINPUT)
def _put_with_long_index(context: LoadContext, stack: list[Any], pos: int) -> int:
    return _put_into_memo(context, stack, pos, 4)


@_implements(FRAME)
def _begin_frame(context: LoadContext, stack: list[Any], pos: int) -> int:
    """Begin a frame: no argument of an opcode in it may reach beyond its end."""
    if pos - 1 < context.frame_end:
        raise Refusal("a frame in a frame")
    context.argument_limit = context.size
    length = int.from_bytes(_read_argument(context, pos, 8), "little")
    context.frame_end = context.argument_limit = pos + 8 + length
    if context.argument_limit > context.size:
        raise Refusal("a frame longer than the bytes")
    return pos + 8


# ---- names, and what is made of them ----------------------------------------------------


@_implements(GLOBAL)
def _push_global(context: LoadContext, stack: list[Any], pos: int) -> int:
    module_end = context.data.find(b"\n", pos, pos + MAX_NAME_LENGTH)
    end = context.data.find(b"\n", module_end + 1, module_end + 1 + MAX_NAME_LENGTH)
    if module_end < 0 or end < 0:
        raise Refusal("a name without an end")
    _read_argument(context, pos, end + 1 - pos)
    module, name = str(context.data[pos:end], "utf-8").split("\n")
    stack.append(find_global(context, module, name))
    return end + 1


@_implements(STACK_GLOBAL)
def _find_global_on_stack(context: LoadContext, stack: list[Any], pos: int) -> int:
    name = stack.pop()
    stack[-1] = find_global(context, stack[-1], name)
    return pos


@_implements(NEWOBJ)
def _make_object(context: LoadContext, stack: list[Any], pos: int) -> int:
    args = stack.pop()
    shape = stack[-1]
    if type(args) is not tuple:
        raise Refusal("arguments that are not a tuple")
    if issubclass(type(shape), Shape):
        stack[-1] = shape.new(args)
    elif type(shape) is UuidConstructor:
        stack[-1] = shape.new(context, args)
    else:
        raise Refusal(f"a new {type(shape).__name__}")
    return pos


@_implements(REDUCE)
def _call_constructor(context: LoadContext, stack: list[Any], pos: int) -> int:
    args = stack.pop()
    constructor = stack[-1]
    if type(args) is not tuple:
        raise Refusal("arguments that are not a tuple")
    if issubclass(type(constructor), Constructor):
        stack[-1] = constructor.call(context, args)
    elif issubclass(type(constructor), Shape):
        stack[-1] = constructor.call(args, context)
    else:
        raise Refusal(f"a call of a {type(constructor).__name__}")
    return pos


@_implements(BUILD)
def _set_state(context: LoadContext, stack: list[Any], pos: int) -> int:
    state = stack.pop()
    instance = stack[-1]
    shape = context.shapes.get(type(instance))
    if shape is None:
        stack[-1] = _finish_pending(context, instance, state)
    elif shape.has_only_dict and type(state) is dict:
        _fill_dict(context, shape, instance, state)
    else:
        if shape.runs_setstate:  # the user's code is about to see the state
            items = inspect_value(state, context.shapes, context.budget, context.known_contents)
            context.charge(64 * items)
        shape.fill(instance, state, context)
    return pos


def _fill_dict(context: LoadContext, shape: Shape, instance: Any, state: dict[Any, Any]) -> None:
    """Give an object its attributes if they are all in its ``__dict__``, as in most objects."""
    attributes = instance.__dict__
    if attributes:
        raise Refusal(f"attributes of a {shape.name}, twice")
    context.check_attribute_names(state)
    if len(state) > _MAX_FREE_ATTRIBUTES:
        context.charge(64 * len(state))
    attributes.update(state)
    if shape.defaults and not attributes.keys() >= shape.defaults.keys():
        shape.add_defaults(instance, context)


def _finish_pending(context: LoadContext, pending: Any, state: Any) -> Any:
    """Make the value that *pending* stands for, and put it into the memo in its place."""
    if not issubclass(type(pending), PendingValue):
        raise Refusal(f"attributes for a {type(pending).__name__}")
    value = pending.build(state, context)
    index = pending.memo_index
    if index < len(context.memo) and context.memo[index] is pending:
        context.memo[index] = value
    return value
