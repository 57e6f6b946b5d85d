"""Tests of registries that allow functions and the classes of installed packages.

A pool needs these, because its calls may take functions as arguments.  A registered function is
pickled by name, and the loader must never call it.

A *registry* lists the classes and functions that the codec may encode and decode.  The helpers in
``codec_hostile`` assemble pickles by hand, from the opcodes that ``pickletools`` documents.
"""

from __future__ import annotations

import functools
import math
import operator
import pickle
from collections.abc import Callable
from typing import Any

import codec_hostile
import pytest
from codec_types import Plain
from codec_watch import CLASSES
from scipy._lib._util import _FunctionWrapper

from pyboinc import close_to
from pyboinc.codec import EncodeError, Registry, RejectedResult, decode, encode, same_value
from pyboinc.reuse.known_jobs import key_of_value

FunctionsByName = dict[tuple[str, str], Callable[..., Any]]


def energy(x: float, scale: float = 1.0) -> float:
    """A registered function.  Like the others below, it fails the test if it is called."""
    raise AssertionError("called")


@functools.lru_cache
def cached(x: float) -> float:
    """A registered callable that is not a plain function."""
    raise AssertionError("called")


class Model:
    """A class whose method `weight` is registered, and whose method `mass` is not."""

    scale: Any = None

    def mass(self) -> float:
        raise AssertionError("called")

    def weight(self) -> float:
        raise AssertionError("called")

    @classmethod
    def made(cls) -> None:
        raise AssertionError("called")


FUNCTIONS: FunctionsByName = {
    (function.__module__, function.__qualname__): function
    for function in (energy, cached, Model.weight, math.sin)
}
LIBRARY_CLASSES = {
    **{("operator", name): getattr(operator, name) for name in ("itemgetter", "methodcaller")},
    ("functools", "partial"): functools.partial,
    (_FunctionWrapper.__module__, "_FunctionWrapper"): _FunctionWrapper,
}
OWN_CLASSES = {("codec_types", "Plain"): Plain, (__name__, "Model"): Model}
REGISTRY = Registry({**LIBRARY_CLASSES, **OWN_CLASSES}, functions=FUNCTIONS)


@pytest.mark.parametrize("function", FUNCTIONS.values(), ids=lambda function: function.__qualname__)
@pytest.mark.parametrize("protocol", [2, 4, 5])
def test_registered_function_decodes_to_same_object(
    function: Callable[..., Any], protocol: int
) -> None:
    value = [function, {"f": function, function: 1}, Plain(function)]

    for data in (encode(value, "input", REGISTRY), pickle.dumps(value, protocol)):
        decoded = decode(data, REGISTRY)
        assert decoded[0] is decoded[1]["f"] is decoded[2].value is function
        assert decoded[1][function] == 1


def test_unregistered_function_is_rejected() -> None:
    for value, registry in [(math.cos, REGISTRY), (energy, CLASSES), (energy, None)]:
        with pytest.raises(EncodeError, match=r"^input\.value: a function cannot be sent"):
            encode(Plain(value), "input", registry)
    with pytest.raises(RejectedResult, match=r"math\.cos is not a class of this job"):
        decode(pickle.dumps(math.cos), REGISTRY)
    with pytest.raises(EncodeError, match=r"^input\[1\]\.value: a module cannot be sent"):
        encode([Plain(energy), Plain(math)], "input", REGISTRY)


def test_bound_method_is_serialized_with_its_instance() -> None:
    model = Model()
    model.scale = [2.5]
    value = [model.weight, {"model": model}]

    decoded = decode(encode(value, "input", REGISTRY), REGISTRY)

    method = decoded[0]
    assert method.__func__ is Model.weight and method.__self__.scale == [2.5]
    assert decoded[1]["model"] is method.__self__ is not model
    protocol_4 = pickle.dumps(value, 4)
    protocol_5 = pickle.dumps(value, 5)
    assert same_value(protocol_4, protocol_5, REGISTRY)
    assert not same_value(protocol_4, pickle.dumps([Model().weight, value[1]], 4), REGISTRY)
    assert close_to()(method, model.weight) and not close_to()(method, Model().weight)
    model.scale = math
    with pytest.raises(EncodeError, match=r"^input\[0\]\.__self__\.scale: a module cannot be sent"):
        encode(value, "input", REGISTRY)
    with pytest.raises(EncodeError, match=r"^input: a function cannot be sent \(Model\.mass\)"):
        encode(Model().mass, "input", REGISTRY)
    for name in ("mass", "__init__", "scale", "nothing"):
        # Try getattr(instance, name), first on a malformed instance and then on a proper one.
        invalid_instance = codec_hostile.call(__name__, "Model", b")\x81")
        call = codec_hostile.call("builtins", "getattr", invalid_instance, codec_hostile.text(name))
        with pytest.raises(RejectedResult):
            decode(codec_hostile.pickled(call), REGISTRY)
        instance = codec_hostile.new(__name__, "Model")
        call = codec_hostile.call("builtins", "getattr", instance, codec_hostile.text(name))
        with pytest.raises(RejectedResult, match="a method cannot be sent"):
            decode(codec_hostile.pickled(call), REGISTRY)


