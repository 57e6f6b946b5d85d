"""Collects the results of an ``Executor``'s calls on a host, as a job's output.

A validator must be able to read the output without the user's classes.  If the results contain
instances of such classes, the whole list is therefore replaced with the bytes that the codec
encodes it to.  If an exception's arguments or attributes contain such instances, both are encoded
together, in place of the arguments.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Container
from copy import deepcopy
from types import TracebackType
from typing import Any, Dict, Sequence, Tuple

from pyboinc import codec, slave
from pyboinc.codec.class_checks import PLAIN_TYPES, imported_attribute
from pyboinc.errors import EncodeError, RejectedResult
from pyboinc.slave import portable_paths
from pyboinc.slave.call_format import results_budget
from pyboinc.slave.remedies import remedy

from .script import ImportedProgram, skipped_statements

EncodedException = Tuple[str, str, Any, Dict[str, Any], str]
"""An exception's module, class name, arguments, attributes and formatted traceback."""

# A budget holds the codec's limits on a value: its bytes, its pickle opcodes, and its number of
# objects if each shared one is counted whenever it occurs ("unfolded").
ANY_SIZE = codec.Budget(bytes=sys.maxsize, opcodes=1 << 31, unfolded=1 << 31)


class _ObjectRegistry(slave.ModuleRegistry):
    """A codec registry that allows the user's classes, and encodes the job's paths portably."""

    def __init__(self, program: ImportedProgram, installed: Sequence[type]) -> None:
        super().__init__(program.module_names, installed)
        self._program = program

    def persistent_id(self, item: Any) -> str | None:
        return self._program.encode_path(item)

    def persistent_load(self, name: str) -> Any:
        return portable_paths.decode_path(name, self._program.directory)


