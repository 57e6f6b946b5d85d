"""Identifies a function submitted to an ``Executor``, and encodes its calls for local jobs.

Local jobs are forked from a *copy* of the program, itself a fork made at the function's first call.
A *key* is a hash by which later runs recognise a function or a call; it covers everything that the
function *reaches* (refers to, directly or indirectly).  An *edition* is a text that identifies this
version of the function and of the program around it.
"""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Set
from functools import partial
from hashlib import sha256
from pathlib import Path
from types import FunctionType, MethodType
from typing import Any
from weakref import WeakMethod, ref

from pyboinc.app import bundle
from pyboinc.executor import surroundings
from pyboinc.executor.fresh_import import start_fresh_process
from pyboinc.executor.local_runner import LocalRunner
from pyboinc.executor.pickles import add_next_step, dump_call, dumps, save_pickle
from pyboinc.executor.program_calls import Arguments, Call, is_plain, writable_folders
from pyboinc.master.caller import arguments_if_running
from pyboinc.reuse.call_recorder import Reads, read_by_program
from pyboinc.reuse.function_keys import function_name, reach
from pyboinc.reuse.object_keys import Reached, digest, text_of
from pyboinc.reuse.process_settings import MODULES_WITH_SETTINGS
from pyboinc.slave.calls.call_runner import KEY_BYTES
from pyboinc.slave.calls.random_streams import Streams, generators_in, state_digest
from pyboinc.slave.calls.script import EDITION_FILE
from pyboinc.users_files import users_file
from pyboinc.worker.keeper import PROGRAM_SLAVE_ENDING
from pyboinc.worker.program_copy import ProgramCopy

_ARRAYS_FOLDER = "parts"
"""The folder in ``.pyboinc`` with large arrays that are arguments of calls."""


