"""Tests that the hash (*key*) of a function or value changes only with what affects its results."""

from __future__ import annotations

import argparse
import array
import collections
import copy
import decimal
import functools
import pickle
import random
import sys
import threading
from collections.abc import Callable
from types import MappingProxyType, ModuleType, SimpleNamespace
from typing import Any

import numpy
import pandas
import pytest

from pyboinc.reuse.keys import compiled_code
from pyboinc.reuse.keys.object_keys import Dependencies, key_of

Pair = collections.namedtuple("Pair", "a b")
FAST = object()
EXACT = object()


class Locked:
    """An object that can't be pickled."""

    def __init__(self, value: Any) -> None:
        self.value = value
        self.lock = threading.Lock()


class Slotted:
    """An object without a ``__dict__``."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value


def make_cyclic_list(value: Any) -> Any:
    """Return a list that contains *value* and itself."""
    items = [value]
    items.append(items)
    return items


def cached_with_attribute(value: float) -> object:
    cached = functools.cache(lambda: 0)
    cached.factor = value
    return cached


def make_generator(base: type, value: Any) -> Any:
    """Return a random generator of a user's subclass of *base*, with an attribute and a cycle."""
    generator = type("Die", (base,), {"__module__": __name__})()
    generator.sides = value
    generator.itself = generator
    return generator


CONTAINERS: dict[str, Callable[[Any], Any]] = {
    "itself": lambda value: value,
    "in a list": lambda value: [1, {"a": value}],
    "in a set": lambda value: {value, "a", "b"},
    "in a named tuple": lambda value: Pair(1, value),
    "in an object": Slotted,
    "in an object with a lock": Locked,
    "in a list with such an object": lambda value: [Locked(1), Locked(value)],
    "in a cycle": make_cyclic_list,
    "in a namespace": lambda value: SimpleNamespace(value=value),
    "in a view": lambda value: (MappingProxyType({"a": value}), {"a": value}.values()),
    "in a default dictionary": lambda value: collections.defaultdict(lambda: value, a=1),
    "in a partial": lambda value: functools.partial(max, value),
    "in a closure": lambda value: lambda: value,
    "in a default": lambda value: lambda x=value: x,
    "in an array": lambda value: numpy.array([0, value], object),
    "in numbers": lambda value: numpy.array([0, value]),
    "in a part of numbers": lambda value: numpy.array([[0, 1], [value, 2]])[:, 0],
    "in an array of Python's": lambda value: array.array("d", [value]),
    "in a table": lambda value: pandas.DataFrame({"a": [value], "b": ["text"]}),
    "in a generator": lambda value: make_generator(random.Random, value),
    "in numpy's generator": lambda value: make_generator(numpy.random.RandomState, value),
    "in a generator's method": lambda value: type(
        "Die", (random.Random,), {"__module__": __name__, "roll": lambda _: value}
    )(),
    "in a cached function's attribute": lambda value: cached_with_attribute(value),
    "in a ufunc": lambda value: numpy.frompyfunc(lambda: value, 0, 1),
    "in a formula's built-ins": lambda value: eval("lambda: a", {"__builtins__": {"a": value}}),
    "in a formula's options": lambda value: eval("lambda: a.b", {"a": argparse.Namespace(b=value)}),
    "in copies of the globals": lambda value: [
        eval("lambda: a", globals() | {"a": each}) for each in (0, value, 0)
    ],
    "in a choice of sentinel": lambda value: [both := [object(), object()], both[value % 2]],
    "in a choice of named sentinel": lambda value: FAST if value == 3 else EXACT,
    "in a context": lambda value: decimal.Context(prec=int(value)),
}
"""Functions that each put a value inside another kind of object."""


@pytest.mark.parametrize("name", CONTAINERS)
def test_key_depends_on_value_wherever_it_is_nested(name: str) -> None:
    wrap = CONTAINERS[name]
    assert key_of(wrap(3)) == key_of(wrap(3)) != key_of(wrap(4))


