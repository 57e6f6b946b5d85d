"""numpy's generators of random numbers, rebuilt from their state, so that they go on as before.

Each version of numpy pickles them in another way.  So `encode` writes the name of a function here
with its arguments.  The loader checks these, because numpy would read beyond the end of a state
that has a wrong position in it.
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
"""The highest positions in the numbers that a generator has ready."""

_MAX_SEEDS = 100  # numbers from which a generator is made
_MAX_POOL_WORDS = 64  # to mix the seeds in the pool takes the square of its size


def of_numpy(kind: str, state: Any, seeds: Any) -> Any:
    """Return the ``numpy.random.Generator``, ``RandomState`` or ``SeedSequence`` with this *state*.

    *seeds* are the entropy, the spawn key and the number of children of the generator's sequence of
    seeds, or of the sequence itself.  The state of a sequence is the size of its pool.
    """
    np = import_numpy()
    sequence = None
    if seeds is not None:
        entropy, key, children = seeds
        size = state if kind == "SeedSequence" else 4
        sequence = np.random.SeedSequence(
            entropy, spawn_key=key, pool_size=size, n_children_spawned=children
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
    """Return the arguments with which `of_numpy` makes *item* again."""
    kind = type(item).__name__
    if kind == "RandomState":
        return kind, item.get_state(legacy=False), None
    if kind == "SeedSequence":
        return kind, item.pool_size, _seeds(item)
    bit_generator = item.bit_generator
    sequence: Any = getattr(bit_generator, "seed_seq", None) or getattr(
        bit_generator, "_seed_seq", None
    )
    if getattr(sequence, "entropy", None) is None:  # it is none of numpy's sequences
        return kind, bit_generator.state, None
    return kind, bit_generator.state, _seeds(sequence)


def _seeds(sequence: Any) -> tuple[Any, tuple[int, ...], int]:
    """Return what *sequence* was made of as plain numbers; numpy keeps the user's types."""
    entropy = tuple(_flatten_seeds(sequence.entropy))
    is_number = isinstance(sequence.entropy, (int, import_numpy().integer))
    key = tuple(_flatten_seeds(sequence.spawn_key))
    return entropy[0] if is_number else entropy, key, sequence.n_children_spawned


def _flatten_seeds(seeds: Any) -> Iterator[int]:
    """Yield the numbers in *seeds*: a number of Python or numpy, or sequences of such."""
    if isinstance(seeds, (int, import_numpy().integer)):
        yield int(seeds)
    else:
        for seed in seeds:
            yield from _flatten_seeds(seed)


def node_of_generator(item: Any) -> Node:
    """Return *item* as `equality` sees it."""
    return ("generator",), list(parts_of_generator(item)), []


def is_generator_class(kind: type) -> bool:
    """Return whether *kind* is numpy's class of generators, of old generators or of their seeds."""
    return (kind.__module__, kind.__name__) in _GENERATOR_CLASSES


def _make_generator(context: LoadContext, args: tuple[Any, ...]) -> Any:
    if len(args) != 3 or type(args[0]) is not str:
        raise Refusal("a generator of numpy with arguments it can not have")
    kind, state, seeds = args
    if kind != "SeedSequence":
        _check_state(state, _example_state(kind, state))
    elif type(state) is not int or not 4 <= state <= _MAX_POOL_WORDS:
        raise Refusal("a sequence of seeds with a pool that it can not have")
    if seeds is not None or kind == "SeedSequence":
        _check_seeds(seeds)
    context.charge(8_000)
    generator = of_numpy(kind, state, seeds)
    VALUE_TYPES.add(type(generator))
    return generator


def _example_state(kind: str, state: Any) -> Any:
    """Return the state of a new *kind* of generator, with the bit generator of *state*."""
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
    """Refuse a *state* that has not the same keys, types and shapes as the *example*."""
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
    entropy = seeds[0] if type(seeds[0]) is tuple else (seeds[0],)
    small = (*seeds[1], seeds[2])
    if any(type(number) is not int or number < 0 for number in (*entropy, *small)):
        raise refusal
    if max(len(entropy), len(small)) > _MAX_SEEDS or max(small) >= 2**32:
        raise refusal


CONSTRUCTORS = {(__name__, "of_numpy"): Constructor("numpy.random.Generator", _make_generator)}
