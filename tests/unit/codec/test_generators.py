"""Tests of sending random number generators and paths, and of rejecting forged ones."""

from __future__ import annotations

import pickle
import random
from contextlib import suppress
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any

import numpy as np
import pytest

from pyboinc.codec import EncodeError, Registry, RejectedResult, decode, encode, same_value
from pyboinc.codec.generators import generator_arguments, of_numpy

EMPTY_REGISTRY = Registry({})

GENERATORS = {
    "random": random.Random(3),
    "RandomState": np.random.RandomState(3),
    **{
        name: np.random.Generator(getattr(np.random, name)(3))
        for name in ("MT19937", "PCG64", "PCG64DXSM", "Philox", "SFC64")
    },
    "of two seeds": np.random.default_rng([3, 4]),
    "with a larger pool": np.random.default_rng(np.random.SeedSequence(3, pool_size=8)),
    "of the system's seed": np.random.default_rng(),
    "of a number of numpy": np.random.default_rng(np.int64(3)),
    "of seeds of two types": np.random.default_rng([3, np.uint32(4)]),
}
with suppress(TypeError):  # numpy 2.5 takes no nested seeds
    GENERATORS["of lists of seeds"] = np.random.default_rng([[3, np.uint32(4)], [5]])


@pytest.mark.parametrize("name", GENERATORS)
def test_generator_continues_sequence_after_round_trip(name: str) -> None:
    generator: Any = GENERATORS[name]
    generator.random()
    data = encode([generator, generator])
    decoded, second_reference = decode(data, EMPTY_REGISTRY)
    assert decoded is second_reference
    assert same_value(data, encode([decoded, second_reference]), EMPTY_REGISTRY)
    for copy in (generator, decoded):
        copy.random()
    assert same_value(encode(generator), encode(decoded), EMPTY_REGISTRY)
    assert not same_value(data, encode([decoded, second_reference]), EMPTY_REGISTRY)
    if hasattr(generator, "spawn"):
        assert generator.spawn(2)[1].random() == decoded.spawn(2)[1].random()


@pytest.mark.parametrize(
    "sequence",
    [
        np.random.SeedSequence(),
        np.random.SeedSequence(7).spawn(3)[2].spawn(2)[1],
        np.random.SeedSequence(np.arange(6), pool_size=8),
    ],
)
def test_numpy_seeds_yield_same_generators_after_round_trip(
    sequence: np.random.SeedSequence,
) -> None:
    """numpy recommends a SeedSequence for each parallel call, so these must be sendable."""
    sequence.spawn(1)
    data = encode({"seeds": [sequence, sequence]})
    decoded, second_reference = decode(data, EMPTY_REGISTRY)["seeds"]
    assert decoded is second_reference
    assert same_value(data, encode({"seeds": [decoded, decoded]}), EMPTY_REGISTRY)
    assert np.random.default_rng(decoded).random() == np.random.default_rng(sequence).random()
    assert decoded.spawn(1)[0].generate_state(9).tolist() == (
        sequence.spawn(1)[0].generate_state(9).tolist()
    )
    assert not same_value(data, encode({"seeds": [sequence, sequence]}), EMPTY_REGISTRY)


def test_path_decodes_to_native_path_type() -> None:
    """A path that a slave on Windows returns must be usable by a master on Linux."""
    paths = [Path("a/b"), PurePosixPath("/c"), PureWindowsPath("d")]
    assert decode(encode(paths), EMPTY_REGISTRY) == paths
    for module in ("pathlib", "pathlib._local"):
        data = pickle.dumps(Path("a/b"), 2).replace(b"pathlib\n", f"{module}\n".encode())
        assert decode(data.replace(b"PosixPath", b"WindowsPath"), EMPTY_REGISTRY) == Path("a/b")


def arguments_with_state(generator: Any, **changed: Any) -> Any:
    """Return the arguments of `of_numpy` for *generator*, with parts of its state *changed*."""
    kind, state, seeds = generator_arguments(generator)
    inner = {name: value for name, value in changed.items() if name in state["state"]}
    outer = {name: value for name, value in changed.items() if name not in inner}
    return kind, {**state, "state": {**state["state"], **inner}, **outer}, seeds


