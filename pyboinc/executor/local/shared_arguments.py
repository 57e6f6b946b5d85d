"""Saves the large objects that consecutive calls of one ``map`` share, such as a graph, only once.

A call's *objects* are its arguments other than numbers and short strings.  They are pickled
together, because one may be part of another.  So calls share a pickle only if they have all their
objects in common.  Arrays are shared in any case, through ``value_store.py``.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from pyboinc.executor.function_pickling import Deferred
from pyboinc.executor.pickles import (
    dumps,
    dumps_saving_arrays,
    load_call_with_objects,
    may_have_been_pickled_wrongly,
    replace_arguments,
    save_pickle,
    was_pickled_wrongly,
)
from pyboinc.executor.program_calls import is_plain
from pyboinc.executor.value_store import ValueStore
from pyboinc.slave.random_generators import generators_in

_MIN_SHARED_BYTES = 1 << 17


@dataclass
class CallObjects:
    """Facts about the objects of a call, which also hold for other calls with the same objects."""

    generators: list[Any]
    were_pickled_wrongly: bool = False
    """Whether an old release pickled them wrongly, so that its results must not be reused."""
    may_have_sets: bool = True
    """False once hashing has found no set in them, which makes hashing them again quicker."""
    path: str = ""
    """The file with the objects' pickle.  It is saved when a second call has the same objects."""


class SharedArguments:
    """Pickles the calls of one ``submit`` or ``map``, during which their objects cannot change.

    *function* is the calls' function, saved at *function_path*.  If the workers inherit it from the
    program, these are None and "".
    """

    def __init__(self, function: Any, function_path: str, store: ValueStore) -> None:
        self._function = function
        self._function_path = function_path
        self._store = store
        self._large: CallObjects | None = None  # the objects of the last call with a large pickle
        self._large_by_position: dict[int | str, Any] = {}
        self._last_text: object = None

    def repeats_long_text(self, arguments: tuple[Any, ...]) -> bool:
        """Whether the plain *arguments* have the same long string as those of the last call."""
        previous = self._last_text
        self._last_text = next(filter(_is_long_text, arguments), None)
        return previous is not None and previous is self._last_text

    def objects_of(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> CallObjects:
        """Return the facts about a call's objects; the last large call may have the same ones."""
        if self._large and _ids(_by_position(arguments, keywords)) == _ids(self._large_by_position):
            return self._large
        return CallObjects(generators_in((self._function, arguments, keywords)))

    def pickle_call(
        self,
        objects: CallObjects,
        arguments: tuple[Any, ...],
        keywords: dict[str, Any],
        generator_states: list[str],
    ) -> tuple[bytes, dict[str, int]]:
        """Return the pickle of a call, and the sizes of the arrays that were saved for it."""
        if objects is self._large:  # refer to the saved objects, and pickle only the rest
            objects.path = objects.path or self._save_large_objects()
            rest = replace_arguments(arguments, keywords, dict.fromkeys(self._large_by_position))
            call = self._function_path, *rest, generator_states
            return dumps(Deferred(load_call_with_objects, call, objects.path)), {}
        call = self._function_path, arguments, keywords, generator_states
        content, array_sizes = dumps_saving_arrays(call, self._store)
        if may_have_been_pickled_wrongly(content):
            objects.were_pickled_wrongly = was_pickled_wrongly((arguments, keywords))
        if len(content) >= _MIN_SHARED_BYTES:
            self._large = objects
            self._large_by_position = _by_position(arguments, keywords)
        return content, array_sizes

    def _save_large_objects(self) -> str:
        pickled, _ = dumps_saving_arrays(self._large_by_position, self._store)
        return save_pickle(pickled, self._store.directory)


def _by_position(arguments: tuple[Any, ...], keywords: dict[str, Any]) -> dict[int | str, Any]:
    """Return the objects of a call by their position or keyword."""
    items: list[tuple[int | str, Any]] = [*enumerate(arguments), *keywords.items()]
    return {key: value for key, value in items if not is_plain(value) or _is_long_text(value)}


def _ids(objects: dict[int | str, Any]) -> list[tuple[int | str, int]]:
    return [(key, id(value)) for key, value in objects.items()]


def _is_long_text(value: Any) -> bool:
    return type(value) in (str, bytes) and len(value) >= _MIN_SHARED_BYTES
