"""Tests of `encode` and `decode`: supported values round-trip, others get a helpful error."""

from __future__ import annotations

import ast
import base64
import concurrent.futures
import contextlib
import functools
import gzip
import io
import itertools
import json
import math
import os
import pathlib
import pickle
import re
import subprocess
import sys
import threading
import types
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable
from concurrent.futures import _base
from datetime import UTC, datetime, timedelta, tzinfo
from fractions import Fraction
from typing import Any
from zoneinfo import ZoneInfo

import codec_refused
import codec_types
import numpy as np
import pytest
from codec_equality import strictly_equal
from codec_types import Node, Plain, Slots
from source import DATA

from pyboinc import codec
from pyboinc.codec import (
    Budget,
    EncodeError,
    Registry,
    RejectedResult,
    arrays,
    decode,
    dtypes,
    encode,
    explain,
)
from pyboinc.codec.class_checks import full_name
from pyboinc.codec.load_context import VALUE_TYPES
from pyboinc.codec.rebuilders import RefusingRebuilder

CLASSES = Registry.from_modules([codec_types])
VALUES = {
    **codec_types.plain_values(),
    **codec_types.class_values(),
    **{"numpy: " + name: value for name, value in codec_types.numpy_values().items()},
}
STORED_PICKLES = json.loads(gzip.decompress((DATA / "codec_pickles.json.gz").read_bytes()))
"""Pickles that Python 3.8 to 3.13 and numpy 1 and 2 have written.

Each entry has the version that wrote it, the name of its value, and the pickle in Base64.
"""


@pytest.mark.parametrize("protocol", [2, 3, 4, 5])
def test_every_protocol_is_read(protocol: int) -> None:
    for name, value in VALUES.items():
        assert strictly_equal(decode(pickle.dumps(value, protocol), CLASSES), value), name


def test_pickles_from_other_python_and_numpy_versions_are_read() -> None:
    for source, name, data in STORED_PICKLES:
        value = VALUES.get(name, VALUES.get("numpy: " + name))
        if source.startswith("numpy"):
            value = VALUES["numpy: " + name]
        assert strictly_equal(decode(base64.b64decode(data), CLASSES), value), (source, name)
    assert len({source for source, _, _ in STORED_PICKLES}) >= 6


@pytest.mark.parametrize("protocol", [0, 1])
def test_protocols_0_and_1_are_rejected(protocol: int) -> None:
    with pytest.raises(RejectedResult, match="not a pickle of protocol 2, 3, 4 or 5"):
        decode(pickle.dumps([1], protocol), CLASSES)


# ---- sharing and cycles ------------------------------------------------------------------


@pytest.mark.parametrize("protocol", [2, 3, 4, 5])
def test_shared_references_are_preserved(protocol: int) -> None:
    inner = [1]
    array = np.arange(3)

    a, b, c, d = decode(pickle.dumps([inner, inner, array, array], protocol), CLASSES)

    assert a is b and c is d


def cyclic_values() -> dict[str, Any]:
    """Return, by name, a value that contains itself and a function that follows its cycle."""
    row: list[Any] = [1]
    row.append(row)
    table: dict[str, Any] = {}
    table["self"] = table
    inside: tuple[Any, ...] = ([],)
    inside[0].append(inside)
    instance = Plain()
    instance.value = {"back": [instance]}
    slots = Slots([], 1)
    slots.a.append(slots)
    frozen = frozenset([Node("n")])
    next(iter(frozen)).links = frozen
    queue: deque[Any] = deque()
    queue.append(queue)
    default: defaultdict[str, Any] = defaultdict(list)
    default["self"] = default
    return {
        "list": (row, lambda v: v[1]),
        "dict": (table, lambda v: v["self"]),
        "tuple": (inside, lambda v: v[0][0]),
        "object": (instance, lambda v: v.value["back"][0]),
        "slots": (slots, lambda v: v.a[0]),
        "frozenset": (frozen, lambda v: next(iter(v)).links),
        "deque": (queue, lambda v: v[0]),
        "defaultdict": (default, lambda v: v["self"]),
    }


@pytest.mark.parametrize("protocol", [4, 5])
@pytest.mark.parametrize("name", cyclic_values())
def test_cyclic_values_round_trip(name: str, protocol: int) -> None:
    value, follow_cycle = cyclic_values()[name]

    copy = decode(pickle.dumps(value, protocol), CLASSES)

    assert follow_cycle(copy) is copy
    encode(value, "input", CLASSES)


def test_object_graph_round_trips() -> None:
    nodes = [Node(n) for n in range(12)]
    for node in nodes:
        node.links = [other for other in nodes if other is not node]
    copy = decode(encode({"all": set(nodes), "by": {nodes[0]: 1}}, "input", CLASSES), CLASSES)

    assert {node.name for node in copy["all"]} == set(range(12))
    assert all(other in copy["all"] for node in copy["all"] for other in node.links)
    assert next(iter(copy["by"])) in copy["all"]