def test_class_and_instance_methods_round_trip_together() -> None:
    class_method = Model.made
    registry = Registry(
        {**OWN_CLASSES}, functions={**FUNCTIONS, (__name__, "Model.made"): class_method}
    )
    keys = set()
    for value in ([class_method, Model().weight], [Model().weight, class_method]):
        decoded = decode(encode(value, "value", registry), registry)
        assert class_method in decoded
        keys.add(key_of_value(decoded))
    assert len(keys) == 2


def test_data_cannot_call_or_modify_registered_function() -> None:
    """The opcodes try to call the function, instantiate it, set its state, and append to it."""
    name = codec_hostile.name(__name__, "energy")
    for use in (b"K\x01\x85R", b"K\x01\x85\x81", b")R", b"}b", b"}\x8c\x01aK\x01sb", b"K\x01a"):
        with pytest.raises(RejectedResult):
            decode(codec_hostile.pickled(name, use), REGISTRY)
    call = codec_hostile.call("collections", "defaultdict", name)
    with pytest.raises(RejectedResult, match="invalid arguments for defaultdict"):
        decode(codec_hostile.pickled(call), REGISTRY)


def test_functions_are_compared_by_name() -> None:
    values = [[energy], [math.sin], [cached], [functools.partial(energy)]]
    for n, value in enumerate(values):
        for m, other in enumerate(values):
            protocol_4 = pickle.dumps(value, 4)
            protocol_5 = pickle.dumps(other, 5)
            assert same_value(protocol_4, protocol_5, REGISTRY) == (n == m)
            keys = {key_of_value(decode(data, REGISTRY)) for data in (protocol_4, protocol_5)}
            assert len(keys) == (1 if n == m else 2)


def partial_with_attribute(*args: Any, **keywords: Any) -> Any:
    """A `functools.partial` with an attribute."""
    wrapper = functools.partial(*args, **keywords)
    wrapper.note = ["n"]  # type: ignore[attr-defined]  # a partial accepts any attribute
    return wrapper


@pytest.mark.parametrize(
    "value",
    [
        functools.partial(energy),
        functools.partial(energy, 1.5, scale=[2.0]),
        functools.partial(functools.partial(energy, 1), 2, a=Plain(3)),
        partial_with_attribute(partial_with_attribute(energy, 1), scale=2),
        _FunctionWrapper(energy, (1.5, [2])),
        functools.partial(_FunctionWrapper(energy, None), 1),
        operator.itemgetter(Plain(1), "b"),
        functools.partial(operator.methodcaller("a", 1), 2),
    ],
    ids=range(8),
)
def test_library_function_wrappers_round_trip(value: Any) -> None:
    data = encode([value, value], "input", REGISTRY)
    decoded, second_reference = decode(data, REGISTRY)

    assert decoded is second_reference and type(decoded) is type(value)
    assert pickle.dumps([decoded, decoded], 4) == data
    assert same_value(data, pickle.dumps([value, value], 5), REGISTRY)
    assert close_to()(value, decoded)
    with pytest.raises(EncodeError):
        encode(value)


def test_partial_contents_are_validated() -> None:
    with pytest.raises(EncodeError, match=r"^input\.args\[0\]: a function cannot be sent"):
        encode(functools.partial(energy, math.cos), "input", REGISTRY)
    with pytest.raises(EncodeError, match=r"^input\.keywords\['m'\]: a module cannot be sent"):
        encode(functools.partial(energy, m=math), "input", REGISTRY)

    function = codec_hostile.name(__name__, "energy")
    empty_partial = codec_hostile.call("functools", "partial", function)
    # A partial's state is the tuple (function, args, keywords, attributes).  These states are:
    # None; a dict; args as a list; keywords as a list; a number as the function; a number as a
    # keyword; the attribute __call__; and a class among the args.
    for state in (
        b"N",
        b"}",
        b"(" + function + b"]}Nt",
        b"(" + function + b")]Nt",
        b"(K\x01)NNt",
        b"(" + function + b")}K\x01K\x01sNt",
        b"(" + function + b")N}\x8c\x08__call__K\x01st",
        b"(" + function + codec_hostile.name("functools", "partial") + b"\x85NNt",
    ):
        with pytest.raises(RejectedResult):
            decode(codec_hostile.pickled(empty_partial, state, b"b"), REGISTRY)
    valid_state = b"(" + function + b")NNtb"
    assert decode(codec_hostile.pickled(empty_partial, valid_state), REGISTRY).func is energy
    for invalid_opcodes in (
        [empty_partial, valid_state, valid_state],
        [codec_hostile.call("functools", "partial", b"K\x01")],
    ):
        with pytest.raises(RejectedResult):
            decode(codec_hostile.pickled(*invalid_opcodes), REGISTRY)


def test_self_referential_partial_round_trips() -> None:
    arguments: list[Any] = []
    value = functools.partial(energy, arguments)
    arguments.append(value)

    decoded = decode(encode(value, "input", REGISTRY), REGISTRY)

    assert decoded.args[0][0] is decoded
