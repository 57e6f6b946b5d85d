"""Tests that each call of a pool gets its own reproducible stream of random numbers.

``Streams`` takes a program's generators by name, and keeps a digest of each one's state in
``digests``.  ``begin(key)`` reseeds each generator from that digest and the key of a call.
``seeds`` is like ``digests``, but has "" for a generator that the program has not seeded.
``used_seeds()`` is the part of ``seeds`` for the generators that were used since ``begin``.
"""

from __future__ import annotations

import importlib.util
import random
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from scipy import stats

from pyboinc.slave.random_generators import (
    generator_class_names,
    generators_in,
    is_generator,
    new_generator,
)
from pyboinc.slave.random_streams import Streams, reseed_arguments, state_digest
from pyboinc.slave.seeds import _seed_digest


def generator_factory(name: str) -> Callable[..., Any]:
    return lambda *seed: np.random.Generator(getattr(np.random, name)(*seed))


BIT_GENERATORS = ("MT19937", "PCG64", "PCG64DXSM", "Philox", "SFC64")

FACTORIES: dict[str, Callable[..., Any]] = {
    "random.Random": random.Random,
    "RandomState": np.random.RandomState,
    "RandomState of PCG64": lambda *seed: np.random.RandomState(np.random.PCG64(*seed)),
    **{name: generator_factory(name) for name in BIT_GENERATORS},
}
"""A function for each kind of generator, which creates it with or without a seed."""


def call_key(number: int) -> bytes:
    return b"call %d" % number


@pytest.mark.parametrize("kind", FACTORIES)
def test_earlier_calls_do_not_affect_stream(kind: str) -> None:
    """An earlier call may have left a cached Gaussian value, or spawned child generators."""
    generator = FACTORIES[kind](5)
    normal = generator.gauss if kind == "random.Random" else generator.standard_normal
    streams = Streams({"rng": generator})

    def draws(number: int) -> list[float]:
        streams.begin(call_key(number))
        children = generator.spawn(1) if hasattr(generator, "spawn") else []
        return [normal(), *(child.random() for child in children)]

    first = draws(7)
    assert draws(8) != first
    assert draws(7) == first


def test_streams_are_identical_on_every_host() -> None:
    """The results of different hosts are compared, so these values must never change."""
    results = {}
    for kind in ("random.Random", "RandomState", *BIT_GENERATORS):
        generator = FACTORIES[kind](1)
        streams = Streams({"rng": generator})
        streams.begin(b"call")
        results[kind] = streams.digests["rng"], generator.random()
    assert results == {
        "random.Random": ("f26ab0c6e6d1f34a", 0.41401234300971124),
        "RandomState": ("4932d877c3462b6b", 0.06418953124739113),
        "MT19937": ("3855eb15c13457e4", 0.47449117444713373),
        "PCG64": ("65e024ebec90af7b", 0.5707114510699762),
        "PCG64DXSM": ("d323115adfdec882", 0.5956155035205914),
        "Philox": ("b1f2356a6cfd75c2", 0.7938987915498776),
        "SFC64": ("1b8c85ee467356bd", 0.7496560311261201),
    }


def test_equal_generators_draw_equal_numbers() -> None:
    first, same, other = (np.random.default_rng(seed) for seed in (1, 1, 2))
    sharing_first = np.random.Generator(first.bit_generator)
    Streams({"one": first, "same": same, "other": other}).begin(b"call")
    numbers = [first.random(), sharing_first.random()]
    assert [same.random(), same.random()] == numbers
    assert other.random() not in numbers


def test_generators_used_by_call_are_recorded() -> None:
    generators = {kind: factory(1) for kind, factory in FACTORIES.items()}
    streams = Streams({**generators, "nobody's": np.random.default_rng()})
    for number, (kind, generator) in enumerate(generators.items()):
        streams.begin(call_key(number))
        assert streams.used_seeds() == {}
        generator.random()
        assert streams.used_seeds() == {kind: streams.digests[kind]}
    generators["PCG64"].spawn(1)
    assert "PCG64" in streams.used_seeds()