def test_densely_shared_objects_stay_within_budget() -> None:
    """Following every reference would visit 2**60 objects, which must not exceed the budget.

    The codec counts an item again for each reference only in built-in containers, not in objects of
    the user's classes.
    """
    top = Plain(0)
    for _ in range(60):
        top = Plain([top, top])

    assert isinstance(decode(encode(top, "input", CLASSES), CLASSES).value[0], Plain)


# ---- numpy -------------------------------------------------------------------------------


@pytest.mark.parametrize("protocol", [2, 3, 4, 5])
def test_arrays_own_their_memory(protocol: int) -> None:
    data = pickle.dumps([np.arange(50_000.0), b"x"], protocol)
    before = bytes(bytearray(data))

    array = decode(data, CLASSES)[0]
    array += 1

    assert array[0] == 1 and data == before


def test_a_read_only_array_of_protocol_5_stays_read_only() -> None:
    array = np.arange(4)
    array.flags.writeable = False

    assert not decode(pickle.dumps(array, 5), CLASSES).flags.writeable


@pytest.mark.parametrize("order", ["transposed", "swapped axes", "view"])
def test_array_order_k_of_newer_numpy_is_read(order: str) -> None:
    """numpy 2.3 and later write the order "K".  The arguments are built by hand for older ones."""
    value = codec_types.numpy_values()[order]
    axes = sorted(range(value.ndim), key=lambda axis: -value.strides[axis])
    base = np.ascontiguousarray(value.transpose(axes))
    inverse_axes = tuple(axes.index(axis) for axis in range(value.ndim))
    constructor = arrays.CONSTRUCTORS["numpy._core.numeric", "_frombuffer"]

    rebuilt = constructor.call(
        empty_context(), (base.tobytes(), base.dtype, base.shape, "K", inverse_axes)
    )

    assert rebuilt.shape == value.shape and (rebuilt == value).all()


def test_string_dtype_is_refused_with_advice() -> None:
    """The pickle is that of ``StringDType()``, which numpy 1 cannot create."""
    data = b"\x80\x02cnumpy._core._internal\n_convert_to_stringdtype_kwargs\nK\x01\x85R."
    with pytest.raises(RejectedResult, match=r"StringDType cannot be sent: send array\.astype"):
        decode(data, Registry({}))


def test_arrays_have_at_most_32_dimensions() -> None:
    decoded = decode(encode(np.zeros((1,) * 32)), Registry({}))
    assert decoded.shape == (1,) * 32
    with pytest.raises(RejectedResult, match="more than 32 dimensions"):
        decode(forged_array("f8", b"K\x01" * 33), Registry({}))


@pytest.mark.parametrize("dtype", ["f8", "O"])
def test_dimension_count_is_checked_before_computing_size(dtype: str) -> None:
    """A short pickle can repeat one huge axis length so often that the product takes hours.

    The length is stored in the pickle's memo, and the opcode ``h`` (BINGET) fetches it again.
    """
    huge = pickle.dumps(2**13_000, 3)[2:-1]
    data = forged_array(dtype, b"h\x00" * 30_000, before=huge + b"\x940")  # MEMOIZE, then POP
    with pytest.raises(RejectedResult, match="more than 32 dimensions"):
        decode(data, Registry({}))


def forged_array(dtype: str, lengths: bytes, before: bytes = b"") -> bytes:
    """The pickle of an array of one item, with the opcodes *lengths* for its shape.

    *before* has opcodes to put at the start.  The array is pickled with the shape ``(...,)``, whose
    opcodes are then replaced.
    """
    reconstruct, arguments, (version, _, *rest) = np.zeros(1, dtype).__reduce__()

    class Forged:
        def __reduce__(self) -> tuple[object, ...]:
            return reconstruct, arguments, (version, (...,), *rest)

    file = io.BytesIO()
    pickler = pickle.Pickler(file, 3)
    pickler.fast = True  # without a memo
    pickler.dump(Forged())
    body = file.getvalue()[2:].replace(b"cbuiltins\nEllipsis\n\x85", b"(" + lengths + b"t")
    return b"\x80\x04" + before + body


def test_array_without_numpy_is_rejected_with_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    pickles = [pickle.dumps(value, 4) for value in (np.arange(3), np.float64(1), np.dtype("f4"))]
    dtypes.import_numpy.cache_clear()
    monkeypatch.setitem(sys.modules, "numpy", None)

    for data in pickles:
        with pytest.raises(RejectedResult, match="numpy is not installed"):
            decode(data, CLASSES)


def empty_context() -> Any:
    """Return a loader state without data, for calling a constructor directly."""
    from pyboinc.codec.load_context import LoadContext

    return LoadContext(b"", CLASSES, Budget())