def test_values_of_other_types_differ() -> None:
    plain = [1, 1.0, True, "1", b"1", None]
    values = [*plain, [1], (1,), {1}, {1: 1}, numpy.float64(1), numpy.float32(1)]
    assert len(set(map(key_of, values))) == len(values)
    assert key_of({"a": 1, "b": 2}) != key_of({"b": 2, "a": 1}), (
        "who goes over it finds another order"
    )
    shared = [1]
    assert key_of([shared, shared]) == key_of([[1], [1]])


def test_too_deeply_nested_value_never_matches() -> None:
    """Such a value cannot be inspected, so it gets a new key each time, and no result is reused."""
    nested: list[Any] = []
    for _ in range(100_000):
        nested = [nested]
    assert key_of(nested) != key_of(nested)
    # Take the list apart, because freeing it all at once could overflow the stack.
    while nested:
        nested = nested.pop()


PROGRAM = '''
import math
import lattice

rate = 2
unused = 1
limits = {"top": 3}

def inner(x):
    return x + 1

class Base:
    size = 1

class Model(Base):
    def energy(self, x):
        """Return the energy."""
        return self.size * x

def function(x, start=0):
    """Return a number."""
    def nested():
        return "text" if x else (1, 2.0)
    return Model().energy(inner(x)) * rate + limits["top"] + lattice.edge(x), nested, start
'''
LATTICE = "import math\ndef edge(x):\n    return corner(x)\ndef corner(x):\n    return x\ntop = 1\n"

EQUIVALENT_EDITS = {
    "a comment": ("rate = 2", "rate = 2  # as measured\n\n"),
    "a docstring": ("Return a number", "Return two"),
    "a docstring of a method": ("Return the energy", "Return it"),
    "what it does not use": ("unused = 1", "unused = 5"),
    "what its module has for others": ("top = 1", "top = 5"),
}
SIGNIFICANT_EDITS = {
    "its text": ("* rate", "/ rate"),
    "a number in it": ("start=0", "start=1"),
    "the type of a number in it": ("(1, 2.0)", "(1.0, 2.0)"),
    "a function in it": ('"text" if', '"test" if'),
    "a variable": ("rate = 2", "rate = 3"),
    "an item": ('"top": 3', '"top": 4'),
    "what it calls": ("x + 1", "x + 2"),
    "a method": ("self.size * x", "self.size + x"),
    "a class that one is made of": ("size = 1", "size = 2"),
    "a module's function": ("return corner(x)", "return -corner(x)"),
    "what that calls": ("return x\n", "return -x\n"),
}


@pytest.fixture
def key(monkeypatch: pytest.MonkeyPatch) -> Callable[..., bytes]:
    """Return a function that computes the key of ``function`` in ``PROGRAM`` after an edit.

    The edit replaces *old* with *new* in the program or in its module ``lattice``.
    """

    def key_after_edit(old: str = "", new: str = "") -> bytes:
        if old:
            assert (PROGRAM + LATTICE).count(old) == 1
        modules = {}
        for name, text in (("lattice", LATTICE), ("__main__", PROGRAM)):
            modules[name] = ModuleType(name)
            modules[name].__file__ = f"/home/ada/{name}.py"
            monkeypatch.setitem(sys.modules, name, modules[name])
            exec(text.replace(old, new) if old else text, vars(modules[name]))
        dependencies = Dependencies()
        dependencies.add("function", vars(modules["__main__"])["function"])
        return dependencies.key()

    return key_after_edit


@pytest.mark.parametrize("name", EQUIVALENT_EDITS)
def test_equivalent_edit_keeps_function_key(name: str, key: Callable[..., bytes]) -> None:
    assert key() == key(*EQUIVALENT_EDITS[name])


@pytest.mark.parametrize("name", SIGNIFICANT_EDITS)
def test_edit_to_function_or_dependency_changes_key(name: str, key: Callable[..., bytes]) -> None:
    assert key() != key(*SIGNIFICANT_EDITS[name])


