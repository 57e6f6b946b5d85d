"""Finds, reads and reseeds the random generators of Python, numpy, torch and numba.

Each library has its own interface, so `adapt` wraps a generator in a `GeneratorAdapter`.
``random_streams.py`` uses these adapters to give each call its own random numbers.  None of these
libraries is imported unless the program uses it.  A module's *global generator* is the one behind
its functions, such as ``random.random()``.
"""

from __future__ import annotations

import gc
import random
import sys
from _random import Random as _Twister
from ctypes import string_at
from operator import attrgetter
from types import FunctionType, ModuleType

from pyboinc.codec.class_checks import PLAIN_TYPES, is_local_function

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` is too slow an import for a slave
    from typing import Any


class GeneratorAdapter:
    """A common interface to a ``random.Random``; subclasses adapt other libraries' generators."""

    def __init__(self, generator: Any) -> None:
        self.generator = generator

    def state(self) -> Any:
        """Return the generator's state as plain numbers and arrays."""
        # As Random.getstate(), which fails for a subclass that never calls Random.seed().
        gauss_next = getattr(self.generator, "gauss_next", None)
        return self.generator.VERSION, _Twister.getstate(self.generator), gauss_next

    def restore(self, state: Any) -> None:
        self.generator.setstate(state)

    def copy_from(self, other: Any) -> None:
        """Make the generator draw the same numbers as that of the *other* adapter."""
        self.restore(other.state())

    def seed(self, key: bytes) -> None:
        """Reseed the generator with a 16-byte *key*."""
        self.generator.seed(int.from_bytes(key, "little"))

    def fingerprint(self) -> Any:
        """Return a value that changes whenever a number is drawn, and that ``==`` can compare."""
        return _memory_of(self.generator, _Twister), getattr(self.generator, "gauss_next", None)


def _memory_of(item: object, cls: type) -> bytes:
    """Return the fields that the C class *cls* keeps inside *item*, whose ``id`` is its address.

    Reading a generator's state there is ten times faster than asking for it.
    """
    header = object.__basicsize__  # the reference count and the type
    return string_at(id(item) + header, cls.__basicsize__ - header)


class _NumpyAdapter(GeneratorAdapter):
    """Adapts a numpy ``Generator``, or the *bit generator* that holds the state of one."""

    def __init__(self, generator: Any) -> None:
        super().__init__(generator)
        self._bit_generator = getattr(generator, "_bit_generator", generator)

    def state(self) -> Any:
        return self._bit_generator.state

    def restore(self, state: Any) -> None:
        self._bit_generator.state = state

    def copy_from(self, other: Any) -> None:
        # The state lacks the seed sequence, from which `spawn` makes new generators.
        self._bit_generator.__init__(numpy_seed_sequence(other._bit_generator))
        super().copy_from(other)

    def seed(self, key: bytes) -> None:
        # numpy has no method to reseed a bit generator in place, so run its __init__ again.
        numpy = sys.modules["numpy"]
        self._bit_generator.__init__(numpy.random.SeedSequence(numpy.frombuffer(key, "<u4")))

    def fingerprint(self) -> Any:
        sequence = numpy_seed_sequence(self._bit_generator)
        # Spawning a child generator draws no number, but must count as a use too.
        children = getattr(sequence, "n_children_spawned", 0)
        return _memory_of(self._bit_generator, type(self._bit_generator)), children


class _RandomStateAdapter(_NumpyAdapter):
    """Adapts numpy's older ``RandomState``, whose state also has a cached Gaussian value."""

    def state(self) -> Any:
        return self.generator.get_state(legacy=False)

    def restore(self, state: Any) -> None:
        self.generator.set_state(state)

    def seed(self, key: bytes) -> None:
        # Only MT19937 (Mersenne Twister) has this method.  Seeding it so is ten times faster.
        if hasattr(self._bit_generator, "_legacy_seeding"):
            self.generator.seed(sys.modules["numpy"].frombuffer(key, "<u4"))
        else:
            super().seed(key)
            self.generator.__init__(self._bit_generator)  # discards the cached value


class _TorchAdapter(GeneratorAdapter):
    def state(self) -> Any:
        return self.generator.get_state()

    def restore(self, state: Any) -> None:
        if type(state) is list:
            state = self.generator.get_state().new_tensor(state)
        self.generator.set_state(state)

    def seed(self, key: bytes) -> None:
        self.generator.manual_seed(int.from_bytes(key[:8], "little"))

    def fingerprint(self) -> Any:
        state = self.generator.get_state()
        return string_at(state.data_ptr(), state.numel())


class _NumbaAdapter(GeneratorAdapter):
    """Adapts one of the two generators of numba's compiled functions, which work like Python's.

    They are not objects, so ``generator`` is a function that returns the address of the state.
    `restore` does not work for them.  It is needed only for generators that the program's variables
    or arguments hold, and none can hold these.
    """

    def state(self) -> Any:
        return numba_state(self.generator())

    def seed(self, key: bytes) -> None:
        sys.modules["numba._helperlib"].rnd_seed(self.generator(), key)

    def fingerprint(self) -> Any:
        return self.state()


_ADAPTERS: dict[str, type[GeneratorAdapter] | None] = {
    "random.SystemRandom": None,
    "random.Random": GeneratorAdapter,
    "numpy.Generator": _NumpyAdapter,
    "numpy.RandomState": _RandomStateAdapter,
    "numpy.BitGenerator": _NumpyAdapter,
    "torch.Generator": _TorchAdapter,
}
"""Adapters by "package.Class".  The first match along an object's MRO applies."""

_MAX_OBJECTS_SEARCHED = 10_000

_MODULE_GENERATORS = {
    "random": "_inst",
    "numpy": "random.mtrand._rand",
    "torch": "default_generator",
}
"""For each module, the attribute holding the global generator behind its functions."""

# The attributes through which bound methods and functools.partial objects hold other objects.
_ATTRIBUTES_OF_CALLABLES = ("__self__", "func", "args", "keywords")


def adapt(generator: object) -> GeneratorAdapter:
    adapter_class = _adapter_class(generator)
    if adapter_class is None:
        raise TypeError(f"{type(generator).__name__} is not a random generator")
    return adapter_class(generator)


def is_generator(value: object) -> bool:
    """Return whether *value* is a supported random generator, with a state that can be set."""
    return _adapter_class(value) is not None


def _adapter_class(value: object) -> type[GeneratorAdapter] | None:
    for cls in type(value).__mro__:
        name = f"{_package_of(cls)}.{cls.__name__}"
        if name in _ADAPTERS:
            return _ADAPTERS[name]
    return None


def captured_generators(function: object) -> list[Any]:
    """Return the generators in the closure and the defaults of a lambda or a nested *function*."""
    return generators_in(function, enters_closures=True) if is_local_function(function) else []


def generators_in(value: object, enters_closures: bool = False) -> list[Any]:
    """Return the random generators among the first 10,000 objects reachable from *value*."""
    generators: list[Any] = []
    seen: dict[int, object] = {}
    unvisited = [value]
    while unvisited and len(seen) < _MAX_OBJECTS_SEARCHED:
        item = unvisited.pop()
        if type(item) in PLAIN_TYPES or id(item) in seen:
            continue
        seen[id(item)] = item
        if is_generator(item):
            generators.append(item)
        elif issubclass(type(item), (dict, list, tuple, set)):  # isinstance() could run user code
            contents: Any = item
            # Not +=, which a subclass can take over with __radd__, as pandas' FrozenList does.
            unvisited.extend(contents.values() if issubclass(type(item), dict) else contents)
        elif enters_closures and is_local_function(item):
            function: Any = item
            unvisited += function.__defaults__, function.__kwdefaults__
            unvisited += gc.get_referents(*function.__closure__ or ())  # a cell may be empty
        elif not issubclass(type(item), (type, FunctionType, ModuleType)):
            try:
                unvisited += getattr(item, "__dict__", {}).values()
                unvisited += [getattr(item, name, None) for name in _ATTRIBUTES_OF_CALLABLES]
            except Exception:  # noqa: BLE001  # attribute access may raise anything, as in numba
                continue
    return generators


def global_generators() -> dict[str, GeneratorAdapter]:
    """Return adapters for the global generators of the imported libraries, by name."""
    generators = {module: generator_of_module(module) for module in _MODULE_GENERATORS}
    adapters = {module: adapt(item) for module, item in generators.items() if is_generator(item)}
    for name, get_address in numba_address_getters().items():
        adapters[name] = _NumbaAdapter(get_address)
    return adapters


def generator_of_module(name: str) -> Any:
    """Return the global generator of the module *name*; None if it is not imported."""
    try:
        return attrgetter(_MODULE_GENERATORS[name])(sys.modules[name])
    except (KeyError, AttributeError):  # not imported, or another module of that name
        return None


def module_of_generator(generator: object) -> str | None:
    """Return the name of the module whose global generator is *generator*, or None."""
    names = (name for name in _MODULE_GENERATORS if generator_of_module(name) is generator)
    return next(names, None)


def library_class(generator: object) -> type:
    """Return the class of *generator* or, for a user's subclass, the library's class behind it."""
    return next(cls for cls in type(generator).__mro__ if _package_of(cls) in _MODULE_GENERATORS)


def generator_class_names(generator: Any) -> tuple[str, str]:
    """Return the names of the `library_class` and the bit generator (or "") of *generator*."""
    bit_generator = getattr(generator, "_bit_generator", None)
    bit_generator_name = "" if bit_generator is None else type(bit_generator).__name__
    return library_class(generator).__name__, bit_generator_name


def new_generator(name: str, class_name: str, bit_generator_name: str, subclass: Any = None) -> Any:
    """Return the global generator of the module *name*, or else a new one of the given classes.

    The class names are those from `generator_class_names`, such as ("Generator", "PCG64").  The
    ``__init__`` of a user's *subclass* is bypassed, because its arguments are unknown.
    """
    if name in _MODULE_GENERATORS:
        __import__(name)
        return generator_of_module(name)
    if class_name == "Random":
        generator = random.Random.__new__(subclass or random.Random)
        random.Random.seed(generator)
        return generator
    # This is torch's Generator; numpy's class of that name always has a bit generator.
    if class_name == "Generator" and not bit_generator_name:
        cls = __import__("torch").Generator
        return cls.__new__(subclass or cls)
    numpy_random: Any = __import__("numpy.random").random
    cls = getattr(numpy_random, class_name)
    # The generator is itself a bit generator, which only its own constructor can set up.
    if not bit_generator_name:
        return (subclass or cls)()
    generator = cls.__new__(subclass or cls)
    cls.__init__(generator, getattr(numpy_random, bit_generator_name)())
    return generator


def _package_of(cls: type) -> str:
    return str(cls.__module__).partition(".")[0]


def numpy_seed_sequence(bit_generator: Any) -> Any:
    return getattr(bit_generator, "seed_seq", None) or getattr(bit_generator, "_seed_seq", None)


def numba_state(address: int) -> Any:
    """Return the state of numba's generator at *address*, in the form of ``Random.getstate()``."""
    position, words = sys.modules["numba._helperlib"].rnd_get_state(address)
    return random.Random.VERSION, (*words, position), None


def numba_address_getters() -> dict[str, Any]:
    """Return functions that return the addresses of numba's generators, by name."""
    library = sys.modules.get("numba._helperlib")
    names = {"numba": "rnd_get_py_state_ptr", "numba.numpy": "rnd_get_np_state_ptr"}
    return {key: getattr(library, name) for key, name in names.items() if hasattr(library, name)}
