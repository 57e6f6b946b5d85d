"""Decodes the calls in a job's input.

The input is not signed, so decoding it must run no code from it.  A call can only name functions,
classes and pickles that the job's signed archive has or lists.
"""

from __future__ import annotations

import operator
from types import SimpleNamespace
from typing import IO, Any, Callable, Mapping, Sequence

from pyboinc.codec.class_checks import imported_attribute
from pyboinc.codec.rebuilders import Rebuilder
from pyboinc.codec.registry import new_rebuilder
from pyboinc.errors import RejectedResult
from pyboinc.slave import ModuleRegistry, portable_paths
from pyboinc.slave.call_format import CALLS_BUDGET, Call
from pyboinc.slave.calls.by_value import VariableReader
from pyboinc.slave.calls.job_values import JobValues, UnsignedInput
from pyboinc.slave.calls.script import ImportedProgram
from pyboinc.slave.random_streams import reseed_arguments


class ArgumentForm:
    """How the arguments of a call are encoded."""

    PLAIN = 0
    STAND_INS = 1  # some arguments are, or contain, an `EncodedNamespace`
    ONE_VALUE = 2  # there is a single argument, which is the pair of the real args and kwargs


class EncodedNamespace:
    """The encoded form of an argument that is a ``types.SimpleNamespace``."""

    def __init__(self, value: dict[str, Any]) -> None:
        self.value = value


def replace_items(value: Any, replace: Callable[[Any], Any]) -> Any:
    """Apply *replace* to each leaf of the nested lists, tuples and dictionaries in *value*.

    A container in which nothing changes is returned itself, not copied.
    """
    cls = type(value)
    if cls not in (list, tuple, dict):
        return replace(value)
    items = list(value.values() if cls is dict else value)
    new_items = [replace_items(item, replace) for item in items]
    if all(map(operator.is_, new_items, items)):
        return value
    return dict(zip(value, new_items)) if cls is dict else cls(new_items)


def _restore(value: Any) -> Any:
    """Return the argument that an ``EncodedNamespace`` stands for, or else *value* itself."""
    if type(value) is EncodedNamespace:
        return SimpleNamespace(**replace_items(value.value, _restore))
    return value


class CallDecoder(ModuleRegistry):
    """Decodes the calls of *program*.

    They may refer to *definitions*, which are the archive's functions and classes by name, and to
    *values*, which are stored outside the calls because they are large or pickled.
    """

    def __init__(
        self,
        program: ImportedProgram,
        installed_classes: Sequence[type],
        definitions: Mapping[str, Any],
        values: JobValues,
    ) -> None:
        super().__init__(program.module_names, installed_classes)
        self._program = program
        self._definitions = definitions
        self._ids_of_definitions = set(map(id, definitions.values()))
        self._values = values
        self._error_in_value: Exception | None = None
        for name, definition in definitions.items():
            module, colon, qualified_name = name.partition(":")  # only importable ones have a colon
            if colon and not isinstance(definition, type):
                self.add_function(module, qualified_name, definition)

    def decode_call(self, call: Call, key: bytes) -> tuple[Any, Sequence[Any], dict[str, Any]]:
        """Return (the call's own function or None, args, kwargs).

        A simple call is just a sequence of arguments.  Any other is encoded as bytes, together with
        its :class:`ArgumentForm` and the digests of the shared random generators among its
        arguments.  Those generators are reseeded from their digests and the call's *key*.
        """
        if not isinstance(call, bytes):
            return None, call, {}
        function, form, digests, args, kwargs = self._decode(call)
        if function is not None and id(function) not in self._ids_of_definitions:
            raise UnsignedInput("a call's function is not in the archive")
        if form == ArgumentForm.STAND_INS:
            args, kwargs = replace_items([args, kwargs], _restore)
        elif form == ArgumentForm.ONE_VALUE:
            args, kwargs = args[0]
        reseed_arguments([args, kwargs], digests, key)
        return function, args, kwargs

    def persistent_load(self, name: str) -> Any:
        """Return the definition, path or separate value that a call refers to as *name*.

        A value is decoded afresh each time, because a call may modify it.
        """
        if name in self._definitions:
            return self._definitions[name]
        if portable_paths.is_encoded_path(name):
            return portable_paths.decode_path(name, self._program.directory)
        try:
            return self._values.load(name, self._decode, self._unpickle)
        except Exception as error:
            self._error_in_value = error
            raise

    def _decode(self, data: bytes) -> Any:
        self._error_in_value = None
        try:
            return self.decode(data, CALLS_BUDGET)
        except RejectedResult as rejection:
            # The codec reports every error as bad data, even a package that this host lacks.
            raise (self._error_in_value or rejection) from None

    def _unpickle(self, file: IO[bytes]) -> Any:
        reader = VariableReader(self._program.directory, load_value=self.persistent_load)
        return reader.load_file(file)


class CheckpointDecoder(CallDecoder):
    """Decodes a call's checkpoint.  That never leaves its host, so any loaded class is allowed."""

    def find_rebuilder(self, module: str, name: str) -> Rebuilder | None:
        cls = imported_attribute(module, name)
        if isinstance(cls, type):
            return new_rebuilder(cls, trusted=True)
        return super().find_rebuilder(module, name)