# ---- what encode refuses -----------------------------------------------------------------


def local_object() -> Any:
    """An instance of a class that is defined inside a function."""

    class Local:
        pass

    return Local()


def main_object(monkeypatch: pytest.MonkeyPatch) -> Any:
    """An instance of a class of the program itself."""
    output = type("Output", (), {"__module__": "__main__"})
    monkeypatch.setattr(sys.modules["__main__"], "Output", output, raising=False)
    return output()


def nest(length: int, wrap: Callable[[Any], Any] = Plain) -> Any:
    """Return a value that is nested *length* levels deep, by applying *wrap* repeatedly."""
    value = None
    for _ in range(length):
        value = wrap(value)
    return value


def node_with_links(*links: Any) -> Node:
    """A node with these links."""
    node = Node("n")
    node.links = list(links)
    return node


class Rome(tzinfo):
    """A user-defined time zone."""

    def utcoffset(self, dt: datetime | None) -> timedelta:
        return timedelta(hours=1)


def pickle_error_message(value: object) -> str:
    """Return the message of the error that this version of Python raises for pickling *value*."""
    with pytest.raises(TypeError) as caught:
        pickle.dumps(value)
    return str(caught.value)


REFUSED: dict[str, tuple[Any, str]] = {
    "lock": (
        Plain(Plain({"lock": threading.Lock()})),
        (
            "input.value.value['lock']: cannot pickle '_thread.lock' object; "
            "each job has a process of its own: leave it out, or make it where it is used"
        ),
    ),
    "generator": (
        Plain(x for x in ()),
        "input.value: cannot pickle 'generator' object; send a list of what is in it",
    ),
    "random numbers": (
        Plain(np.random.PCG64(1)),
        (
            "input.value: numpy.random.PCG64 cannot be sent; "
            "send a seed, or numpy.random.Generator(...) of it"
        ),
    ),
    "open file": (
        Plain(sys.__stderr__),
        (
            f"input.value: {pickle_error_message(sys.__stderr__)}; "
            "send what is in the file, or its name and open it where it is used"
        ),
    ),
    "file": (
        Plain(io.StringIO),
        "input.value: a class cannot be sent (_io.StringIO); send its name",
    ),
    "stream": (
        Plain(io.StringIO("")),
        (
            "input.value: _io.StringIO is not one of your own classes; "
            "send what is in the file, or its name and open it where it is used"
        ),
    ),
    "function": (
        Plain(codec_types.plain_values),
        (
            "input.value: a function cannot be sent (plain_values); define it in a "
            "module of the slave and send its name"
        ),
    ),
    "builtin": (
        Plain([math.sin]),
        (
            "input.value[0]: a function cannot be sent (sin); define it in a module of "
            "the slave and send its name"
        ),
    ),
    "lambda": (
        Plain(lambda: 0),
        (
            "input.value: a function cannot be sent (<lambda>); define it in a module "
            "of the slave and send its name"
        ),
    ),
    "method": (
        Plain("".join),
        (
            "input.value: a function cannot be sent (str.join); define it in a module "
            "of the slave and send its name"
        ),
    ),
    "class": (
        Plain(Plain),
        "input.value: a class cannot be sent (codec_types.Plain); send its name",
    ),
    "type": ([int], "input[0]: a class cannot be sent (builtins.int); send its name"),
    "module": (Plain(math), "input.value: a module cannot be sent (math); import it in the slave"),
    "local class": (
        Plain(local_object()),
        (
            "input.value: class local_object.<locals>.Local is defined inside a "
            "function; move it to the top of app_types.py"
        ),
    ),
    "exception": (
        Plain(ValueError("x")),
        "input.value: an exception cannot be sent (ValueError); send str(error)",
    ),
    "pattern": (
        Plain(__import__("re").compile("x")),
        "input.value: re.Pattern is not one of your own classes; send the pattern's text",
    ),
    "bare name": (
        Plain(NotImplemented),
        "input.value: builtins.NotImplemented is not a class of this job",
    ),
    "text": (Plain({"a": "\ud800"}), "input.value['a']: text that is not UTF-8"),
    "integer": (
        Plain([10**5000]),
        (
            "input.value[0]: an integer of more than 1700 bytes; "
            "send hex(number), and read it with int(text, 16)"
        ),
    ),
    "key": (
        Plain({Slots: 1}),
        "input.value.key(type): a class cannot be sent (codec_types.Slots); send its name",
    ),
    "key before": (
        {Fraction(1, 2): 1, 3: Slots},
        "input[3]: a class cannot be sent (codec_types.Slots); send its name",
    ),
    "long key": ({tuple(range(100)): 1}, "input: a key of more than 64 parts"),
    "equal key": (
        [{codec_refused.Hashed(1): 2}],
        "input[0]: codec_refused.Hashed has its own __hash__ or __eq__: it cannot be a key",
    ),
    "bad default": (
        Plain(defaultdict(codec_types.plain_values)),
        "input.value: codec_types.plain_values is not a class of this job; send dict(value)",
    ),
    "a lambda for a default": (
        Plain(defaultdict(lambda: 1)),
        "input.value: a function cannot be sent (<lambda>); send dict(value)",
    ),
    "array of objects": (
        Plain(np.array([None, [threading.Lock()]], object)),
        "input.value[1][0]: cannot pickle '_thread.lock' object; each job has a process...",
    ),
    "structured": (
        np.zeros(2, [("a", "i4"), ("b", "g")]),
        "input['b']: numpy type 'f16' cannot be sent: send float64",
    ),
    "long double": (np.longdouble(1), "input: numpy type 'f16' cannot be sent: send float64"),
    "bytes alone": (
        np.zeros(2, "V4"),
        "input: numpy's void type without fields cannot be sent: send bytes",
    ),
    "own new": (
        codec_refused.New(),
        "input: codec_refused.New has its own __new__, which would have to run",
    ),
    "own setstate": (
        [codec_refused.Setstate()],
        (
            "input[0]: codec_refused.Setstate has its own __setstate__, which would run; "
            "add trusted_setstate = (Setstate,) to its module"
        ),
    ),
    "own del": (
        codec_refused.Del(),
        (
            "input: codec_refused.Del has a __del__, which would run; "
            "add trusted_setstate = (Del,) to its module"
        ),
    ),
    "own reduce": (
        codec_refused.Reduce(),
        (
            "input: the __reduce__ of codec_refused.Reduce calls builtins.print, "
            "which is not allowed"
        ),
    ),
    "bare reduce": (
        codec_refused.Bare(),
        "input: an object that is pickled by its name cannot be sent (thing)",
    ),
    "keyword new": (
        codec_refused.Keywords(k=1),
        "input: codec_refused.Keywords has its own __new__, which would have to run",
    ),
    "broken": (
        Plain(codec_refused.Broken()),
        "input.value: cannot be pickled: ZeroDivisionError: ...",
    ),
    "own getattribute": (
        codec_refused.Getattribute(),
        "input: codec_refused.Getattribute has its own __getattribute__",
    ),
    "own dict": (codec_refused.Dict(), "input: codec_refused.Dict has its own __dict__"),
    "metaclass": (
        codec_refused.Meta(),
        "input: codec_refused.Meta has a metaclass with its own __hash__ or __eq__",
    ),
    "exception class": (
        codec_refused.Mine(),
        "input: an exception cannot be sent (Mine); send str(error)",
    ),
    "ordered subclass": (
        codec_refused.Ordered(a=1),
        (
            "input: the __reduce__ of codec_refused.Ordered calls codec_refused.Ordered, "
            "which is not allowed; send dict(value)"
        ),
    ),
    "named otherwise": (
        codec_refused.alias(1),
        "input: codec_refused.Other is not a class of this job's modules; send tuple(value)",
    ),
    "attribute name": (
        Plain(codec_refused.attributes(**{"a b": 1})),
        "input.value: 'a b' is not the name of an attribute",
    ),
    "dunder attribute": (
        codec_refused.attributes(__class__x__=1),
        "input: '__class__x__' may not be set",
    ),
    "zone of the user's": (
        datetime(2024, 1, 1, tzinfo=Rome()),
        "input[1]: test_codec.Rome is not a class of this job's modules",
    ),
    "deep": (nest(201), "input.value.value.value..."),
    "deep lists": (nest(201, lambda value: [value]), "input[0][0][0]..."),
    "in a set": (
        {codec_types.Frozen(1, 2.0), codec_types.Frozen(1, codec_refused.Hashed(1))},
        "input: codec_refused.Hashed has its own __hash__ or __eq__: it cannot be a key",
    ),
    "beside a cycle": (
        [defaultdict(list, a=[cyclic_values()["list"][0], {Plain.__name__: {(1,): math}}])],
        (
            "input[0]['a'][1]['Plain'][tuple]: a module cannot be sent (math); import "
            "it in the slave"
        ),
    ),
    "in an object in a set": (
        {node_with_links(math)},
        ("input{Node}.links[0]: a module cannot be sent (math); import it in the slave"),
    ),
    "in a named tuple": (
        codec_types.Pair(1, math),
        "input.second: a module cannot be sent (math); import it in the slave",
    ),
    "in a list of one's own": (
        codec_types.Rows([1, math]),
        "input[1]: a module cannot be sent (math); import it in the slave",
    ),
    "hash by hand": (
        {codec_refused.HashedByHand(1)},
        "input: codec_refused.HashedByHand has its own __hash__ or __eq__: it cannot be a key",
    ),
    "undecorated subclass": (
        {codec_refused.Undecorated(1): 1},
        "input: codec_refused.Undecorated has its own __hash__ or __eq__: it cannot be a key",
    ),
    "resisting": (
        Plain(codec_refused.Resists()),
        "input.value: cannot be pickled: ZeroDivisionError: ...",
    ),
    "very deep": (nest(100_000, lambda value: (value,)), "input[0][0][0]..."),
    "opcodes": (
        [None] * 200_001,
        ("input: more than 200000 opcodes, one for each number, text or object: send numpy arrays"),
    ),
}
"""(value, expected message) by name.  A message that ends in "..." gives only the beginning."""
ALL_CLASSES = Registry.from_modules([codec_types, codec_refused])