class PickledAsCall:
    """Pickles as the call ``function(*args)``, optionally followed by *state*."""

    def __init__(self, function: Any, args: Any, state: Any = None) -> None:
        self.reduced = (function, args) if state is None else (function, args, state)

    def __reduce__(self) -> Any:
        return self.reduced


MERSENNE_TWISTER = GENERATORS["MT19937"]
PHILOX = GENERATORS["Philox"]
_, PYTHON_STATE_WORDS, _ = random.Random(1).getstate()
# Forged pickles.  of_numpy(kind, state, seeds) is the call by which a pickle rebuilds a numpy
# generator.  A "place" is a position in a generator's buffer, and a "pool" is the entropy pool of a
# SeedSequence, whose size is passed in place of the state.
HOSTILE = {
    "a place beyond the end": (of_numpy, arguments_with_state(MERSENNE_TWISTER, pos=625)),
    "a place before the beginning": (of_numpy, arguments_with_state(MERSENNE_TWISTER, pos=-1)),
    "too few numbers": (of_numpy, arguments_with_state(MERSENNE_TWISTER, key=np.zeros(3, "u4"))),
    "numbers of another size": (
        of_numpy,
        arguments_with_state(MERSENNE_TWISTER, key=np.zeros(624, "u8")),
    ),
    "a place beyond a buffer": (of_numpy, arguments_with_state(PHILOX, buffer_pos=5)),
    "another generator": (
        of_numpy,
        arguments_with_state(MERSENNE_TWISTER, bit_generator="BitGenerator"),
    ),
    "another function": (of_numpy, ("seed", *generator_arguments(MERSENNE_TWISTER)[1:])),
    "seeds with a pool that takes hours": (of_numpy, ("SeedSequence", 10**6, (1, (), 0))),
    "seeds with a pool of text": (of_numpy, ("SeedSequence", "4", (1, (), 0))),
    "seeds of nothing": (of_numpy, ("SeedSequence", 4, None)),
    "a pool that takes hours": (
        of_numpy,
        (*generator_arguments(MERSENNE_TWISTER)[:2], (1, (), 0, 10**6)),
    ),
    "negative seeds": (of_numpy, (*generator_arguments(MERSENNE_TWISTER)[:2], (-1, (), 0))),
    "a place beyond Python's": (random.Random, (), (3, (*PYTHON_STATE_WORDS[:-1], 625), None)),
    "a few of Python's": (random.Random, (), (3, PYTHON_STATE_WORDS[:9], None)),
    "an old state": (random.Random, (), (2, PYTHON_STATE_WORDS, None)),
    "a path of numbers": (Path, (1, 2)),
}


@pytest.mark.parametrize("name", HOSTILE)
def test_invalid_generator_state_is_rejected(name: str) -> None:
    """With an invalid position in its state, numpy would read beyond the generator's buffer."""
    data = pickle.dumps(PickledAsCall(*HOSTILE[name]), 4)
    with pytest.raises(RejectedResult):
        decode(data, EMPTY_REGISTRY)


def test_seed_sequence_with_extra_pool_size_is_rejected() -> None:
    """Only the seeds of a Generator may include a pool size as their fourth item."""
    data = pickle.dumps(PickledAsCall(of_numpy, ("SeedSequence", 4, (1, (), 0, 4))), 4)
    with pytest.raises(RejectedResult, match="are not what numpy writes"):
        decode(data, EMPTY_REGISTRY)


def test_oversized_pool_size_is_reported_with_limit() -> None:
    encode(np.random.default_rng(np.random.SeedSequence(3, pool_size=64)))
    sequence = np.random.SeedSequence(3, pool_size=65)
    for value in (sequence, np.random.default_rng(sequence)):
        with pytest.raises(EncodeError, match=r"^input\[0\]: .*pool_size from 4 to 64"):
            encode([value])
