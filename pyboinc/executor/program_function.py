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
from typing import Any, NamedTuple
from weakref import WeakMethod, ref

from pyboinc.app.bundle import Bundle
from pyboinc.app.zip_writer import uncompressed_zip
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
from pyboinc.slave.calls import EDITION_FILE
from pyboinc.slave.calls.call_runner import KEY_BYTES
from pyboinc.slave.calls.random_streams import Streams, generators_in, state_digest
from pyboinc.users_files import users_file
from pyboinc.worker.keeper import PROGRAM_SLAVE_ENDING
from pyboinc.worker.program_copy import ProgramCopy

_ARRAYS_FOLDER = "parts"
"""The folder in ``.pyboinc`` with large arrays that are arguments of calls."""


class _SavedFunction(NamedTuple):
    """A function that the copy of the program lacks, pickled to the file at *path*."""

    path: str
    key: bytes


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
        #: for a callable object, the key of the state in which it was copied
        self._copied_object_key: bytes | None = None
        self._copy: ProgramCopy | None = None
        self._call_counts = call_counts
        #: the random generators that calls have received, by ``id``
        self._generators_passed: dict[int, Any] = {}

        reads = read_by_program(str(directory))
        self.reached = reached = reach(function, initializer)
        if reached.hides_files:
            reached.keys |= {name: digest(key.encode()) for name, key in reads.items()}
        self.key = _key_of_reached(reached)
        self._names_read = reached.names_read

        streams = Streams(reached.generators)
        self.seeds = streams.seeds
        self.runner = self.runner_class(
            function, initializer, streams, self.state_folder, writable_folders(directory)
        )

        self.edition = _edition_text(self.key, number, reached, reads)
        self.edition_key = digest(self.edition.encode())
        self.archive = _local_archive(self.name, self.edition)

    def copy_program(self) -> None:
        """Fork the copy of the program in its current state."""
        path = f"{self.state_folder}/bundles/{self.archive.digest}"
        locks = list(self.reached.locks.values())
        start_anew = partial(start_fresh_process, self.runner, self.reached)
        self._copy = ProgramCopy(path, self.runner, locks, start_anew)
        self.release_objects()

    def release_objects(self) -> None:
        """Drop references to the program's objects, which the copy now holds."""
        del self.runner, self.reached  # or large data would outlive the program's own references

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
            saved = self._save_function(function)
        except Exception as error:  # noqa: BLE001  # pickling the user's objects may raise anything
            return [_failed_call(error) for _ in arguments]
        return [self._encode_call(function, saved, *call) for call in arguments]

    def _save_function(self, function: Any) -> _SavedFunction | None:
        """Pickle *function* to a file for the jobs; return None if the copy already has it.

        A callable object is saved if it has changed since the copy was made.
        """
        copied = self._copied_function()
        if function is copied and isinstance(function, FunctionType | type):
            return None
        reached = Reached(self._names_read)
        reached.add(function, "function")
        is_same_method = type(function) is MethodType and function == copied
        if function is copied or is_same_method:  # each `obj.method` access creates a new object
            object_key = reached.key()
            if self._copied_object_key is None:
                self._copied_object_key = object_key
            if object_key == self._copied_object_key:
                return None
        path = save_pickle(dumps(function), self._arrays_folder)
        return _SavedFunction(path, _key_of_reached(reached))

    def _encode_call(
        self,
        function: Any,
        saved: _SavedFunction | None,
        arguments: tuple[Any, ...],
        keywords: dict[str, Any],
    ) -> Call:
        if saved is None and not keywords and all(map(is_plain, arguments)):
            return Call(arguments, self._unique_key(text_of(arguments)))
        function_path, function_key = saved or ("", b"")
        own_function = function if saved else None
        states, seeds = self._generator_states((own_function, arguments, keywords))
        try:
            content = dump_call((function_path, arguments, keywords, states), self._arrays_folder)
        except Exception as error:  # noqa: BLE001  # pickling the user's objects may raise anything
            return _failed_call(error)
        reached = Reached(self._names_read)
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
        if not generators:
            return [], ""
        states = [state_digest(generator) for generator in generators.values()]
        were_passed_before = not self._generators_passed.keys().isdisjoint(generators)
        self._generators_passed.update(generators)
        seeds = ["" if state.startswith("?") else state for state in states]  # "?" marks unseeded
        states_to_send = states if were_passed_before else []
        return states_to_send, f"{seeds} {were_passed_before}"

    def _unique_key(self, identity: bytes) -> bytes:
        """Return a key for the call with this *identity*; repeats of a call get distinct keys."""
        key = digest(self.key, identity)
        repeats = self._call_counts[key]
        self._call_counts[key] += 1
        return digest(key, b"%d" % repeats) if repeats else key


def _key_of_reached(reached: Reached) -> bytes:
    """Return the key of *reached*; a random key if calls may store results in shared state."""
    key = reached.key()
    return digest(key, os.urandom(KEY_BYTES)) if reached.has_shared_memory else key


def _edition_text(key: bytes, number: int, reached: Reached, reads: Reads) -> str:
    """Return an edition: a line for the whole program, then a line for each thing reached."""
    program = program_key(reached.modules, reads)
    lines = [f"{key.hex()} {number} {program} {reached.clock_readings}"]
    lines += [f"{name} {part_key.hex()}" for name, part_key in sorted(reached.keys.items())]
    return "\n".join(lines) + "\n"


def _local_archive(name: str, edition: str) -> Bundle:
    """Return the archive for local jobs.  It holds only the edition: the copy has the code."""
    data = uncompressed_zip({EDITION_FILE: edition.encode()})
    return Bundle(
        digest=sha256(data).hexdigest(),
        data=data,
        slave=f"{name}{PROGRAM_SLAVE_ENDING}",
        members=(),
        modules=(),
        external=(),
        preload=(),
        data_files=(),
    )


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
        script = getattr(sys.modules["__main__"], "__file__", None) or ""
        contents.append(text_of((arguments_if_running(script), sorted(reads.items()))))
    return digest(*surroundings.settings().values(), *contents).hex()