class ArraySubclass(np.ndarray[Any, Any]):
    """A user-defined subclass of ndarray."""


VALUE_BY_ADVICE = {
    "or its name and open it where it is used": lambda: gzip.GzipFile(__file__),
    "leave it out, or make it where it is used": lambda: threading.Thread(),
    "send a list of what is in it": lambda: enumerate("ab"),
    "send what it was made with": lambda: itertools.count(),
    "import it in the slave": lambda: math,
    "define it in a module of the slave and send its name": lambda: functools.cache(math.sin),
    "send vars(value)": lambda: types.SimpleNamespace(a=1),
    "send dict(value)": lambda: os.environ,
    "send tuple(value)": lambda: os.stat("."),
    "send bytes(value)": lambda: memoryview(b"x"),
    "send numpy.asarray(value)": lambda: np.zeros(1).view(ArraySubclass),
    "send the numbers and arrays in it that are needed": lambda: np.poly1d([1, 2]),
    "send its stdout and returncode": lambda: subprocess.CompletedProcess("ls", 0),
    "send its result()": lambda: concurrent.futures.Future(),
    "create it where it is used": lambda: ast.parse("1"),
}
"""Maps the end of an error message to a function that returns a value which causes it."""


@pytest.mark.parametrize("advice", VALUE_BY_ADVICE)
def test_rejection_suggests_what_to_send_instead(advice: str) -> None:
    value = VALUE_BY_ADVICE[advice]()
    pattern = rf"^output\.value\[0\]: .+[;:] .*{re.escape(advice)}$"
    closing = contextlib.closing(value) if hasattr(value, "close") else contextlib.nullcontext()
    with closing, pytest.raises(EncodeError, match=pattern):
        encode(Plain([value]), "output")