class CallResults:
    """Collects the results and exceptions of a job's calls.

    Results may contain the classes of the user's *program*, and the *installed* classes, which come
    from installed packages.  *max_output* is the size limit of the job's output, in bytes.
    """

    def __init__(
        self, program: ImportedProgram, installed: Sequence[type], max_output: int
    ) -> None:
        self._program = program
        self._max_output = max_output
        self._budget = results_budget(max_output)
        self._object_registry = _ObjectRegistry(program, installed)
        # Only plain data can be encoded with this registry.  It has no classes, and it rejects the
        # job's paths because it has a `persistent_id` for them but no `persistent_load`.
        self._plain_registry = codec.Registry({})
        self._plain_registry.persistent_id = program.encode_path
        self._results: list[Any] = []
        self._exceptions: dict[int, EncodedException] = {}

    def add_result(self, result: Any) -> None:
        self._results.append(_copy_of(result))

    def add_exception(self, error: BaseException) -> None:
        self._exceptions[len(self._results)] = self._encode_exception(error)
        self._results.append(None)

    def save(self, first: int) -> bytes:
        """Encode the results and exceptions from the call *first* on, for :meth:`restore`."""
        self._replace_unsendable_results(first)
        exceptions = {index: error for index, error in self._exceptions.items() if index >= first}
        saved = self._results[first:], exceptions
        return codec.encode(saved, "the results", self._object_registry, ANY_SIZE)

    def restore(self, data: bytes) -> int:
        """Add the calls that :meth:`save` has encoded, and return their number."""
        results, exceptions = self._object_registry.decode(data, ANY_SIZE)
        self._results += results
        self._exceptions.update(exceptions)
        return len(results)

    def describe_exceptions(self, skipped: Container[int] = ()) -> list[str]:
        """Return the class of each exception so far, with its message if that is plain text."""
        descriptions = []
        for index, (_, name, arguments, _, _) in self._exceptions.items():
            if index in skipped:
                continue
            texts = [item for item in arguments if isinstance(item, str)]
            descriptions.append(": ".join([name, *texts[:1]]))
        return descriptions

    def may_outgrow(self, max_bytes: int) -> bool:
        """Return whether twice as many results might not fit into an output of *max_bytes*.

        To save time, the results are measured only after 1, 2, 4, 8, ... calls.
        """
        count = len(self._results)
        is_power_of_two = count & (count - 1) == 0
        if not is_power_of_two:
            return False
        half_budget = codec.Budget(bytes=max_bytes // 2, opcodes=codec.DEFAULT.opcodes // 2)
        try:
            data = codec.encode(self._results, "the results", self._object_registry, ANY_SIZE)
            codec.decode(data, self._object_registry, half_budget)
        except EncodeError:  # a result is unsendable regardless of size; `output` reports that
            return False
        except RejectedResult:
            return True
        return False

    def output(self) -> tuple[list[Any] | bytes, dict[int, EncodedException]]:
        """Return the job's output.  A result that cannot be sent becomes an ``EncodeError``."""
        try:
            return self._encode_results(), self._exceptions
        except EncodeError:
            self._replace_unsendable_results()
            return self._encode_results(), self._exceptions

    def size_of(self, output: object) -> int:
        """Return the number of bytes to which a result of :meth:`output` is encoded."""
        return len(codec.encode(output, "the results", codec.Registry({}), ANY_SIZE))

    def _encode_results(self) -> list[Any] | bytes:
        results = self._results
        if _can_encode(results, self._plain_registry):
            return results
        return codec.encode(
            results, "the results", self._object_registry, self._budget, in_order=True
        )

    def _replace_unsendable_results(self, first: int = 0) -> None:
        for index, result in enumerate(self._results[first:], first):
            try:
                self._check_sendable(result)
            except EncodeError as error:
                self._results[index] = None
                self._exceptions[index] = self._encode_exception(error)

    def _check_sendable(self, result: Any) -> None:
        label = f"the result of {self._program.manifest['name']}()"
        size = len(codec.encode(result, label, self._object_registry, results_budget(sys.maxsize)))
        if size > self._max_output:
            raise _too_large_error(label, size, self._max_output)
        codec.encode(result, label, self._object_registry, self._budget)

    def _encode_exception(self, error: BaseException) -> EncodedException:
        """Encode *error* so that it can be raised again; parts that cannot be sent are left out."""
        traceback = _format_traceback(error, self._program)
        args = self._arguments_of(error)
        if not _can_encode(args, self._object_registry):
            args = (str(error),)
        attributes = {
            name: value
            for name, value in vars(error).items()
            if _can_encode(value, self._object_registry)
        }
        cls = type(error)
        if _can_encode((args, attributes), self._plain_registry):
            return cls.__module__, cls.__qualname__, args, attributes, traceback
        data = codec.encode(
            (args, attributes), "the exception", self._object_registry, in_order=True
        )
        return cls.__module__, cls.__qualname__, data, {}, traceback

    def _arguments_of(self, error: Any) -> tuple[Any, ...]:
        """Return the arguments from which the submitting program rebuilds *error*."""
        group_class = imported_attribute("builtins", "BaseExceptionGroup")  # since Python 3.11
        if group_class is not None and isinstance(error, group_class):
            return (error.message, *map(self._encode_exception, error.exceptions))
        if isinstance(error, OSError):  # its `args` omit the file name
            return tuple(OSError.__reduce__(error)[1])
        return tuple(error.args)


def _too_large_error(label: str, size: int, limit: int) -> EncodeError:
    suggested_megabytes = 2 * size // 10**6 + 1
    return EncodeError(
        f"{label} has {size:,} bytes, and the limit is {limit:,}; return less, "
        f"or give --max-output {suggested_megabytes}MB"
    )


def _can_encode(value: Any, registry: codec.Registry) -> bool:
    try:
        codec.encode(value, "value", registry)
    except EncodeError:
        return False
    return True


def _copy_of(result: Any) -> Any:
    """Copy *result*, because a later call could change it, for example a shared buffer."""
    cls = type(result)
    if cls in (list, tuple) and PLAIN_TYPES.issuperset(map(type, result)):
        return cls(result)  # about 100 times faster than deepcopy
    try:
        return deepcopy(result)
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001  # user code may raise anything; encoding will likely fail too
        return result


def without_runner_frames(trace: TracebackType | None) -> TracebackType | None:
    """Skip the frames of this package, so that *trace* begins in the user's function."""
    while trace is not None and trace.tb_frame.f_globals.get("__package__") == __package__:
        trace = trace.tb_next
    return trace


def _format_traceback(error: BaseException, program: ImportedProgram) -> str:
    """Return the traceback of *error* without our frames and long paths, followed by any advice."""
    from traceback import format_exception

    trace = None if isinstance(error, EncodeError) else without_runner_frames(error.__traceback__)
    text = "".join(format_exception(type(error), error, trace))
    text = program.paths.make_relative(text)
    advice = remedy(error, program.directory, os.getcwd(), from_executor=True)
    # A NameError or AttributeError may mean that a definition failed when the script was imported.
    if skipped_statements and isinstance(error, (NameError, AttributeError)):
        advice = "these lines failed on this computer: " + "; ".join(skipped_statements)
    return f"{text.rstrip()} ({advice})\n" if advice else text