class ProgramFunction:
    """A function together with a snapshot of the program at the time of its first call.

    *initializer* runs at the start of each job.  *number* distinguishes functions with the same
    name.  *call_counts* counts how often each call has been submitted, by key.
    """

    runner_class = LocalRunner

    def __init__(
        self,
        function: Callable[..., Any],
        directory: Path,
        initializer: Callable[[], object] | None,
        number: int,
        call_counts: Counter[bytes],
    ) -> None:
        self.name = function_name(function)
        self.state_folder = str(directory / ".pyboinc")
        self._arrays_folder = f"{self.state_folder}/{_ARRAYS_FOLDER}"
        self._copied_function = _weak_reference(function)
        self._copied_object_key = b""
        self._call_counts = call_counts
        self._generators_used: dict[int, Any] = {}
        reads = read_by_program(str(directory))
        self.reached = reached = reach(function, initializer)
        if reached.hides_files:
            reached.keys |= {name: digest(key.encode()) for name, key in reads.items()}
        self.key = _key_of_reached(reached)
        self._names = reached.names
        streams = Streams(reached.generators)
        self.seeds = streams.seeds
        self.runner = self.runner_class(
            function, initializer, streams, self.state_folder, writable_folders(directory)
        )
        parts = "".join(f"{name} {key.hex()}\n" for name, key in sorted(reached.keys.items()))
        program = f"{program_key(reached.modules, reads)} {reached.times}"
        self.edition = f"{self.key.hex()} {number} {program}\n{parts}"
        self.edition_key = digest(self.edition.encode())
        data = bundle.uncompressed_zip({EDITION_FILE: self.edition.encode()})
        self.archive = bundle.Bundle(
            digest=sha256(data).hexdigest(),
            data=data,
            slave=f"{self.name}{PROGRAM_SLAVE_ENDING}",
            members=(),
            modules=(),
            external=(),
            preload=(),
            included=(),
        )
        self._copy: ProgramCopy | None = None

    def copy_program(self) -> None:
        """Fork the copy of the program in its current state."""
        path = f"{self.state_folder}/bundles/{self.archive.digest}"
        locks = list(self.reached.locks.values())
        start_anew = partial(start_fresh_process, self.runner, self.reached)
        self._copy = ProgramCopy(path, self.runner, locks, start_anew)
        self.release_objects()

    def release_objects(self) -> None:
        """Drop references to the program's objects, which the copy now holds."""
        del self.runner, self.reached

    def end_copy(self) -> None:
        """Terminate the copy once no more calls are expected."""
        if self._copy:
            self._copy.end()

    def encode_calls(self, function: Any, arguments: Iterable[Arguments]) -> list[Call]:
        """Encode one call per item of *arguments* now, before the program can mutate them.

        *function* shares its code with this object's function but may be a different object: a
        method of another instance, a closure with other variables, or a library's wrapper.
        """
        try:
            path, key = self._save_function(function)
        except Exception as error:  # noqa: BLE001  # pickling the user's objects may raise anything
            return [_failed_call(error) for _ in arguments]
        return [self._encode_call(function, path, key, *call) for call in arguments]

    def _save_function(self, function: Any) -> tuple[str, bytes]:
        """Pickle *function* to a file for the jobs; return the path and the function's key.

        Both are empty if the copy already has the function.  A callable object is saved if it has
        changed since the copy was made.
        """
        copied = self._copied_function()
        if function is copied and isinstance(function, FunctionType | type):
            return "", b""
        reached = Reached(self._names)
        reached.add(function, "function")
        key = reached.key()
        is_same_method = type(function) is MethodType and function == copied
        if function is copied or is_same_method:  # each `obj.method` access creates a new object
            self._copied_object_key = self._copied_object_key or key
            if key == self._copied_object_key:
                return "", b""
        return save_pickle(dumps(function), self._arrays_folder), _key_of_reached(reached)

    def _encode_call(
        self,
        function: Any,
        function_path: str,
        function_key: bytes,
        arguments: tuple[Any, ...],
        keywords: dict[str, Any],
    ) -> Call:
        if not function_path and not keywords and all(map(is_plain, arguments)):
            return Call(arguments, self._unique_key(text_of(arguments)))
        own_function = function if function_path else None
        states, seeds = self._generator_states((own_function, arguments, keywords))
        try:
            content = dump_call((function_path, arguments, keywords, states), self._arrays_folder)
        except Exception as error:  # noqa: BLE001  # pickling the user's objects may raise anything
            return _failed_call(error)
        reached = Reached(self._names)
        reached.add((arguments, keywords), "call")
        key = self._unique_key(function_key + _key_of_reached(reached) + seeds.encode())
        return Call(content, key, has_own_streams=bool(states))

    def _generator_states(self, value: object) -> tuple[list[str], str]:
        """Return the states of the random generators in *value*, and their seeds as text.

        States are returned only if an earlier call received one of the same generator objects; the
        call then needs its own random numbers.  Separate generators with equal seeds still draw
        equal numbers, as they would in a loop.  The text becomes part of the call's key.
        """
        generators = {id(generator): generator for generator in generators_in(value)}
        states = list(map(state_digest, generators.values()))
        are_shared = not self._generators_used.keys().isdisjoint(generators)
        self._generators_used.update(generators)
        seeds = ["" if state[0] == "?" else state for state in states]  # "?" marks unseeded
        return states if are_shared else [], f"{seeds} {are_shared}" if states else ""

    def _unique_key(self, call: bytes) -> bytes:
        """Return a key for this occurrence of *call*; repeats of a call get distinct keys."""
        key = digest(self.key, call)
        number = self._call_counts[key]
        self._call_counts[key] += 1
        return digest(key, b"%d" % number) if number else key


def _key_of_reached(reached: Reached) -> bytes:
    """Return the key of *reached*; a random key if calls may store results in shared state."""
    return digest(reached.key(), os.urandom(KEY_BYTES)) if reached.is_shared else reached.key()


def _weak_reference(function: Any) -> Callable[[], Any]:
    """Return a weak reference to *function*, or a strong one if it supports none."""
    try:
        return WeakMethod(function) if type(function) is MethodType else ref(function)
    except TypeError:
        return lambda: function


def _failed_call(error: Exception) -> Call:
    """Return an already failed call, for a function or arguments that can't be pickled."""
    add_next_step(
        error, "a call gets a copy: give it plain values, and make the rest in the function"
    )
    call = Call((), b"")
    call.future.set_exception(error)
    return call


def program_key(modules: Set[str], reads: Reads) -> str:
    """Hash what may affect any function: the user's source files and process-wide settings.

    The options of arbitrary *modules* can't be enumerated, but a program that sets them differently
    must have other command-line arguments or other *reads* (files it read).  So both are hashed too
    if the function uses a module whose settings are not tracked.
    """
    paths = {users_file(module) for module in list(sys.modules.values())} - {""}
    contents = [Path(path).read_bytes() for path in sorted(paths) if os.path.isfile(path)]
    if modules - MODULES_WITH_SETTINGS:
        arguments = arguments_if_running(getattr(sys.modules["__main__"], "__file__", None) or "")
        contents.append(text_of((arguments, sorted(reads.items()))))
    return digest(*surroundings.settings().values(), *contents).hex()
