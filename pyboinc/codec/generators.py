"""Serialises numpy's random number generators so that they continue their sequence when loaded.

numpy's own pickles of generators differ between versions, so `encode` writes a call of `of_numpy`
instead.  The loader validates the arguments, because numpy would read out of bounds if the state
held an invalid position.
"""

from __future__ import annotations

from pyboinc.codec.arrays import import_numpy
from pyboinc.codec.class_checks import VALUE_TYPES
from pyboinc.codec.load_context import LoadContext, Refusal
from pyboinc.codec.standard_types import Constructor

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any, Iterator

    from pyboinc.codec.inspection import Node

_BIT_GENERATORS = frozenset(["MT19937", "PCG64", "PCG64DXSM", "Philox", "SFC64"])
_GENERATOR_CLASSES = frozenset(
    [
        ("numpy.random._generator", "Generator"),
        ("numpy.random.mtrand", "RandomState"),
        ("numpy.random.bit_generator", "SeedSequence"),
    ]
)
_MAX_POSITIONS = {"pos": 624, "buffer_pos": 4}
"""The highest valid positions in a generator's buffer, by their key in the state."""

_MAX_SEEDS = 100  # integers in the entropy or the spawn key
_MIN_POOL_WORDS = 4  # also numpy's default
_MAX_POOL_WORDS = 64  # mixing the pool takes quadratic time
_GENERATOR_BYTES = 8_000  # charged to the loader's budget for each generator


def of_numpy(kind: str, state: Any, seeds: Any) -> Any:
    """Return the ``numpy.random.Generator``, ``RandomState`` or ``SeedSequence`` with this *state*.

    *seeds* is (entropy, spawn key, number of children spawned) of the seed sequence, or None.  For
    a ``SeedSequence``, *state* is the pool size.  Stored pickles refer to this function by name.
    """
    np = import_numpy()
    sequence = None
    if seeds is not None:
        entropy, spawn_key, child_count = seeds
        pool_size = state if kind == "SeedSequence" else _MIN_POOL_WORDS
        sequence = np.random.SeedSequence(
            entropy, spawn_key=spawn_key, pool_size=pool_size, n_children_spawned=child_count
        )
    if kind == "SeedSequence":
        return sequence
    bit_generator = getattr(np.random, state["bit_generator"])(sequence)
    generator = getattr(np.random, kind)(bit_generator)
    if kind == "RandomState":
        generator.set_state(state)
    else:
        bit_generator.state = state
    return generator


def parts_of_generator(item: Any) -> tuple[str, Any, Any]:
    """Return the arguments for `of_numpy` that rebuild *item*."""
    kind = type(item).__name__
    if kind == "RandomState":
        return kind, item.get_state(legacy=False), None
    if kind == "SeedSequence":
        return kind, item.pool_size, _seeds_of(item)
    bit_generator = item.bit_generator
    sequence: Any = getattr(bit_generator, "seed_seq", None)
    sequence = sequence or getattr(bit_generator, "_seed_seq", None)  # private in older numpy
    if getattr(sequence, "entropy", None) is None:  # not a numpy SeedSequence
        return kind, bit_generator.state, None
    return kind, bit_generator.state, _seeds_of(sequence)


def _seeds_of(sequence: Any) -> tuple[Any, tuple[int, ...], int]:
    """Return the parameters of *sequence* as plain integers; numpy keeps whatever types it got."""
    entropy: Any = tuple(_flatten_seeds(sequence.entropy))
    if isinstance(sequence.entropy, (int, import_numpy().integer)):
        (entropy,) = entropy
    return entropy, tuple(_flatten_seeds(sequence.spawn_key)), sequence.n_children_spawned


def _flatten_seeds(seeds: Any) -> Iterator[int]:
    """Yield the integers in *seeds*, which is an integer or a possibly nested sequence of them."""
    if isinstance(seeds, (int, import_numpy().integer)):
        yield int(seeds)
    else:
        for seed in seeds:
            yield from _flatten_seeds(seed)


def node_of_generator(item: Any) -> Node:
    """Return the `Node` by which *item* is compared."""
    return ("generator",), list(parts_of_generator(item)), []


def is_generator_class(cls: type) -> bool:
    """Return whether *cls* is numpy's ``Generator``, ``RandomState`` or ``SeedSequence``."""
    return (cls.__module__, cls.__name__) in _GENERATOR_CLASSES


def _make_generator(context: LoadContext, args: tuple[Any, ...]) -> Any:
    if len(args) != 3 or type(args[0]) is not str:
        raise Refusal("a generator of numpy with arguments it can not have")
    kind, state, seeds = args
    if kind != "SeedSequence":
        _check_state(state, _example_state(kind, state))
    elif type(state) is not int or not _MIN_POOL_WORDS <= state <= _MAX_POOL_WORDS:
        raise Refusal("a sequence of seeds with a pool that it can not have")
    if seeds is not None or kind == "SeedSequence":
        _check_seeds(seeds)
    context.charge(_GENERATOR_BYTES)
    generator = of_numpy(kind, state, seeds)
    VALUE_TYPES.add(type(generator))
    return generator


def _example_state(kind: str, state: Any) -> Any:
    """Return the state of a fresh generator of this *kind*, to validate *state* against."""
    if type(state) is not dict:
        raise Refusal("a generator of numpy with arguments it can not have")
    name = state.get("bit_generator")
    is_known = type(name) is str and name in _BIT_GENERATORS
    if not is_known or kind not in ("Generator", "RandomState"):
        raise Refusal("a generator that numpy does not have")
    random = import_numpy().random
    if kind == "Generator":
        return getattr(random, state["bit_generator"])(0).state
    if name != "MT19937":
        raise Refusal("a RandomState with a generator that is not its own")
    return random.RandomState(0).get_state(legacy=False)


def _check_state(state: Any, example: Any, name: str = "") -> None:
    """Reject a *state* whose keys, types or shapes differ from those of *example*."""
    refusal = Refusal("the state of a numpy generator is not what numpy writes")
    if type(state) is not type(example):
        raise refusal
    if type(state) is dict:
        if state.keys() != example.keys():
            raise refusal
        for key in example:
            _check_state(state[key], example[key], key)
    elif type(state) is int:
        if not 0 <= state <= _MAX_POSITIONS.get(name, 2**128):
            raise refusal
    elif hasattr(example, "dtype") and (state.dtype, state.shape) != (example.dtype, example.shape):
        raise refusal


def _check_seeds(seeds: Any) -> None:
    """Refuse *seeds* that are not an entropy, a spawn key and a number of children."""
    refusal = Refusal("the seeds of a numpy generator are not what numpy writes")
    if type(seeds) is not tuple or len(seeds) != 3 or type(seeds[1]) is not tuple:
        raise refusal
    entropy, spawn_key, child_count = seeds
    if type(entropy) is not tuple:
        entropy = (entropy,)
    counters = (*spawn_key, child_count)
    if any(type(number) is not int or number < 0 for number in (*entropy, *counters)):
        raise refusal
    if max(len(entropy), len(counters)) > _MAX_SEEDS or max(counters) >= 2**32:
        raise refusal


CONSTRUCTORS = {(__name__, "of_numpy"): Constructor("numpy.random.Generator", _make_generator)}