def test_remote_calls_draw_same_numbers_as_local_ones() -> None:
    numbers = []
    states: dict[str, str] = {}
    for _ in ("home", "host"):
        generator = np.random.default_rng()
        streams = Streams({"rng": generator})
        streams.digests.update(states)
        states = streams.digests
        streams.begin(b"call")
        numbers.append(generator.random())
    assert numbers[0] == numbers[1]


def test_generator_argument_gets_stream_per_call() -> None:
    numbers = []
    for number in (1, 2, 1):
        generator = np.random.default_rng(1)
        reseed_arguments([generator], [state_digest(generator)], call_key(number))
        numbers.append(generator.random())
    assert numbers[0] == numbers[2] != numbers[1]
    with pytest.raises(TypeError, match="int is not a random generator"):
        state_digest(1)


def test_generator_is_found_beside_a_list_that_defines_addition() -> None:
    """The search must not join lists with ``+``, which would run this class's ``__radd__``."""

    class Names(list):
        def __radd__(self, other: list) -> tuple:
            return (*other, *self)

    generator = np.random.default_rng(1)
    assert generators_in([generator, Names(["a"])]) == [generator]


def test_generators_in_arguments_are_found_once() -> None:
    rng = np.random.default_rng(1)
    legacy_rng = np.random.RandomState(1)
    model = SimpleNamespace(rng=rng, parts=[{"old": legacy_rng}], itself=None)
    model.itself = model
    assert {*map(id, generators_in((partial(max, rng), model, 5)))} == {id(rng), id(legacy_rng)}


class Proxy:
    """An object that claims to have every attribute, as some of numba's objects do."""

    __slots__ = ()

    def __getattr__(self, name: str) -> int:
        return 1


def test_proxy_objects_are_skipped_in_generator_search() -> None:
    assert generators_in([Proxy(), rng := random.Random(1)]) == [rng]


def test_stateful_generators_are_recognized() -> None:
    frozen = stats.norm()
    frozen.random_state = np.random.default_rng(1)
    generators = [factory(1) for factory in FACTORIES.values()]
    assert all(map(is_generator, [*generators, np.random.PCG64(1), frozen.random_state]))
    others = [random.SystemRandom(), random, np.random, np.random.SeedSequence(1), frozen, 1]
    assert not any(map(is_generator, others))


OPTIONAL_LIBRARIES = {
    "torch": """
import torch
def seed(): torch.manual_seed(5)
def draw(): return torch.rand(1).item()
""",
    "numba": """
import numba, numpy
@numba.njit
def seed(): numpy.random.seed(5)
@numba.njit
def draw(): return numpy.random.random()
""",
}


def test_torch_and_numba_generators_are_supported() -> None:
    for package in filter(importlib.util.find_spec, OPTIONAL_LIBRARIES):
        program = f"""
{OPTIONAL_LIBRARIES[package]}
import os
from pyboinc.slave.random_streams import Streams
draw()
name = {{"torch": "torch", "numba": "numba.numpy"}}["{package}"]
seed()
streams = Streams({{}})
for call in (b"1", b"2", b"1"):
    if os.fork() == 0:
        streams.begin(call)
        used = streams.used_seeds()
        print(draw(), used == {{name: streams.digests[name]}} != {{name: ""}}, flush=True)
        os._exit(0)
    os.wait()
"""
        ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
        first, second, again = ended.stdout.splitlines()
        assert first == again != second
        assert first.endswith("True")


def test_torch_generator_is_not_mistaken_for_numpys(monkeypatch: pytest.MonkeyPatch) -> None:
    """Both libraries call their class ``Generator``."""
    torch = SimpleNamespace(Generator=type("Generator", (), {"__module__": "torch"}))
    monkeypatch.setitem(sys.modules, "torch", torch)

    for generator in (torch.Generator(), np.random.default_rng()):
        assert type(new_generator("rng", *generator_class_names(generator))) is type(generator)


def test_seed_of_random_state_is_recorded_for_other_bit_generator() -> None:
    first, same, other = (np.random.RandomState(np.random.PCG64(seed)) for seed in (1, 1, 2))

    assert _seed_digest(first) == _seed_digest(same) != _seed_digest(other)


def test_subclass_that_is_never_seeded_is_accepted() -> None:
    class Constant(random.Random):
        def __init__(self) -> None:
            pass

    assert "constant" in Streams({"constant": Constant()}).digests