@pytest.mark.parametrize(
    "function",
    [
        "(lambda module: lambda: module.top)(lattice)",
        "lambda module=lattice: module.top",
        "eval('lambda: module.top', {'module': lattice})",
        "(lambda modules: lambda: modules[0].top)([lattice])",
    ],
)
def test_variable_of_a_module_that_is_held_as_a_value_affects_key(
    key: Callable[..., bytes], function: str
) -> None:
    """The code reaches the module through a closure, a default or the like, not as ``lattice``."""

    # "nested, start" is the end of PROGRAM, so this edit appends lines to it.
    def key_after(statement: str) -> bytes:
        return key("nested, start", f"nested, start\n{statement}\nfunction = {function}")

    assert key_after("lattice.top = 2") != key_after("pass") == key_after("lattice.other = 2")


@pytest.mark.parametrize(("body", "is_read"), [("x", False), ("function.__annotations__", True)])
def test_annotations_affect_key_only_if_they_are_read(
    key: Callable[..., bytes], body: str, is_read: bool
) -> None:
    first, second = (
        key("nested, start", f"nested, start\ndef function(x: {name}): return {body}")
        for name in ("int", "float")
    )
    assert (first != second) == is_read


def test_the_order_of_a_set_of_names_changes_no_key(
    key: Callable[..., bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The global names that a function uses form a set, whose order differs between processes.

    Closures with the same name are told apart by numbering them in the order in which they are
    found.  That order must therefore not follow the order of the set.
    """

    class Ordered(frozenset[str]):
        def __iter__(self) -> Any:
            return iter(sorted(super().__iter__(), reverse=self.is_reversed))

        is_reversed = False

    names_used = compiled_code.names_used
    monkeypatch.setattr(compiled_code, "names_used", lambda code: [*map(Ordered, names_used(code))])
    closures = "rate = 2", "rate, lattice = [(lambda n: lambda: n)(n) for n in (1, 2)]"
    first = key(*closures)
    Ordered.is_reversed = True
    assert key(*closures) == first


def make_power_function(exponent: int) -> Callable[[int], int]:
    """Return a closure over *exponent*."""
    return lambda x: x**exponent


def make_class(value: int) -> type:
    """Return a new class that has *value* as an attribute."""
    return type("Fixed", (), {"value": value, "__module__": __name__})


def make_function_from_formula(text: str) -> Any:
    """Return a function that belongs to no module, like those that SymPy generates."""
    names: dict[str, Any] = {"__name__": None, "factor": len(text)}
    exec(f"def made(x): return factor * ({text})", names)
    return names["made"]


@pytest.mark.parametrize(
    ("factory", "first", "other", "last"),
    [
        (make_power_function, 1, 2, 3),
        (make_class, 1, 2, 3),
        (make_function_from_formula, "x", "2*x", "x*x"),
        (make_function_from_formula, "x", "y", "z"),
    ],
)
def test_each_factory_made_function_or_class_affects_key(
    factory: Callable[[Any], Any], first: Any, other: Any, last: Any
) -> None:
    key = key_of([factory(first), factory(first), factory(last)])
    assert key == key_of([factory(first), factory(first), factory(last)])
    assert key != key_of([factory(first), factory(other), factory(last)])
    assert key != key_of([factory(other), factory(first), factory(last)])


def test_copying_instances_does_not_change_class_key() -> None:
    """Copying adds the attribute ``__slotnames__`` to the class."""
    cls = make_class(1)
    key = key_of(cls)
    copy.copy(cls())
    assert key == key_of(cls)


def test_a_large_buffer_has_the_same_key_each_time() -> None:
    """Some packages pickle their arrays as buffers, which pickle passes on without copying."""
    first, same, other = (key_of(pickle.PickleBuffer(byte * 2**20)) for byte in (b"a", b"a", b"b"))
    assert first == same != other


@pytest.mark.parametrize(
    "body", ["return list(x + 'a' for x in xs)", "return [x + 'a' for x in xs]", "'a'; return 'a'"]
)
def test_first_constant_in_use_is_not_mistaken_for_docstring(body: str) -> None:
    """Keys ignore docstrings, which Python stores as the first constant of a function's code.

    In these bodies, the string 'a' can be the first constant although the code uses it.
    """

    def key(text: str) -> bytes:
        namespace = {"__name__": "__main__"}
        exec(f"def function(xs): {body}".replace("'a'", text), namespace)
        return key_of(namespace["function"])

    assert key("'a'") == key("'a'") != key("'b'")
