"""Saves and restores the states of the random number generators that a master program uses.

A resumed master keeps its recorded calls, but runs the code before them again.  That code may draw
random numbers, for example to choose a test set.  So the master restores the generators to their
states in the first run.  Otherwise the recorded calls would be based on the first run's random
numbers, and the variables on different ones.
"""

from __future__ import annotations

import json
import os
import random
import sys
from array import array
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import BuiltinFunctionType, MethodType
from typing import Any

from pyboinc import codec
from pyboinc.config import original_arguments
from pyboinc.config.table import BY_NAME
from pyboinc.errors import EncodeError
from pyboinc.jobs.jobdir.archive_store import write_if_changed
from pyboinc.jobs.jobdir.paths import JobPaths
from pyboinc.jobs.jobdir.previous import RANDOM_AT_START_FILE
from pyboinc.reuse.variables.reachable_variables import users_modules
from pyboinc.slave.random_generators import adapt, is_generator, module_of_generator
from pyboinc.utils.introspection.user_code import users_file

_initial_states: dict[str, Any] = {}


def random_states() -> dict[str, Any]:
    """Return the states of the program's random generators, in a form that JSON can hold.

    The keys are ``python`` for the module ``random``, ``numpy`` for ``numpy.random`` with its
    default algorithm, and ``own`` for the generators in the user's variables, by name.
    """
    version, words, gauss = random.getstate()
    states: dict[str, Any] = {"python": [version, _encode_words(words), gauss]}
    for name, generator in _generators_in_variables():
        # Skip a generator whose state the codec cannot encode.
        with suppress(EncodeError):
            encoded = codec.encode(adapt(generator).state(), name, codec.Registry({}))
            states.setdefault("own", {})[name] = b64encode(encoded).decode()
    numpy_random = sys.modules.get("numpy.random")
    state = numpy_random.get_state(legacy=False) if numpy_random is not None else {}
    if state.get("bit_generator") == "MT19937":
        words = _encode_words(state["state"]["key"].tolist())
        position = state["state"]["pos"]
        states["numpy"] = [words, position, state["has_gauss"], state["gauss"]]
    return states


def restore_random_states(states: dict[str, Any]) -> None:
    version, words, gauss = states["python"]
    random.setstate((version, tuple(_decode_words(words)), gauss))
    if "numpy" in states:
        with suppress(ImportError):  # numpy may have been uninstalled since
            words, position, has_gauss, gauss = states["numpy"]
            numpy_state = ("MT19937", _decode_words(words), position, has_gauss, gauss)
            import_module("numpy.random").set_state(numpy_state)
    if "own" not in states:
        return
    for name, generator in _generators_in_variables():
        if name in states["own"]:
            own_state = codec.decode(b64decode(states["own"][name]), codec.Registry({}))
            adapt(generator).restore(own_state)


def _generators_in_variables() -> Iterator[tuple[str, Any]]:
    """Yield the name and generator for each random generator in the user's global variables.

    A variable that holds a generator's method counts too: ``draw = default_rng().normal``.
    """
    for module_name, module in users_modules().items():
        for name, value in list(vars(module).items()):
            is_method = type(value) in (MethodType, BuiltinFunctionType)
            generator = value.__self__ if is_method else value
            # Skip the global generators of `random` and `numpy.random`, which are saved anyway.
            if is_generator(generator) and module_of_generator(generator) is None:
                yield f"{module_name}.{name}", generator


def _encode_words(words: Any) -> str:
    """Encode the 32-bit integers of a Mersenne Twister's state as Base64."""
    return b64encode(array("I", words).tobytes()).decode()


def _decode_words(text: str) -> array[int]:
    return array("I", b64decode(text))


def restore_initial_random_states() -> None:
    """Restore ``random`` and ``numpy.random`` to their states at the program's first start.

    This runs when the program imports PyBOINC, before it draws any numbers.  The program has not
    told ``pyboinc_master`` its job directory yet, so the states are found only if that is the
    directory of the program's file.
    """
    program = Path(users_file(sys.modules["__main__"]))
    if program.name and not _asks_for_new_draws():
        states = _recorded_states(JobPaths(program.parent).state).get(program.name)
        if states is not None:
            restore_random_states(states)
    _initial_states.clear()
    _initial_states.update(random_states())


def _asks_for_new_draws() -> bool:
    """Whether a flag or an environment variable asks for ``--fresh`` or ``--run-new-calls``."""
    for setting in (BY_NAME["fresh"], BY_NAME["run_new_calls"]):
        text = os.environ.get(setting.variables[0], "0")
        with suppress(ValueError):  # an invalid value is reported when the settings are loaded
            if setting.flag in original_arguments() or setting.read(text):
                return True
    return False


def record_initial_random_states(state_directory: Path) -> None:
    """Save the states with which this run started, so that the next run can restore them."""
    program = Path(users_file(sys.modules["__main__"])).name
    if program and _initial_states:
        states = _recorded_states(state_directory) | {program: _initial_states}
        write_if_changed(state_directory / RANDOM_AT_START_FILE, json.dumps(states).encode())


def _recorded_states(state_directory: Path) -> dict[str, Any]:
    try:
        states: dict[str, Any] = json.loads((state_directory / RANDOM_AT_START_FILE).read_bytes())
    except (OSError, ValueError):
        return {}
    return states