def test_memmap_is_serialized_as_its_data() -> None:
    value = np.memmap(__file__, mode="r")

    decoded = decode(encode(Plain([value, value]), "input", CLASSES), CLASSES).value

    assert type(decoded[0]) is np.ndarray and decoded[0] is decoded[1]
    assert bytes(decoded[0]) == pathlib.Path(__file__).read_bytes()


def test_error_uses_public_import_path_of_class() -> None:
    assert full_name(_base.Executor) == "concurrent.futures.Executor"
    assert full_name(_base._Waiter) == "concurrent.futures._base._Waiter"


@pytest.mark.parametrize("name", REFUSED)
def test_unserializable_value_is_reported_with_path(name: str) -> None:
    value, message = REFUSED[name]

    with pytest.raises(EncodeError) as caught:
        encode(value, "input", ALL_CLASSES)

    actual = str(caught.value)
    assert actual == message or (message.endswith("...") and actual.startswith(message[:-3])), (
        actual
    )
    assert caught.value.path == str(caught.value)[: len(caught.value.path)]


def test_problem_is_the_reason_without_advice() -> None:
    """An `EncodeError` has the attribute ``problem``, and ``reason``, which adds the advice."""
    with pytest.raises(EncodeError) as caught:
        encode(pickle, "input", ALL_CLASSES)

    assert caught.value.problem == "a module cannot be sent (pickle)"
    assert caught.value.reason == f"{caught.value.problem}; import it in the slave"


@pytest.mark.parametrize("name", REFUSED)
def test_loader_rejects_what_encode_rejects(name: str) -> None:
    try:
        data = pickle.dumps(REFUSED[name][0], 4)
    except Exception:  # noqa: BLE001 - without a pickle, there is nothing to load
        return
    with pytest.raises(RejectedResult):
        decode(data, ALL_CLASSES)


@pytest.mark.parametrize("value", [math.sin, codec_types.plain_values, Plain, int, Plain.__eq__])
def test_code_is_rejected_even_without_registry(value: Any) -> None:
    with pytest.raises(EncodeError, match="cannot be sent"):
        encode(Plain(value))


def test_class_defined_in_main_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(EncodeError) as caught:
        encode(Plain([main_object(monkeypatch)]), "output")

    assert str(caught.value) == (
        "output.value[0]: class Output is defined in the program itself (__main__); "
        "move it to app_types.py"
    )


