"""Gives each call submitted to an ``Executor`` its own reproducible stream of random numbers.

Before each call, the generators that it shares with other calls are reseeded with a hash of the
call's key (which identifies it) and the generator's state in the submitting program.  Calls are
thus independent of one another, and draw the same numbers for the same key on every host, whatever
ran before them.  Generators with equal states draw equal numbers, as they would in a plain loop.  A
generator is reseeded in place, because other objects may refer to it.

Those in the program's variables are always shared.  For those in a call's arguments or closure, the
program decides (``pools/local/shared_generators.py``).  Under the setting ``keep_generators``,
none is reseeded, and each process starts with the states that a fork of the program would have.

For a given seed, ``random.random()``, numpy's ``RandomState`` and numpy's bit generators give the
same numbers in all versions of Python and numpy.  The other functions of ``random`` and the methods
of numpy's ``Generator`` may not.  torch uses only 32 bits of a seed, so two out of 100,000 calls
may draw the same numbers.

Some generators are not reseeded: those that a call creates, for example with ``default_rng()``,
those of modules that only the call imports, and those on GPUs.

A result records the digests of the generators that its call has drawn from.  If a call copies a
generator and draws only from the copy, that is missed.
"""

from __future__ import annotations

import json
import sys
from hashlib import blake2b
from typing import Any, Callable, Collection, Iterable, Mapping, Sequence

from pyboinc import process_hooks
from pyboinc.slave.random_generators import (
    GeneratorAdapter,
    adapt,
    captured_generators,
    generators_in,
    global_generators,
)

CAPTURED_KEYWORD = "captured generators"
"""The keyword argument in which a call gets copies of the generators in its function's closure."""

_SYSTEM_SEED_MARK = "?"
"""Precedes some digests in the jobs of earlier releases."""

_INHERITED = "numpy", "torch"  # in a fork, `random` and numba seed themselves anew

_CONTAINERS = dict, list, set, tuple
_MAX_CONTAINER_ITEMS = 10_000


class Streams:
    """A program's random generators, and the digests from which each call's seeds are derived.

    Create this object in the program's own process, because numba loses its seeds in a fork.  For
    example::

        streams = Streams({"rng": rng})
        streams.begin(call_key)
        rng.random()          # the same number whenever call_key is the same
        streams.used_seeds()  # has the key "rng"
    """

    def __init__(self, generators: Mapping[str, object]) -> None:
        """Track the named *generators*, plus the global generators of imported modules."""
        self._generators = {name: adapt(item) for name, item in generators.items()}
        self._generators.update(global_generators())
        # Each generator's state at the start of the call, in a form that is cheap to compare.
        self._fingerprints: dict[str, Any] = {}
        self.local_generators: list[tuple[GeneratorAdapter, str]] = []
        """The generators that a pool's initializer created in this process, with their digests."""
        self.digests = {name: _digest(item) for name, item in self._generators.items()}
        """The digest of each generator's state, by name.

        If these are replaced with the digests from another process, calls draw the same numbers as
        in that process.
        """

    def digests_of(self, generators: Iterable[object]) -> dict[int, str]:
        """Return the digests of those *generators* that it tracks, by their ``id``."""
        tracked = {id(item.generator): name for name, item in self._generators.items()}
        return {key: self.digests[tracked[key]] for key in map(id, generators) if key in tracked}

    def run_initializer(self, initializer: Callable[[], object], modules: Collection[str]) -> None:
        """Call *initializer*, and track the generators that it stores in these *modules*.

        They are then reseeded for each call too.  Otherwise an initializer with a fixed seed would
        make every new process, such as those of a resumed run, draw the same numbers again.
        """
        before = _generators_of(modules)
        initializer()
        new_generators = [
            adapt(item) for key, item in _generators_of(modules).items() if key not in before
        ]
        self.local_generators += [(generator, _digest(generator)) for generator in new_generators]

    def begin(self, call_key: bytes) -> None:
        """Reseed every generator for the call with this key."""
        process_hooks.publish(process_hooks.CALL_BEGINS, (call_key,))
        for generator, digest in self.local_generators:
            generator.seed(_stream_seed(digest, call_key))
        for name, generator in self._generators.items():
            generator.seed(_stream_seed(self.digests[name], call_key))
        # Record the states only after all seeding.  A generator that has two names is seeded twice,
        # and would otherwise seem to have been used.
        for name, generator in self._generators.items():
            self._fingerprints[name] = generator.fingerprint()

    def used_seeds(self) -> dict[str, str]:
        """Return the `digests` of the generators that were used since `begin`."""
        return {
            name: self.digests[name]
            for name, fingerprint in self._fingerprints.items()
            if self._generators[name].fingerprint() != fingerprint
        }


def state_digest(generator: object) -> str:
    """Return the digest of the state of *generator*, as in :attr:`Streams.digests`."""
    return _digest(adapt(generator))


def reseed_arguments(arguments: object, digests: Sequence[str], call_key: bytes) -> None:
    """Reseed the shared generators in the *arguments* of one call.

    *digests* has an item for each of ``generators_in(arguments)``; "" leaves a generator as it is.
    """
    if any(digests):
        for generator, digest in zip(generators_in(arguments), digests):
            if digest:
                adapt(generator).seed(_stream_seed(digest, call_key))


def move_into_closure(function: object, keywords: dict[str, Any]) -> None:
    """Remove `CAPTURED_KEYWORD` from a call's *keywords*, and give *function* those states."""
    if copies := keywords.pop(CAPTURED_KEYWORD, None):
        for generator, copy in zip(captured_generators(function), copies):
            adapt(generator).copy_from(adapt(copy))


def inherited_states() -> dict[str, str]:
    """Return the states of the libraries' global generators that a fork inherits, as JSON."""
    generators = global_generators()
    return {name: _state_text(generators[name]) for name in _INHERITED if name in generators}


def restore_states(states: Mapping[str, str]) -> None:
    """Give the global generators of the imported libraries the program's `inherited_states`."""
    for name, generator in global_generators().items():
        if name in states:
            generator.restore(json.loads(states[name]))


def _generators_of(modules: Collection[str]) -> dict[int, object]:
    """Return the generators that the variables of *modules* and of their classes hold, by id."""
    values = [item for name in modules for item in vars(sys.modules[name]).values()]
    classes = [item for item in values if issubclass(type(item), type)]
    values += [item for cls in classes if cls.__module__ in modules for item in vars(cls).values()]
    # Skip large containers: searching them would take longer than running the calls.
    small = [
        item
        for item in values
        if type(item) not in _CONTAINERS or len(item) <= _MAX_CONTAINER_ITEMS
    ]
    return {id(generator): generator for item in small for generator in generators_in(item)}


def _state_text(generator: GeneratorAdapter) -> str:
    return json.dumps(generator.state(), sort_keys=True, default=lambda array: array.tolist())


def _digest(generator: GeneratorAdapter) -> str:
    return blake2b(_state_text(generator).encode(), digest_size=8).hexdigest()


def _stream_seed(digest: str, call_key: bytes) -> bytes:
    key = digest.lstrip(_SYSTEM_SEED_MARK).encode()
    return blake2b(call_key, digest_size=16, key=key).digest()