def test_error_can_describe_value_with_phrase() -> None:
    for value, path in [
        (Plain({"x": math}), "the input of call 3, its value['x']: a module"),
        (math, "the input of call 3: a module"),
        ([math], "the input of call 3, its [0]: a module"),
    ]:
        with pytest.raises(EncodeError) as caught:
            encode(value, "the input of call 3")
        assert str(caught.value).startswith(path)


def test_encode_rejects_oversized_value() -> None:
    with pytest.raises(EncodeError, match=r"output.value: 1018 bytes; at most 1000 may be read"):
        encode(Plain("x" * 1_000), "output", CLASSES, Budget(bytes=1_000))


def test_a_class_outside_the_registry_is_refused() -> None:
    with pytest.raises(
        EncodeError, match=r"codec_types.Plain is not a class of this job's modules"
    ):
        encode([Plain()], "input", Registry({}))


def test_a_value_of_very_many_objects_is_refused_without_a_path(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The search for the offending attribute, such as ``input[100].value``, gives up early."""
    monkeypatch.setattr(explain, "_MAX_OBJECTS", 100)

    with pytest.raises(EncodeError, match="input: cannot pickle 'module' object"):
        encode([Plain(n) for n in range(100)] + [Plain(math)])


def test_enum_member_round_trips_regardless_of_value() -> None:
    """A member whose value cannot be looked up or cannot be sent is pickled by name."""
    members = [*codec_refused.Odd, codec_types.Colour.UNHASHABLE]

    decoded = decode(encode([Plain(item) for item in members], "input", ALL_CLASSES), ALL_CLASSES)
    assert [item.value for item in decoded] == members
    with pytest.raises(EncodeError, match=r"^input\[1\]: a module cannot be sent"):
        encode([codec_refused.Odd.ODD, math], "input", ALL_CLASSES)


def test_generic_instance_is_serialized_without_type_arguments() -> None:
    box = codec_types.Box[int]
    assert encode([box(3), box(4)]) == encode([codec_types.Box(3), codec_types.Box(4)])
    decoded = decode(encode(Plain(box(box(3))), "input", CLASSES), CLASSES)
    assert vars(decoded.value.item) == {"item": 3}
    with pytest.raises(EncodeError, match=r"^input\.item: a module cannot be sent"):
        encode(box(math))


def test_enum_encoding_is_stable_across_python_versions() -> None:
    for member, value in [
        (codec_types.Colour.MIX, b"K\x01K\x02\x86\x94"),
        (codec_types.Level.HIGH, b"K\x02"),
        (codec_types.Flags.R | codec_types.Flags.X, b"K\x05"),
        (codec_types.IntFlags.R | 8, b"K\x09"),
    ]:
        name = type(member).__name__.encode()
        call_template = b"\x8c\x0bcodec_types\x94\x8c%c%s\x94\x93\x94%s\x85\x94R\x94."
        # Skip the 11 bytes of the protocol and the frame's length.
        assert encode(member)[11:] == call_template % (len(name), name, value)


def test_instance_of_redefined_class_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    old = Plain(1)
    monkeypatch.setattr(codec_types, "Plain", type("Plain", (), {"__module__": "codec_types"}))

    with pytest.raises(EncodeError, match=r"codec_types.Plain"):
        encode(old)


def test_exception_during_pickling_becomes_encode_error() -> None:
    for raised in (RecursionError("x"), MemoryError(), OSError("disk"), AttributeError()):
        broken = codec_refused.Raises(raised)
        with pytest.raises(EncodeError, match=r"^input\.value: "):
            encode(Plain(broken))


# ---- registries ---------------------------------------------------------------------------


def make_module(name: str, source: str) -> types.ModuleType:
    """Return a new module that has run *source*.  It is not added to sys.modules."""
    created = types.ModuleType(name)
    exec(source, vars(created))
    return created


SOURCE = """
from codec_types import Plain
from os import *
class Own:
    class Nested:
        pass
    borrowed = Plain
Alias = Own
Own.Again = Own
text = "no class"
"""


def test_a_registry_has_the_classes_that_a_module_defines() -> None:
    own = make_module("own", SOURCE)
    registry = Registry.from_modules([own])

    for cls in (own.Own, own.Own.Nested):
        rebuilder = registry.rebuilder("own", cls.__qualname__)
        assert rebuilder is not None and rebuilder.cls is cls
    for name in ("Plain", "Own.borrowed", "Own.Again", "path", "text", "Own.__init__"):
        assert registry.rebuilder("own", name) is None


def test_a_registry_finds_classes_by_their_earlier_names(monkeypatch: pytest.MonkeyPatch) -> None:
    """A class that was moved or renamed is found if its old module still has the old name."""
    own = make_module("own", SOURCE)
    monkeypatch.setitem(sys.modules, "own", own)
    earlier = make_module("earlier", "from own import Own, Own as Elsewhere, path")
    registry = Registry.from_modules([earlier, own])
    for names in (("own", "Alias"), ("earlier", "Own"), ("earlier", "Elsewhere")):
        assert registry.rebuilder(*names) is registry.rebuilder("own", "Own") is not None
    assert registry.rebuilder("earlier", "Own.Nested") is registry.rebuilder("own", "Own.Nested")
    for name in ("path", "Own.Missing", "Elsewhere.borrowed", "Missing.Nested"):
        assert registry.rebuilder("earlier", name) is None
    assert Registry.from_modules([earlier]).rebuilder("earlier", "Own") is None


DATACLASS_TEMPLATE = """
from dataclasses import dataclass, field

@dataclass
class Result:
    value: int
    {more}

@dataclass{slots}
class Slotted:
    value: int
    {more}
"""


def test_named_time_zones_round_trip() -> None:
    """A zone's name selects a file, so a name that is a path must be rejected."""
    berlin = ZoneInfo("Europe/Berlin")
    moments = [datetime(2024, month, 1, tzinfo=berlin) for month in (1, 7)]
    decoded = decode(encode([*moments, berlin]), CLASSES)
    assert decoded == [*moments, berlin]
    assert [moment.utcoffset() for moment in decoded[:2]] == [
        timedelta(hours=1),
        timedelta(hours=2),
    ]
    in_utc = encode([moment.astimezone(UTC) for moment in moments])
    assert codec.same_value(encode(moments), encode(moments), CLASSES)
    assert not codec.same_value(encode(moments), in_utc, CLASSES)
    data = pickle.dumps(berlin, 3)  # without frames, whose lengths would be wrong
    assert decode(data, CLASSES) is berlin
    for name in ("../../etc/passwd", "/etc/passwd", "nowhere", "x" * 999):
        with pytest.raises(RejectedResult):
            decode(data.replace(_binunicode("Europe/Berlin"), _binunicode(name)), CLASSES)


def _binunicode(text: str) -> bytes:
    """Return the pickle opcode BINUNICODE for *text*."""
    return b"X" + len(text).to_bytes(4, "little") + text.encode()


def test_field_missing_from_old_object_gets_default(monkeypatch: pytest.MonkeyPatch) -> None:
    """The field ``made`` gets no default, because its factory is user code."""
    # `dataclasses` looks up the module of a class in sys.modules.
    monkeypatch.setitem(sys.modules, "grown", types.ModuleType("grown"))
    new_fields = (
        "tags: list = field(default_factory=list); rate: float = 0.5; shape: tuple = (2,); "
    )
    new_fields += "made: int = field(default_factory=lambda: 1 / 0)"
    for slots in ("", "(slots=True)"):
        old_module = make_module("grown", DATACLASS_TEMPLATE.format(more="pass", slots=slots))
        monkeypatch.setitem(sys.modules, "grown", old_module)
        data = pickle.dumps([old_module.Result(1), old_module.Result(2), old_module.Slotted(3)], 4)
        new_module = make_module("grown", DATACLASS_TEMPLATE.format(more=new_fields, slots=slots))
        monkeypatch.setitem(sys.modules, "grown", new_module)
        decoded = decode(data, Registry.from_modules([new_module]))

        assert [(item.value, item.tags, item.rate) for item in decoded] == [
            (1, [], 0.5),
            (2, [], 0.5),
            (3, [], 0.5),
        ]
        assert vars(decoded[0]) == {"value": 1, "tags": [], "rate": 0.5}
        assert decoded[2].shape == (2,)
        assert decoded[0].tags is not decoded[1].tags
        assert not any(hasattr(item, "made") for item in decoded)


# ---- trusted_setstate ----------------------------------------------------------------

# A user can declare a class as trusted, which lets the codec run its __setstate__ and __del__.


def test_trusted_class_setstate_is_called() -> None:
    import codec_trusted

    registry = Registry.from_modules([codec_trusted])
    value = codec_trusted.Trusted(3)

    copy = decode(encode(value, "input", registry), registry)

    assert copy.restored and copy.value == 3
    assert decode(encode([value, value]), registry)[1].value == 3
    assert codec.same_value(encode(value), pickle.dumps(value, 2), registry)
    assert not codec.same_value(encode(value), encode(codec_trusted.Trusted(4)), registry)


def test_trusted_class_without_setstate_has_attributes_checked() -> None:
    import codec_trusted

    registry = Registry.from_modules([codec_trusted])

    assert decode(encode(codec_trusted.Typed(3), "input", registry), registry).dtype == 3
    with pytest.raises(EncodeError, match=r"input.dtype: a class cannot be sent"):
        encode(codec_trusted.Typed(codec_trusted.Closing), "input", registry)


def test_exception_in_trusted_setstate_rejects_result() -> None:
    import codec_trusted

    data = pickle.dumps(codec_trusted.Trusted(None), 4)
    with pytest.raises(RejectedResult, match="ValueError: nothing to restore"):
        decode(data, Registry.from_modules([codec_trusted]))


def test_a_trusted_class_may_have_a_del() -> None:
    import codec_trusted

    registry = Registry.from_modules([codec_trusted])

    assert type(decode(encode(codec_trusted.Closing()), registry)) is codec_trusted.Closing


def test_rebuilder_of_rejected_class_gives_reason() -> None:
    reasons = {
        "Del": "has a __del__, which would run",
        "Dict": "has its own __dict__",
        "Getattribute": "has its own __getattribute__",
        "Meta": "has a metaclass with its own __hash__ or __eq__",
        "Mine": "is an exception: send str(error) instead",
        "New": "has its own __new__, which would have to run",
        "Setstate": "has its own __setstate__, which would run",
    }
    for name, reason in reasons.items():
        rebuilder = ALL_CLASSES.rebuilder("codec_refused", name)
        assert (
            type(rebuilder) is RefusingRebuilder
            and rebuilder.reason == f"codec_refused.{name} {reason}"
        )


@pytest.mark.parametrize("kind", [bytearray, memoryview])
def test_decode_accepts_any_buffer_type(kind: Callable[[bytes], Any]) -> None:
    for value in (Plain(1), [1, "a"], {"a": (1, None)}):
        assert decode(kind(encode(value, "input", CLASSES)), CLASSES) == value


def test_invalid_code_points_in_arrays_are_rejected() -> None:
    for code, is_valid in [(0x10FFFF, True), (0x110000, False), (0xD800, False), (0xDFFF, False)]:
        array = np.array(["a", "b"], "<U1")
        data = pickle.dumps(array, 4).replace(b"b\0\0\0", code.to_bytes(4, "little"))
        if is_valid:
            assert decode(data, CLASSES)[1] == chr(code)
        else:
            with pytest.raises(RejectedResult):
                decode(data, CLASSES)


def test_default_budget_matches_documentation() -> None:
    assert repr(Budget()) == (
        "Budget(bytes=67108864, depth=200, integer=1700, key=64, opcodes=200000, unfolded=10000000)"
    )


def test_no_value_type_is_a_container() -> None:
    """The loader's final check does not look inside the types in VALUE_TYPES."""
    assert not VALUE_TYPES & {list, tuple, dict, set, frozenset, deque, OrderedDict, object, type}


@pytest.mark.parametrize(
    ("module", "advice"),
    [("sklearn.linear_model", "; send its arrays, or save"), ("skimage", None)],
)
def test_third_party_object_is_rejected_with_advice(
    monkeypatch: pytest.MonkeyPatch, module: str, advice: str | None
) -> None:
    library = types.ModuleType(module.partition(".")[0])
    library.__file__ = "/lib/site-packages/library.py"
    inner = types.ModuleType(module)
    inner.Model = type("Model", (), {"__module__": module})  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, library.__name__, library)
    monkeypatch.setitem(sys.modules, module, inner)
    inner.__file__ = library.__file__

    for registry in (CLASSES, None):
        with pytest.raises(EncodeError) as caught:
            encode([inner.Model()], "input", registry)
        reason = f"input[0]: {module}.Model is not one of your own classes"
        assert str(caught.value).startswith(reason + advice if advice else reason)


@pytest.mark.parametrize(
    ("methods", "advice"),
    [
        (["to_dict", "to_numpy"], "; send what its to_numpy() or to_dict() returns"),
        (["to_pydatetime", "to_numpy"], "; send what its to_pydatetime() or to_numpy() returns"),
        (["numpy"], "; send what its numpy() returns"),
        ([], "; send the plain data that it consists of, and create it where it is used"),
    ],
)
def test_third_party_table_is_rejected_with_advice(
    monkeypatch: pytest.MonkeyPatch, methods: list[str], advice: str
) -> None:
    library = types.ModuleType("tables_of_others")
    library.__file__ = "/lib/site-packages/tables_of_others.py"
    base = type("Base", (), {"__module__": library.__name__, **dict.fromkeys(methods, len)})
    frame = type("Frame", (base,), {"__module__": library.__name__})
    monkeypatch.setattr(library, "Frame", frame, raising=False)
    monkeypatch.setitem(sys.modules, library.__name__, library)

    with pytest.raises(EncodeError) as caught:
        encode({"table": frame()}, "input", CLASSES)

    reason = "input['table']: tables_of_others.Frame is not one of your own classes"
    assert str(caught.value) == reason + advice


def test_advice_for_an_array_subclass_keeps_its_attributes():
    quantity = np.zeros(1).view(ArraySubclass)
    quantity.unit = "m"
    with pytest.raises(codec.EncodeError, match="send its numbers and its attributes"):
        codec.encode(quantity)
